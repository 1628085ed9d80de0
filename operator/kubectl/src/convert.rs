//! Converts NACK's `jetstream.nats.io` manifests to `headwater.dev` ones.
//!
//! A field with the same meaning keeps its name. A field without a counterpart is left out, with a comment and a
//! warning. If leaving it out would change which messages a stream stores, that is an error unless the caller accepts
//! the loss. An object is converted whole or not at all, and an error in one does not hold back the others.

pub(crate) mod command;
mod dependents;
mod fields;
mod kinds;
mod origins;
#[cfg(test)]
mod tests;

use std::fmt;

use headwater_admin::table::escape;
use headwater_crds::{GoDuration, StreamSpec};
use headwater_manifest::{File, Finding, FindingKind, Object};
use serde_yaml::{Mapping, Value};

use dependents::{Candidate, StreamName};
use fields::{Conversion, conversion, is_unset};
use kinds::Kind;

/// How to convert.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    /// The StreamCluster that the converted objects refer to.
    pub(crate) cluster: String,
    /// Drop objects and fields without a counterpart, even if that changes behavior.
    pub(crate) accept_loss: bool,
}

/// The converted manifests, with the warnings and errors.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Converted {
    /// YAML, one document per object.
    pub(crate) yaml: String,
    pub(crate) objects: Vec<Value>,
    /// What was left out or spelled out, and why.
    pub(crate) warnings: Vec<Remark>,
    /// Why objects or files were not converted.
    pub(crate) errors: Vec<Remark>,
}

/// A warning or error about one field of one document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Remark {
    /// Which document, such as `a.yaml, document 2 (Stream shop/orders)`.
    pub(crate) place: String,
    /// Path of the field; empty for the whole document.
    pub(crate) field: String,
    pub(crate) message: String,
}

impl fmt::Display for Remark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.field.as_str() {
            "" => write!(f, "{}: {}", self.place, self.message),
            field => write!(f, "{}, {field}: {}", self.place, self.message),
        }
    }
}

/// Annotations that describe only the NACK object.
const STALE_ANNOTATIONS: [&str; 5] = [
    "consumer.nats.io/state",
    "kv.nats.io/state",
    "objectstore.nats.io/state",
    "kubectl.kubernetes.io/last-applied-configuration",
    "stream.nats.io/state",
];

/// Converts every NACK object in `files`, which hold manifests or the output of `kubectl get -o yaml`.
pub(crate) fn convert(files: &[File], options: &Options) -> Converted {
    let mut work =
        Work { options, warnings: Vec::new(), problems: Vec::new(), candidates: Vec::new(), missing: Vec::new() };
    for file in files {
        work.file(file);
    }
    work.drop_dependents();
    if work.problems.is_empty() && work.candidates.is_empty() {
        let why = match work.missing.is_empty() {
            true => "has no Stream, Consumer, KeyValue or ObjectStore of jetstream.nats.io",
            false => "has no object that can be converted",
        };
        work.problem("the input", "", why.to_owned());
    }
    let (documents, objects): (Vec<String>, _) =
        work.candidates.into_iter().map(|each| (each.yaml, each.object)).unzip();
    Converted { yaml: documents.join("---\n"), objects, warnings: work.warnings, errors: work.problems }
}

/// YAML 1.1 also ends a comment at Unicode's line and paragraph separators.
fn one_line(text: &str) -> String {
    escape(&text.replace(['\n', '\u{2028}', '\u{2029}'], " "))
}

fn alone(key: &str, value: Value) -> Mapping {
    Mapping::from_iter([(key.into(), value)])
}

struct Work<'a> {
    options: &'a Options,
    warnings: Vec<Remark>,
    problems: Vec<Remark>,
    /// The objects that were converted, each by itself.
    candidates: Vec<Candidate>,
    /// The streams of the objects that were not.
    missing: Vec<StreamName>,
}

impl Work<'_> {
    fn problem(&mut self, place: &str, field: &str, message: String) {
        self.problems.push(Remark { place: place.to_owned(), field: field.to_owned(), message });
    }

    fn warn(&mut self, place: &str, field: &str, message: String) {
        self.warnings.push(Remark { place: place.to_owned(), field: field.to_owned(), message });
    }

    fn file(&mut self, file: &File) {
        let (earlier, mut is_readable) = (self.candidates.len(), true);
        for object in headwater_manifest::read(file) {
            match object {
                Ok(object) => {
                    let before = self.problems.len();
                    self.object(&object);
                    for problem in &mut self.problems[before..] {
                        problem.message.extend(object.line_of(&problem.field).map(|line| format!(" (line {line})")));
                    }
                }
                Err(unreadable) => {
                    is_readable = false;
                    self.problem(&unreadable.place, "", unreadable.message);
                }
            }
        }
        // The part that cannot be read may declare what the others depend on.
        if !is_readable {
            for candidate in self.candidates.split_off(earlier) {
                self.leave_out(&candidate, "its file cannot be read in full");
            }
        }
    }

    fn object(&mut self, object: &Object) {
        let (place, kind) = (&object.place, object.kind.as_str());
        let name = match (object.metadata("namespace"), object.metadata("name")) {
            (Some(namespace), Some(name)) => format!("{namespace}/{name}"),
            (_, name) => name.unwrap_or("without a name").to_owned(),
        };
        let place = format!("{place} ({} {name})", if kind.is_empty() { "object" } else { kind });
        let why = match (object.group(), Kind::parse(kind)) {
            ("jetstream.nats.io", Some(kind)) => return self.manifest(kind, &place, object),
            ("jetstream.nats.io", None) if kind == "Account" => {
                "NACK's Account holds connection settings, while Headwater's defines an account and its limits"
            }
            ("jetstream.nats.io", None) => "the kind is not Stream, Consumer, KeyValue or ObjectStore",
            ("", Some(kind)) => {
                self.missing.extend(StreamName::declared_by(kind, &object.conform(kind.nack_schema()).0));
                return self.problem(&place, "apiVersion", "is missing".to_owned());
            }
            _ => return self.warn(&place, "", "left out: it is not NACK's".to_owned()),
        };
        self.lose(&place, "", why);
    }

    /// Reports an object or field without a counterpart: as an error, unless the caller accepts the loss.
    fn lose(&mut self, place: &str, field: &str, why: &str) {
        if self.options.accept_loss {
            self.warn(place, field, format!("left out: {why}"));
        } else {
            self.problem(place, field, format!("has no counterpart: {why}; --accept-loss converts the rest"));
        }
    }

    /// Returns the wrong types within `spec` unreported. Those fields are NACK's, so [`Self::spec`] judges them.
    fn read(&mut self, kind: Kind, place: &str, source: &Object) -> (Value, Vec<Finding>) {
        let (value, findings) = source.conform(kind.nack_schema());
        let mut wrong_types = Vec::new();
        for finding in findings {
            if finding.kind == FindingKind::Warning {
                self.warn(place, &finding.field, finding.message);
            } else if !finding.field.starts_with("spec.") || value.get(&finding.field).is_some() {
                self.problem(place, &finding.field, finding.message);
            } else if finding.kind == FindingKind::Invalid {
                wrong_types.push(finding);
            }
        }
        (value, wrong_types)
    }

    fn manifest(&mut self, kind: Kind, place: &str, source: &Object) {
        let (problems, remarks) = (self.problems.len(), self.warnings.len());
        let (value, wrong_types) = self.read(kind, place, source);
        let object = self.manifest_object(kind, place, &value, &wrong_types, problems);
        let is_whole = self.problems.len() == problems;
        match object.filter(|_| is_whole) {
            Some(object) if origins::is_left_empty(kind, &value["spec"], &object["spec"]) => {
                // Keep the warnings that say why.
                let own = self.warnings.split_off(remarks);
                let is_cause =
                    |remark: &Remark| ["spec.mirror", "spec.sources"].iter().any(|f| remark.field.starts_with(f));
                self.warnings.extend(own.into_iter().filter(is_cause));
                self.warn(place, "", "left out: it would stay empty without the streams that it copies".to_owned());
            }
            Some(object) => {
                let comment =
                    |remark: &Remark| format!("# {}: {}\n", one_line(&remark.field), one_line(&remark.message));
                let comments: String = self.warnings[remarks..].iter().map(comment).collect();
                match headwater_manifest::to_yaml(&object) {
                    Ok(yaml) => {
                        let (place, yaml) = (place.to_owned(), format!("{comments}{yaml}"));
                        return self.candidates.push(Candidate { kind, place, yaml, object });
                    }
                    Err(why) => self.problem(place, "", why.to_string()),
                }
            }
            None => self.warnings.truncate(remarks),
        }
        self.missing.extend(StreamName::declared_by(kind, &value));
    }

    /// The converted object, which is incomplete if there are more than `problems` problems afterwards.
    fn manifest_object(
        &mut self,
        kind: Kind,
        place: &str,
        value: &Value,
        wrong_types: &[Finding],
        problems: usize,
    ) -> Option<Value> {
        let metadata = self.metadata(place, value.get("metadata"));
        let spec = match value.get("spec") {
            Some(Value::Mapping(spec)) => self.spec(kind, place, spec),
            // `read` has reported the wrong type.
            Some(_) => return None,
            None => {
                self.problem(place, "spec", "is missing".to_owned());
                return None;
            }
        };
        // Where both object to a field, the reader's message is clearer than serde's.
        for problem in &mut self.problems[problems..] {
            if let Some(finding) = wrong_types.iter().find(|finding| finding.field == problem.field) {
                problem.message.clone_from(&finding.message);
            }
        }
        let mut object = Mapping::new();
        object.insert("apiVersion".into(), format!("{}/{}", headwater_crds::GROUP, headwater_crds::VERSION).into());
        object.insert("kind".into(), kind.to_string().into());
        object.insert("metadata".into(), metadata.into());
        object.insert("spec".into(), spec.into());
        let object = Value::Mapping(object);
        if self.problems.len() == problems {
            self.check(kind, place, &object);
        }
        Some(object)
    }

    /// Runs the operator's validation. The API server has some stricter rules, and reports those itself.
    fn check(&mut self, kind: Kind, place: &str, object: &Value) {
        match kind.problems(object.clone()) {
            Err(why) => self.problem(place, "", why.to_string()),
            Ok(problems) => {
                for problem in problems.into_iter().flat_map(|problems| problems.0) {
                    self.problem(place, &problem.field, problem.message);
                }
            }
        }
    }

    /// The metadata that the author wrote, without what the API server and NACK added.
    fn metadata(&mut self, place: &str, metadata: Option<&Value>) -> Mapping {
        let mut kept = Mapping::new();
        for key in ["name", "generateName", "namespace", "labels", "annotations"] {
            let Some(mut value) = metadata.and_then(|metadata| metadata.get(key)).cloned() else { continue };
            if let ("annotations", Value::Mapping(annotations)) = (key, &mut value) {
                annotations.retain(|key, _| !key.as_str().is_some_and(|key| STALE_ANNOTATIONS.contains(&key)));
                if annotations.is_empty() {
                    continue;
                }
            }
            kept.insert(key.into(), value);
        }
        let list = |key: &str| metadata.and_then(|metadata| metadata[key].as_sequence()).into_iter().flatten();
        if list("ownerReferences").next().is_some() {
            self.warn(place, "metadata.ownerReferences", "left out: they own the NACK object".to_owned());
        }
        for finalizer in list("finalizers").filter_map(Value::as_str).filter(|name| !name.contains("nats.io")) {
            self.warn(place, "metadata.finalizers", format!("left out: {finalizer} guards the NACK object"));
        }
        if !kept.contains_key("name") && !kept.contains_key("generateName") {
            self.problem(place, "metadata.name", "is missing".to_owned());
        }
        kept
    }

    fn spec(&mut self, kind: Kind, place: &str, old: &Mapping) -> Mapping {
        let mut spec = Mapping::new();
        let mut cluster = Mapping::new();
        cluster.insert("name".into(), self.options.cluster.clone().into());
        spec.insert("clusterRef".into(), cluster.into());
        for (key, value) in old {
            let key = key.as_str().unwrap_or_default();
            let field = format!("spec.{key}");
            match conversion(kind, key, value) {
                // `maxAge: ""` is how NACK writes an unset field, but `maxMsgs: no` is a mistake.
                Conversion::Nothing
                    if value.is_bool() && kind.parse_spec(alone(key, value.clone()).into()).is_err() =>
                {
                    self.warn(place, &field, "left out: it takes no boolean".to_owned());
                }
                Conversion::Nothing => {}
                Conversion::Same => self.copy(kind, place, key, value.clone(), &mut spec),
                Conversion::Nested(names) if is_unset(value) => drop(self.nested(kind, place, &field, value, names)),
                Conversion::Origins if is_unset(value) => drop(self.origins(kind, place, &field, value)),
                Conversion::Nested(names) => {
                    let value = self.nested(kind, place, &field, value, names);
                    self.copy(kind, place, key, value, &mut spec);
                }
                Conversion::Becomes(new, new_value, why) => {
                    spec.insert(new.into(), new_value.into());
                    if let Some(why) = why {
                        self.warn(place, &field, why.to_owned());
                    }
                }
                Conversion::LeftOut(why) => self.warn(place, &field, format!("left out: {why}")),
                Conversion::Origins => {
                    if let Some(value) = self.origins(kind, place, &field, value) {
                        self.copy(kind, place, key, value, &mut spec);
                    }
                }
                Conversion::Nanoseconds(ns) => {
                    self.copy(kind, place, key, GoDuration::from_nanos(ns).to_string().into(), &mut spec)
                }
                Conversion::Invalid(why) => self.problem(place, &field, why.to_owned()),
                Conversion::Unknown => {
                    self.problem(place, &field, format!("is not a field of NACK's {kind}; correct or remove it"))
                }
            }
        }
        if !spec.contains_key("mirror") && spec.shift_remove("mirrorDirect").is_some() {
            self.warn(place, "spec.mirrorDirect", "left out: it has no effect without mirror".to_owned());
        }
        match kind {
            Kind::Stream => self.drop_overridden(place, &mut spec),
            Kind::Consumer => self.keep_consumer_behavior(place, &mut spec),
            Kind::KeyValue | Kind::ObjectStore => {}
        }
        if kind == Kind::Stream && !spec.contains_key("storage") {
            spec.insert("storage".into(), "memory".into());
            let why =
                "was not set, so it keeps the NACK default, memory; by default, Headwater keeps both kinds in files";
            self.warn(place, "spec.storage", why.to_owned());
        }
        if !spec.contains_key("deletionPolicy") {
            // NACK deletes the stream with its object. Headwater does so only if the policy says so.
            spec.insert("deletionPolicy".into(), "Delete".into());
        }
        spec
    }

    /// Parses the field by itself first, so that a wrong type is reported with its name.
    fn copy(&mut self, kind: Kind, place: &str, key: &str, value: Value, spec: &mut Mapping) {
        let alone = alone(key, value);
        match kind.parse_spec(alone.clone().into()) {
            Ok(()) => spec.extend(alone),
            Err(why) => {
                let why = why.to_string();
                self.problem(place, &format!("spec.{key}"), why.trim_start_matches(&format!("{key}: ")).to_owned());
            }
        }
    }

    /// The object with its fields renamed and the unset ones omitted.
    fn nested(&mut self, kind: Kind, place: &str, field: &str, old: &Value, names: &[(&str, &str)]) -> Value {
        let Value::Mapping(fields) = old else { return old.clone() };
        let mut new = Mapping::new();
        for (key, value) in fields {
            let key = key.as_str().unwrap_or_default();
            match names.iter().find(|(theirs, ours)| key == *theirs || key == *ours) {
                Some(_) if is_unset(value) => {}
                Some(&(_, ours)) => drop(new.insert(ours.into(), value.clone())),
                None if (field, key) == ("spec.placement", "cluster") && is_unset(value) => {}
                None if (field, key) == ("spec.placement", "cluster") => {
                    self.warn(place, "spec.placement.cluster", "left out: clusterRef selects the cluster".to_owned());
                }
                None => self.problem(
                    place,
                    &format!("{field}.{key}"),
                    format!("is not a field of NACK's {kind}; correct or remove it"),
                ),
            }
        }
        new.into()
    }

    /// Spells out NACK's default, and drops the settings that have no effect there and that our CRD rejects.
    fn keep_consumer_behavior(&mut self, place: &str, spec: &mut Mapping) {
        let is = |key: &str, word: &str| spec.get(key).and_then(Value::as_str) == Some(word);
        let unused = [
            ("ackWait", spec.contains_key("backoff"), "with backoff"),
            ("optStartSeq", !is("deliverPolicy", "byStartSequence"), "with this deliverPolicy"),
            ("optStartTime", !is("deliverPolicy", "byStartTime"), "with this deliverPolicy"),
            ("deliverGroup", !spec.contains_key("deliverSubject"), "without deliverSubject"),
            ("pinnedTtl", !is("priorityPolicy", "pinned_client"), "with this priorityPolicy"),
        ];
        for (key, is_unused, when) in unused {
            if is_unused && spec.shift_remove(key).is_some() {
                self.warn(place, &format!("spec.{key}"), format!("left out: it has no effect {when}"));
            }
        }
        if !spec.contains_key("ackPolicy") {
            spec.insert("ackPolicy".into(), "none".into());
            self.warn(
                place,
                "spec.ackPolicy",
                "was not set, so it keeps the NACK default, none; the default here is explicit".to_owned(),
            );
        }
    }

    /// With delete markers or schedules, nats-server silently overrides two settings that our CRD rejects.
    fn drop_overridden(&mut self, place: &str, spec: &mut Mapping) {
        let Ok(parsed) = serde_yaml::from_value::<StreamSpec>(spec.clone().into()) else { return };
        let needs_rollup = parsed.has_delete_markers() || parsed.allow_msg_schedules == Some(true);
        if !needs_rollup || parsed.allow_rollup == Some(true) {
            return;
        }
        for (key, overridden) in [("allowRollup", false), ("denyPurge", true)] {
            if spec.get(key) == Some(&Value::Bool(overridden)) {
                spec.shift_remove(key);
                let why = "left out: delete markers and schedules need rollups and purges, on nats-server too";
                self.warn(place, &format!("spec.{key}"), why.to_owned());
            }
        }
    }
}
