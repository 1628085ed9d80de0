//! Converts mirrors and sources. A JetStream domain becomes the remote of the same name.

use headwater_crds::Origin;
use serde_yaml::Value;

use super::{Kind, Work, is_unset};

const FIELDS: [&str; 7] = [
    "name",
    "optStartSeq",
    "optStartTime",
    "filterSubject",
    "subjectTransforms",
    "externalApiPrefix",
    "externalDeliverPrefix",
];

/// Whether the spec copied from other streams, and nothing would feed it now. It would look healthy, and stay empty.
pub(super) fn is_left_empty(kind: Kind, old: &Value, new: &Value) -> bool {
    let lost = |key: &str| !is_unset(&old[key]) && is_unset(&new[key]);
    let has_subjects = kind == Kind::Stream && !is_unset(&new["subjects"]);
    lost("mirror") || (lost("sources") && !has_subjects)
}

impl Work<'_> {
    /// A mirror or a list of sources, without the origins that have no counterpart.
    pub(super) fn origins(&mut self, kind: Kind, place: &str, field: &str, old: &Value) -> Option<Value> {
        let Value::Sequence(sources) = old else { return self.origin(kind, place, field, old) };
        let converted = |(i, source)| self.origin(kind, place, &format!("{field}[{i}]"), source);
        let kept: Vec<Value> = sources.iter().enumerate().filter_map(converted).collect();
        (!kept.is_empty()).then(|| kept.into())
    }

    fn origin(&mut self, kind: Kind, place: &str, field: &str, old: &Value) -> Option<Value> {
        let mut new = match self.nested(kind, place, field, old, &FIELDS.map(|name| (name, name))) {
            Value::Mapping(fields) => fields,
            other => return Some(other),
        };
        if let Some(prefix) = new.shift_remove("externalApiPrefix") {
            let Some(remote) = prefix.as_str().and_then(Origin::remote_of) else {
                self.lose(place, field, "accounts import nothing; use a remote");
                return None;
            };
            new.insert("remote".into(), remote.into());
            let why = format!("is remote: {remote} here; define it in the Secret of the StreamCluster's spec.remotes");
            self.warn(place, &format!("{field}.externalApiPrefix"), why);
        }
        if new.shift_remove("externalDeliverPrefix").is_some() {
            let why = "left out: a remote is read over a client connection";
            self.warn(place, &format!("{field}.externalDeliverPrefix"), why.to_owned());
        }
        let transforms = new.get_mut("subjectTransforms").and_then(Value::as_sequence_mut);
        for (i, transform) in transforms.into_iter().flatten().enumerate() {
            let field = format!("{field}.subjectTransforms[{i}]");
            *transform = self.nested(kind, place, &field, transform, &[("source", "source"), ("dest", "dest")]);
        }
        Some(new.into())
    }
}
