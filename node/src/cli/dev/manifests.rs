//! Validates the manifests of `headwater dev`. Every problem is reported with its file, object and field.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use headwater_admin::lists::capped;
use headwater_crds::{Consumer, GROUP, KeyValue, ObjectStore, Stream, VERSION};
use headwater_manifest::{File, FindingKind, Object, Sources};
use headwater_plan::Desired;
use headwater_plan::consumer::DesiredConsumer;
use headwater_protocol::count::counted;
use headwater_protocol::subject::FilterSet;
use serde::Serialize;
use serde_yaml::{Mapping, Value};

use super::kinds::{Kind, Valid};
use super::server_rules;
use crate::cli::LISTED_MAX;

/// The most errors, or notes, that are listed for one object, so that one object cannot hide those of the others.
const LISTED_PER_OBJECT_MAX: usize = 20;
/// The most duplicates that one error names.
const DUPLICATES_MAX: usize = 5;
/// A longer message, which quotes a huge value, loses its middle.
const MESSAGE_BYTES_MAX: usize = 1000;

/// The validated content of the files.
#[derive(Debug, Default)]
pub(crate) struct Manifests {
    /// Valid streams and buckets, by their name on the server.
    pub(crate) streams: Vec<Desired>,
    pub(crate) consumers: Vec<DesiredConsumer>,
    /// The manifests behind `streams` and `consumers`, as they were read.
    pub(crate) objects: Vec<Value>,
    /// Where each of `streams` is written.
    places: Vec<String>,
    /// The errors and notes, one line each.
    pub(crate) remarks: Vec<Remark>,
}

/// An error or a note about a file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, derive_more::Display)]
#[display("{place}: {text}")]
pub(crate) struct Remark {
    pub(crate) place: String,
    #[serde(rename = "message")]
    pub(crate) text: String,
    /// An error keeps all manifests from being applied. A note does not.
    #[serde(skip)]
    pub(crate) is_error: bool,
}

impl Remark {
    pub(crate) fn severity(&self) -> &'static str {
        if self.is_error { "error" } else { "note" }
    }
}

/// Files whose content is compared at every poll.
#[derive(Debug)]
pub(crate) struct ManifestFiles {
    sources: Sources,
    /// The size of the cluster.
    nodes: usize,
    seen: Option<Vec<File>>,
}

impl ManifestFiles {
    pub(crate) fn new(sources: Sources, nodes: usize) -> Self {
        Self { sources, nodes, seen: None }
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
        manifests.note_missing_nodes(self.nodes);
        manifests.cap_remarks();
        Some(manifests)
    }
}

impl Manifests {
    /// Whether any manifest is invalid.
    pub(crate) fn has_errors(&self) -> bool {
        self.remarks.iter().any(|remark| remark.is_error)
    }

    fn error(&mut self, place: String, text: String) {
        self.remarks.push(Remark { place, text: shortened(text), is_error: true });
    }

    fn note(&mut self, place: String, text: String) {
        self.remarks.push(Remark { place, text: shortened(text), is_error: false });
    }

    /// Drops the notes and errors beyond the limits, and ends with their counts.
    fn cap_remarks(&mut self) {
        for (is_error, noun) in [(false, "more note"), (true, "more error")] {
            let (mut kept, mut omitted) = (0_usize, 0_usize);
            let mut by_place: HashMap<String, usize> = HashMap::new();
            self.remarks.retain(|remark| {
                if remark.is_error != is_error {
                    return true;
                }
                if kept == LISTED_MAX || by_place.get(&remark.place) == Some(&LISTED_PER_OBJECT_MAX) {
                    omitted += 1;
                    return false;
                }
                kept += 1;
                *by_place.entry(remark.place.clone()).or_default() += 1;
                true
            });
            if omitted > 0 {
                self.remarks.push(Remark { place: "not shown".to_owned(), text: counted(omitted, noun), is_error });
            }
        }
    }

    /// This is not an error, because the manifest may be meant for a larger cluster.
    fn note_missing_nodes(&mut self, nodes: usize) {
        let streams = self.streams.iter().map(Desired::replicas).zip(&self.places);
        for (replicas, place) in streams.filter(|(replicas, _)| *replicas > nodes) {
            let text = format!("spec.replicas: {replicas} replicas need {replicas} nodes, and --nodes is {nodes}");
            self.remarks.push(Remark { place: place.clone(), text, is_error: false });
        }
    }

    /// Reads every document of one file.
    pub(crate) fn read(&mut self, file: &File) {
        let objects = headwater_manifest::read(file);
        if objects.is_empty() {
            // Not an error, because the file may get its first stream later.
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

    /// Finds the conflicts between manifests.
    fn compare(&mut self) {
        self.refuse_duplicate_streams();
        self.refuse_overlaps();
        self.refuse_duplicate_consumers();
        // Not errors: these rules apply when an object is created, and it may exist already.
        for (place, text) in server_rules::together(&self.streams, &self.consumers) {
            self.note(place, format!("the server would refuse to create it: {text}"));
        }
    }

    fn refuse_duplicate_consumers(&mut self) {
        let mut owners: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for desired in &self.consumers {
            owners.entry(super::keeper::label(desired)).or_default().push(desired.object.owner.to_string());
        }
        for (name, owners) in owners.into_iter().filter(|(_, owners)| owners.len() > 1) {
            self.error(
                format!("consumer {name}"),
                format!("spec.durableName: is used by {}; rename or remove one", listed(&owners, " and ")),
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
        if !written["spec"]["clusterRef"]["namespace"].is_null() {
            let why = "is ignored: this command runs one cluster, and puts every namespace in the account $G";
            self.note(place.clone(), located("spec.clusterRef.namespace", why));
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
            Ok(Ok(Valid::Stream(desired))) => match server_rules::stream(&desired) {
                Ok(_) => {
                    self.streams.push(desired);
                    self.places.push(place.clone());
                }
                Err(why) => errors.push(why.to_string()),
            },
            Ok(Ok(Valid::Consumer(desired))) => match server_rules::consumer(&desired) {
                Ok(_) => self.consumers.push(desired),
                Err(why) => errors.push(why.to_string()),
            },
        }
        self.objects.push(written);
        errors.into_iter().for_each(|error| self.error(place.clone(), error));
    }

    /// Two manifests for one stream would overwrite each other endlessly, so neither is used.
    fn refuse_duplicate_streams(&mut self) {
        let mut owners: BTreeMap<String, Vec<(String, String)>> = BTreeMap::new();
        for (desired, place) in self.streams.iter().zip(&self.places) {
            owners.entry(desired.name.clone()).or_default().push((desired.owner.to_string(), place.clone()));
        }
        owners.retain(|_, manifests| manifests.len() > 1);
        let (streams, places) = (std::mem::take(&mut self.streams), std::mem::take(&mut self.places));
        (self.streams, self.places) =
            streams.into_iter().zip(places).filter(|(desired, _)| !owners.contains_key(&desired.name)).unzip();
        for (name, manifests) in owners {
            let (objects, places): (Vec<_>, Vec<_>) = manifests.into_iter().unzip();
            let (objects, places) = (listed(&objects, " and "), listed(&places, " or "));
            self.error(format!("stream {name}"), format!("spec.name: is used by {objects}; rename or remove {places}"));
        }
    }

    /// A subject belongs to one stream, so the cluster would accept the first of two overlapping manifests and always
    /// refuse the second. Each pair of manifests is reported once, with the first subject that overlaps.
    fn refuse_overlaps(&mut self) {
        let mut earlier = FilterSet::new();
        // The stream and the text of each filter in `earlier`.
        let mut owners: Vec<(usize, &str)> = Vec::new();
        let mut found = Vec::new();
        for (at, desired) in self.streams.iter().enumerate() {
            let subjects = subjects_of(desired);
            let mut reported = BTreeSet::new();
            for subject in &subjects {
                if let Some(other) = earlier.overlapping(subject.as_bytes())
                    && let Some((stream, theirs)) = owners.get(other)
                    && reported.insert(*stream)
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

/// The first few items, and a count of the others.
fn listed(items: &[String], separator: &str) -> String {
    match items.len() {
        ..=DUPLICATES_MAX => items.join(separator),
        _ => capped(items, DUPLICATES_MAX).join(", "),
    }
}

/// Keeps the start of a long message, which names the field, and its end, which says what is wrong.
fn shortened(text: String) -> String {
    if text.len() <= MESSAGE_BYTES_MAX {
        return text;
    }
    let [head, tail] =
        [MESSAGE_BYTES_MAX / 2, text.len() - MESSAGE_BYTES_MAX / 2].map(|at| text.floor_char_boundary(at));
    format!("{}…{}", &text[..head], &text[tail..])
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
        manifests.note_missing_nodes(3);
        manifests.cap_remarks();
        manifests
    }

    const HEAD: &str = "apiVersion: headwater.dev/v1alpha1\nkind: Stream\n";

    fn manifest(kind: &str, name: &str, spec: &str) -> String {
        format!("apiVersion: headwater.dev/v1alpha1\nkind: {kind}\nmetadata: {{name: {name}}}\nspec: {{{spec}}}\n---\n")
    }

    fn assert_one_error(text: &str, part: &str) {
        let remarks = read(text).remarks;
        assert!(matches!(&remarks[..], [only] if only.is_error && only.text.contains(part)), "{part}: {remarks:?}");
    }

    #[test]
    fn what_exceeds_a_limit_of_the_server_is_an_error() {
        let metadata = format!("metadata: {{a: {}}}", "x".repeat(200 << 10));
        let list =
            |count: usize, prefix: &str| (0..count).map(|n| format!("{prefix}{n}")).collect::<Vec<_>>().join(",");
        for (kind, spec, part) in [
            ("Stream", metadata.clone(), "metadata exceeds"),
            ("KeyValue", metadata, "metadata exceeds"),
            ("Stream", format!("subjects: [{}]", list(10_001, "s")), "10001 items"),
            ("Stream", format!("subjects: [{}]", list(5_000, &"s".repeat(240))), "bytes as JSON"),
            ("Stream", "subjects: ['$JS.API.>']".to_owned(), "jetstream api"),
            ("Stream", "metadata: {_headwater.a: b}".to_owned(), "is reserved"),
            ("Consumer", format!("streamName: s, filterSubject: {}", "x".repeat(100_000)), "a subject has"),
        ] {
            assert_one_error(&manifest(kind, "a", &spec), part);
        }
    }

    #[test]
    fn a_conflict_with_the_stream_that_a_manifest_reads_gets_a_note() {
        let queue = manifest("Stream", "q", "subjects: [q.*], retention: workqueue, maxMsgSize: 100");
        let consumer = |name: &str, spec: &str| manifest("Consumer", name, &format!("streamName: q, {spec}"));
        let first = consumer("a", "filterSubject: q.a");
        assert_eq!(read(&format!("{queue}{first}{}", consumer("b", "filterSubject: q.b"))).remarks, []);
        for (others, part) in [
            (consumer("a", "deliverPolicy: new"), "must be deliver all"),
            (consumer("a", "replicas: 3"), "replica"),
            (format!("{first}{}", consumer("b", "maxDeliver: 5")), "overlap those of a"),
            (manifest("Stream", "m", "mirror: {name: q}, maxMsgSize: 10"), "max message size"),
            (manifest("Stream", "d", "maxMsgs: 9") + &consumer("a", "deadLetterStream: d"), "does not list q"),
        ] {
            let remarks = read(&format!("{queue}{others}")).remarks;
            assert!(matches!(&remarks[..], [note] if !note.is_error && note.text.contains(part)), "{remarks:?}");
        }
    }

    #[test]
    fn more_replicas_than_nodes_get_a_note() {
        let manifests = read(&manifest("Stream", "a", "replicas: 5"));
        assert!(!manifests.has_errors() && manifests.remarks[0].text.ends_with("--nodes is 3"), "{manifests:?}");
    }

    #[test]
    fn long_lists_of_errors_end_with_a_count_of_the_rest() {
        let repeated = |name: &str| manifest("Stream", name, &format!("subjects: [{}]", ["a"; 1001].join(",")));
        let remarks = read(&(repeated("a") + &manifest("Stream", "b", "replicas: 9"))).remarks;
        assert_eq!(remarks.len(), LISTED_PER_OBJECT_MAX + 2);
        assert!(remarks[LISTED_PER_OBJECT_MAX].text.starts_with("spec.replicas"), "{remarks:?}");
        assert_eq!(remarks.last().unwrap().to_string(), "not shown: 980 more errors");
        assert_eq!(read(&manifest("Stream", "a", "replicas: 9").repeat(200)).remarks.len(), LISTED_MAX + 1);
        assert_one_error(&manifest("Stream", "a", "").repeat(200), "and 195 more");
    }

    #[test]
    fn a_huge_value_is_not_quoted_whole() {
        let remarks = read(&manifest("Stream", "a", &format!("maxAge: {}", "é".repeat(100_000)))).remarks;
        let text = &remarks[0].text;
        assert!(text.len() < 2 * MESSAGE_BYTES_MAX && text.starts_with("spec.maxAge") && text.ends_with("(line 4)"));
    }

    #[test]
    fn the_examples_are_valid() {
        let orders = read(include_str!("../../../../examples/orders.yaml"));
        assert_eq!(orders.remarks, []);
        assert_eq!(orders.streams[0].name, "ORDERS");
        assert_eq!(read(include_str!("../../../../examples/workers.yaml")).remarks, []);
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
    fn a_reference_to_another_namespace_is_applied_with_a_note() {
        let found = read(&format!("{HEAD}metadata: {{name: s}}\nspec: {{clusterRef: {{namespace: platform}}}}\n"));
        assert_eq!((found.streams[0].account.as_str(), found.remarks[0].is_error), ("$G", false));
        assert!(found.remarks[0].text.starts_with("spec.clusterRef.namespace: is ignored"), "{found:?}");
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
        let lines: Vec<String> = manifests.remarks.iter().map(ToString::to_string).collect();
        for (line, parts) in lines.iter().zip([
            ["document 2 (Stream bad)", "spec.replicas"],
            ["document 2 (Stream bad)", "spec.syncInterval"],
            ["document 3 (Stream typed)", "spec.replicas"],
            ["document 4 (Stream typo)", "spec.replcas: unknown"],
            ["document 5", "apiVersion"],
        ]) {
            assert!(line.starts_with("s.yaml") && parts.iter().all(|p| line.contains(p)), "{line} lacks {parts:?}");
        }
        assert_eq!(lines.len(), 5, "{lines:?}");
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
            &(stream("new", "subjects: [other, orders.new, orders.old, 'orders.x.*']")
                + &stream("two", "subjects: ['*']")),
        ));
        assert!(!manifests.has_errors());
        manifests.compare();
        let lines: Vec<String> = manifests.remarks.iter().map(ToString::to_string).collect();
        let overlap = |stream: &str, subject: &str, other: &str| {
            let first = "a.yaml, document 1 (Stream orders)";
            format!("b.yaml, {stream}: spec.subjects: {subject:?} overlaps {other:?} of {first}")
        };
        let first = overlap("document 1 (Stream new)", "orders.new", "orders.>");
        let second = overlap("document 2 (Stream two)", "*", "orders");
        assert_eq!(lines, [first, second]);
        assert!(manifests.has_errors());
    }

    #[test]
    fn a_file_without_streams_gets_a_note() {
        for text in ["", "# later\n", "---\n---\n"] {
            let lines: Vec<String> = read(text).remarks.iter().map(ToString::to_string).collect();
            assert_eq!(lines, ["s.yaml: holds no Stream"], "{text:?}");
            assert!(!read(text).has_errors());
        }
        assert_eq!(read(&format!("{HEAD}metadata: {{name: a}}\nspec: {{}}\n")).remarks, []);
    }

    #[test]
    fn broken_yaml_is_reported_with_its_place() {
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
        let mut files = ManifestFiles::new(Sources::new(vec![path.clone()], false), 3);
        assert!(files.changed().unwrap().remarks[0].text.contains("cannot be read"));
        assert!(files.changed().is_none());
        write(&format!("{HEAD}metadata: {{name: a}}\nspec: {{}}\n"));
        assert_eq!(files.changed().unwrap().streams.len(), 1);
        assert!(files.changed().is_none());
    }
}
