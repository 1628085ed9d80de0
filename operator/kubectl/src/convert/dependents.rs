//! Leaves out the consumers and copies of streams that were not converted. They would wait forever.

use std::collections::HashSet;

use serde_yaml::Value;

use super::{Kind, Work};

/// An object that was converted by itself.
pub(super) struct Candidate {
    pub(super) kind: Kind,
    pub(super) place: String,
    /// Its document, with the warnings as comments.
    pub(super) yaml: String,
    pub(super) object: Value,
}

/// A stream's name in JetStream.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct StreamName(String);

impl StreamName {
    /// The stream that an object declares. NACK's manifests and ours name it alike.
    pub(super) fn declared_by(kind: Kind, object: &Value) -> Option<Self> {
        let (prefix, field) = match kind {
            Kind::Stream => ("", "name"),
            Kind::KeyValue => ("KV_", "bucket"),
            Kind::ObjectStore => ("OBJ_", "bucket"),
            Kind::Consumer => return None,
        };
        let name = object["spec"][field].as_str().filter(|name| !name.is_empty());
        Some(Self(format!("{prefix}{}", name.or(object["metadata"]["name"].as_str())?)))
    }
}

impl Candidate {
    fn namespace(&self) -> String {
        self.object["metadata"]["namespace"].as_str().unwrap_or_default().to_owned()
    }

    /// The streams of its own cluster that it reads.
    fn reads(&self) -> impl Iterator<Item = StreamName> {
        let spec = &self.object["spec"];
        let origins = spec["sources"].as_sequence().into_iter().flatten().chain([&spec["mirror"]]);
        let origins = origins.filter(|origin| origin["remote"].is_null()).filter_map(|origin| {
            let name = origin["name"].as_str()?;
            // A bucket's origin is a bucket, except for a source with its own transforms.
            let is_stream = origin["subjectTransforms"].is_sequence() && spec["mirror"].is_null();
            let is_bucket = self.kind == Kind::KeyValue && !is_stream && !name.starts_with("KV_");
            Some(if is_bucket { format!("KV_{name}") } else { name.to_owned() })
        });
        origins.chain(spec["streamName"].as_str().map(str::to_owned)).map(StreamName)
    }
}

impl Work<'_> {
    /// Drops the candidates that read a missing stream, directly or through others.
    pub(super) fn drop_dependents(&mut self) {
        loop {
            // NACK's objects may refer to a stream of any namespace, but another of that name in their own comes first.
            let declared =
                |each: &Candidate| Some((each.namespace(), StreamName::declared_by(each.kind, &each.object)?));
            let present: HashSet<_> = self.candidates.iter().filter_map(declared).collect();
            let missing: HashSet<StreamName> = self.missing.iter().cloned().collect();
            let count = self.candidates.len();
            for candidate in std::mem::take(&mut self.candidates) {
                let is_missing = |name: &StreamName| {
                    missing.contains(name) && !present.contains(&(candidate.namespace(), name.clone()))
                };
                let needed = candidate.reads().find(is_missing);
                match needed {
                    Some(StreamName(name)) => {
                        self.leave_out(&candidate, &format!("it reads the stream {name}, which was not converted"));
                    }
                    None => self.candidates.push(candidate),
                }
            }
            if self.candidates.len() == count {
                return;
            }
        }
    }

    /// Replaces the warnings about an object's fields with one about the object.
    pub(super) fn leave_out(&mut self, candidate: &Candidate, why: &str) {
        self.warnings.retain(|warning| warning.place != candidate.place);
        self.warn(&candidate.place, "", format!("left out: {why}"));
        self.missing.extend(StreamName::declared_by(candidate.kind, &candidate.object));
    }
}
