//! Validates the manifests of `headwater dev`. Every problem is reported with its file, object and field.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use headwater_crds::{Consumer, GROUP, KeyValue, ObjectStore, Stream, VERSION};
use headwater_manifest::{File, FindingKind, Object, Sources};
use headwater_plan::Desired;
use headwater_plan::consumer::DesiredConsumer;
use headwater_protocol::subject::FilterSet;
use serde::Serialize;
use serde_yaml::{Mapping, Value};

use super::kinds::{Kind, Valid};

/// What the files say.
#[derive(Debug, Default)]
pub(crate) struct Manifests {
    /// Valid streams and buckets, by their name on the server.
    pub(crate) streams: Vec<Desired>,
    pub(crate) consumers: Vec<DesiredConsumer>,
    /// The manifests behind `streams` and `consumers`, as they were read.
    pub(crate) objects: Vec<Value>,
    /// Where each of `streams` is written.
    places: Vec<String>,
    /// What is wrong, or left aside; one line each.
    pub(crate) remarks: Vec<Remark>,
}

/// One thing to tell about a file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) struct Remark {
    pub(crate) place: String,
    #[serde(rename = "message")]
    pub(crate) text: String,
    /// Whether a stream is not kept because of it.
    #[serde(skip)]
    pub(crate) is_error: bool,
}

impl Remark {
    pub(crate) fn severity(&self) -> &'static str {
        if self.is_error { "error" } else { "note" }
    }
}

impl fmt::Display for Remark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.place, self.text)
    }
}

/// Files whose content is compared at every poll.
#[derive(Debug)]
pub(crate) struct ManifestFiles {
    sources: Sources,
    seen: Option<Vec<File>>,
}

impl ManifestFiles {
    pub(crate) fn new(sources: Sources) -> Self {
        Self { sources, seen: None }
    }

    /// The manifests, if any file's content has changed since the last call.
    pub(crate) fn changed(&mut self) -> Option<Manifests> {
        let loaded = self.sources.load();
        if self.seen.as_ref() == Some(&loaded.files) {
            return None;
        }
        let mut manifests = Manifests::default();
        for (path, why) in loaded.skipped {
            manifests.note(path, why.to_owned());
        }
        loaded.files.iter().for_each(|file| manifests.read(file));
        self.seen = Some(loaded.files);
        manifests.compare();
        Some(manifests)
    }
}

impl Manifests {
    /// Whether a stream is left out because of what is wrong.
    pub(crate) fn has_errors(&self) -> bool {
        self.remarks.iter().any(|remark| remark.is_error)
    }

    fn error(&mut self, place: String, text: String) {
        self.remarks.push(Remark { place, text, is_error: true });
    }

    fn note(&mut self, place: String, text: String) {
        self.remarks.push(Remark { place, text, is_error: false });
    }

    /// Reads every document of one file.
    pub(crate) fn read(&mut self, file: &File) {
        let objects = headwater_manifest::read(file);
        if objects.is_empty() {
            // No error: a file may come to hold its first stream later.
            self.note(file.name.clone(), "holds no Stream".to_owned());
        }
        for object in objects {
            match object {
                Ok(object) => self.add(&object),
                Err(unreadable) => self.error(unreadable.place, unreadable.message),
            }
        }
    }

    fn add(&mut self, object: &Object) {
        let Object { place, api_version, kind, .. } = object;
        let place = object.metadata("name").map_or_else(|| place.clone(), |name| format!("{place} ({kind} {name})"));
        let ours = format!("{GROUP}/{VERSION}");
        // One of these kinds under another group is more likely a typo than another operator's object.
        let is_applied = matches!(kind.as_str(), "Stream" | "Consumer" | "KeyValue" | "ObjectStore");
        match kind.as_str() {
            _ if api_version.is_empty() => self.error(place, format!("apiVersion: is missing; use {ours}")),
            "" => self.error(place, "kind: is missing; use Stream, Consumer, KeyValue or ObjectStore".to_owned()),
            _ if object.group() == "jetstream.nats.io" => {
                self.error(place, format!("apiVersion: {api_version:?} is NACK's; run `kubectl headwater convert`"))
            }
            _ if object.group() != GROUP && !is_applied => {
                self.note(place, format!("this {kind} is skipped: it is not a Headwater object"))
            }
            _ if *api_version != ours => self.error(place, format!("apiVersion: {api_version:?} is not {ours}")),
            "Stream" => self.object::<Stream>(place, object),
            "Consumer" => self.object::<Consumer>(place, object),
            "KeyValue" => self.object::<KeyValue>(place, object),
            "ObjectStore" => self.object::<ObjectStore>(place, object),
            "StreamCluster" => {
                self.note(place, "a StreamCluster is for Kubernetes; this command runs its own".to_owned())
            }
            "Backup" | "Restore" => self.note(place, format!("this {kind} is skipped: use `headwater backup`")),
            "Account" | "User" => {
                self.note(place, format!("this {kind} is skipped: this command's nodes have no authentication"))
            }
            other => self.error(place, format!("kind: {other:?} is not Stream, Consumer, KeyValue or ObjectStore")),
        }
    }

    /// What only all manifests together can have wrong.
    fn compare(&mut self) {
        self.refuse_twins();
        self.refuse_overlaps();
        self.refuse_twin_consumers();
    }

    fn refuse_twin_consumers(&mut self) {
        let mut owners: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for desired in &self.consumers {
            owners.entry(super::keeper::label(desired)).or_default().push(desired.object.owner.to_string());
        }
        for (name, owners) in owners.into_iter().filter(|(_, owners)| owners.len() > 1) {
            self.error(
                format!("consumer {name}"),
                format!("spec.durableName: is used by {}; rename or remove one", owners.join(" and ")),
            );
        }
    }

    fn object<K: Kind>(&mut self, place: String, object: &Object) {
        let (written, findings) = object.conform(headwater_manifest::schema(&object.kind).expect("the kind has a CRD"));
        let (warnings, findings): (Vec<_>, Vec<_>) = findings.iter().partition(|f| f.kind == FindingKind::Warning);
        warnings.iter().for_each(|warning| self.note(place.clone(), warning.to_string()));
        let mut errors: Vec<String> = findings.iter().map(ToString::to_string).collect();
        let located = |field: &str, message: &str| match object.line_of(field) {
            Some(line) => format!("{field}: {message} (line {line})"),
            None => format!("{field}: {message}"),
        };

        // Unreadable fields are set aside, so that the problems of the others are found in the same run.
        let mut spec = written["spec"].as_mapping().cloned().unwrap_or_default();
        let mut unreadable = Vec::new();
        spec.retain(|key, value| {
            let alone = Mapping::from_iter([(key.clone(), value.clone())]);
            let Err(why) = serde_yaml::from_value::<K::Spec>(alone.into()) else { return true };
            let name = key.as_str().unwrap_or_default();
            if !findings.iter().any(|finding| finding.field.split(['.', '[']).take(2).eq(["spec", name])) {
                errors.push(located(&format!("spec.{name}"), &why.to_string()));
            }
            unreadable.push(name.to_owned());
            false
        });
        if object.metadata("name").is_none() {
            errors.push("metadata.name: is required".to_owned());
        }
        if spec.get("account").is_some_and(|account| account.as_str() != Some(headwater_plan::ACCOUNT)) {
            errors.push(located("spec.account", "this command's nodes have only the account $G; remove the field"));
        }
        let readable =
            Mapping::from_iter([("metadata".into(), written["metadata"].clone()), ("spec".into(), spec.into())]);
        match serde_yaml::from_value(readable.into()).map(K::validate) {
            Ok(Err(problems)) => {
                let real = problems.0.iter().filter(|p| !unreadable.iter().any(|name| p.message.contains(name)));
                errors.extend(real.map(|problem| located(&problem.field, &problem.message)));
            }
            _ if !errors.is_empty() => {}
            Err(why) => errors.push(located("metadata", &why.to_string())),
            Ok(Ok(Valid::Stream(desired))) => {
                self.streams.push(desired);
                self.places.push(place.clone());
            }
            Ok(Ok(Valid::Consumer(desired))) => self.consumers.push(desired),
        }
        self.objects.push(written);
        errors.into_iter().for_each(|error| self.error(place.clone(), error));
    }

    /// Two manifests for one stream would take turns for ever: neither is used.
    fn refuse_twins(&mut self) {
        let mut owners: BTreeMap<String, Vec<(String, String)>> = BTreeMap::new();
        for (desired, place) in self.streams.iter().zip(&self.places) {
            owners.entry(desired.name.clone()).or_default().push((desired.owner.to_string(), place.clone()));
        }
        for (name, twins) in owners.into_iter().filter(|(_, twins)| twins.len() > 1) {
            let (owners, found_at): (Vec<_>, Vec<_>) = twins.into_iter().unzip();
            let (streams, places) = (std::mem::take(&mut self.streams), std::mem::take(&mut self.places));
            (self.streams, self.places) =
                streams.into_iter().zip(places).filter(|(desired, _)| desired.name != name).unzip();
            self.error(
                format!("stream {name}"),
                format!("spec.name: is used by {}; rename or remove {}", owners.join(" and "), found_at.join(" or ")),
            );
        }
    }
}

impl Manifests {
    /// A subject belongs to one stream: the cluster would take the first of these manifests and refuse the other for
    /// ever. Every subject is told with the first that it overlaps, and two manifests once.
    fn refuse_overlaps(&mut self) {
        let mut earlier = FilterSet::new();
        // Which stream each of `earlier` is of, and how it is written.
        let mut owners: Vec<(usize, &str)> = Vec::new();
        let mut found = Vec::new();
        for (at, desired) in self.streams.iter().enumerate() {
            let subjects = subjects_of(desired);
            let mut told = BTreeSet::new();
            for subject in &subjects {
                if let Some(other) = earlier.overlapping(subject.as_bytes())
                    && let Some((stream, theirs)) = owners.get(other)
                    && told.insert(*stream)
                {
                    let text = format!("spec.subjects: {subject:?} overlaps {theirs:?} of {}", self.places[*stream]);
                    found.push((self.places[at].clone(), text));
                }
            }
            for subject in subjects {
                earlier.insert(subject.as_bytes());
                owners.push((at, subject));
            }
        }
        for (place, text) in found {
            self.error(place, text);
        }
    }
}

/// What a stream will store: its subjects, or its name if the manifest has none.
fn subjects_of(desired: &Desired) -> Vec<&str> {
    let written = desired.new_config().and_then(|config| config.get("subjects")?.as_array());
    let subjects: Vec<&str> = written.into_iter().flatten().filter_map(serde_json::Value::as_str).collect();
    if subjects.is_empty() { vec![&desired.name] } else { subjects }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(name: &str, text: &str) -> File {
        File { name: name.to_owned(), content: Ok(text.into()) }
    }

    fn read(text: &str) -> Manifests {
        let mut manifests = Manifests::default();
        manifests.read(&file("s.yaml", text));
        manifests.compare();
        manifests
    }

    const HEAD: &str = "apiVersion: headwater.dev/v1alpha1\nkind: Stream\n";

    #[test]
    fn the_examples_are_valid() {
        let orders = read(include_str!("../../../../examples/orders.yaml"));
        assert_eq!(orders.remarks, []);
        assert_eq!(orders.streams[0].name, "ORDERS");
        let external = read(include_str!("../../../../examples/external-cluster.yaml"));
        assert!(external.streams.is_empty() && !external.remarks[0].is_error, "{:?}", external.remarks);
    }

    #[test]
    fn a_misspelled_field_of_a_source_is_an_error() {
        let spec = "{sources: [{name: A}, {name: B, subjectTransforms: [{src: b}]}]}";
        let found = read(&format!("{HEAD}metadata: {{name: s}}\nspec: {spec}\n"));
        assert!(found.remarks[0].text.starts_with("spec.sources[1].subjectTransforms[0].src: unknown"), "{found:?}");
    }

    #[test]
    fn only_the_global_account_is_accepted() {
        let with = |account: &str| read(&format!("{HEAD}metadata: {{name: s}}\nspec: {{account: {account}}}\n"));
        assert_eq!(with("$G").streams.len(), 1);
        let other = with("shop");
        assert!(other.streams.is_empty() && other.remarks[0].text.starts_with("spec.account:"), "{other:?}");
    }

    #[test]
    fn problems_name_file_and_field_and_leave_the_rest() {
        let text = format!(
            "{HEAD}metadata: {{name: good}}\nspec: {{}}\n---\n\
             {HEAD}metadata: {{name: bad}}\nspec: {{replicas: 9, syncInterval: 1s}}\n---\n\
             {HEAD}metadata: {{name: typed}}\nspec: {{replicas: three}}\n---\n\
             {HEAD}metadata: {{name: typo}}\nspec: {{replcas: 3}}\n---\n\
             apiVersion: jetstream.nats.io/v1beta2\nkind: Stream\nmetadata: {{name: nack}}\n"
        );
        let manifests = read(&text);
        assert_eq!(manifests.streams.iter().map(|s| s.name.as_str()).collect::<Vec<_>>(), ["good"]);
        let told: Vec<String> = manifests.remarks.iter().map(ToString::to_string).collect();
        for (line, parts) in told.iter().zip([
            ["document 2 (Stream bad)", "spec.replicas"],
            ["document 2 (Stream bad)", "spec.syncInterval"],
            ["document 3 (Stream typed)", "spec.replicas"],
            ["document 4 (Stream typo)", "spec.replcas: unknown"],
            ["document 5", "apiVersion"],
        ]) {
            assert!(line.starts_with("s.yaml") && parts.iter().all(|p| line.contains(p)), "{line} lacks {parts:?}");
        }
        assert_eq!(told.len(), 5, "{told:?}");
    }

    #[test]
    fn an_unknown_field_of_a_subject_mapping_is_an_error() {
        let spec = "{subjectTransform: {src: a, dest: b}, republish: {destination: c, headers_only: true}}";
        let manifests = read(&format!("{HEAD}metadata: {{name: a}}\nspec: {spec}\n"));
        let texts: Vec<&str> =
            manifests.remarks.iter().filter_map(|remark| remark.text.split(" field").next()).collect();
        assert_eq!(texts[..2], ["spec.subjectTransform.src: unknown", "spec.republish.headers_only: unknown"]);
        assert!(manifests.streams.is_empty());
    }

    #[test]
    fn two_manifests_of_one_stream_are_both_refused() {
        let text = format!(
            "{HEAD}metadata: {{name: a}}\nspec: {{name: S}}\n---\n{HEAD}metadata: {{name: b}}\nspec: {{name: S}}\n"
        );
        let manifests = read(&text);
        assert!(manifests.streams.is_empty() && manifests.remarks[0].text.contains("default/a and default/b"));
    }

    #[test]
    fn overlapping_subjects_name_both_places() {
        let stream = |name: &str, spec: &str| format!("{HEAD}metadata: {{name: {name}}}\nspec: {{{spec}}}\n---\n");
        let mut manifests = Manifests::default();
        manifests.read(&file(
            "a.yaml",
            &(stream("orders", "subjects: [orders.>, orders]")
                + &stream("plain", "description: its name is its subject")),
        ));
        manifests.read(&file(
            "b.yaml",
            &(stream("new", "subjects: [other, orders.new, orders.old, '*.x']") + &stream("two", "subjects: ['*']")),
        ));
        assert!(!manifests.has_errors());
        manifests.compare();
        let told: Vec<String> = manifests.remarks.iter().map(ToString::to_string).collect();
        let overlap = |stream: &str, subject: &str, other: &str| {
            let first = "a.yaml, document 1 (Stream orders)";
            format!("b.yaml, {stream}: spec.subjects: {subject:?} overlaps {other:?} of {first}")
        };
        let first = overlap("document 1 (Stream new)", "orders.new", "orders.>");
        let second = overlap("document 2 (Stream two)", "*", "orders");
        assert_eq!(told, [first, second]);
        assert!(manifests.has_errors());
    }

    #[test]
    fn a_file_without_streams_is_told() {
        for text in ["", "# later\n", "---\n---\n"] {
            let told: Vec<String> = read(text).remarks.iter().map(ToString::to_string).collect();
            assert_eq!(told, ["s.yaml: holds no Stream"], "{text:?}");
            assert!(!read(text).has_errors());
        }
        assert_eq!(read(&format!("{HEAD}metadata: {{name: a}}\nspec: {{}}\n")).remarks, []);
    }

    #[test]
    fn broken_yaml_is_told_with_its_place() {
        let manifests = read("a: [1\n---\nb: }");
        assert_eq!(manifests.remarks.len(), 1);
        assert!(manifests.remarks[0].is_error && manifests.remarks[0].place == "s.yaml, document 1");
    }

    #[test]
    fn a_file_is_read_again_when_its_content_changes() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("s.yaml");
        let write = |text: &str| {
            use std::io::Write as _;
            std::fs::File::create(&path).unwrap().write_all(text.as_bytes()).unwrap();
        };
        let mut files = ManifestFiles::new(Sources::new(vec![path.clone()], false));
        assert!(files.changed().unwrap().remarks[0].text.contains("cannot be read"));
        assert!(files.changed().is_none());
        write(&format!("{HEAD}metadata: {{name: a}}\nspec: {{}}\n"));
        assert_eq!(files.changed().unwrap().streams.len(), 1);
        assert!(files.changed().is_none());
    }
}
