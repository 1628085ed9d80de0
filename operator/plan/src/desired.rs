//! Validates a manifest into a [`Desired`] state. The rest of the planner never sees the raw manifest.

mod bucket;
mod features;
mod origins;

use std::fmt;

use headwater_crds::{
    ACKNOWLEDGE_LOSS_ANNOTATION, AdoptionPolicy, CONFIRM_REMOVAL_ANNOTATION, DeletionPolicy, GoDuration,
    PAUSED_ANNOTATION, Storage, Stream, StreamCluster, StreamSpec, SyncMode, UpdatePolicy, jetstream,
};
use headwater_protocol::api::stream_rules::SUBJECTS_WORK_MAX;
use headwater_protocol::api::{in_memory, replay_limit};
use headwater_protocol::subject::FilterSet;
use serde_json::Value;

use crate::floor::{self, ClusterFloor};
use crate::observed::ServerStream;
use crate::tenancy::Member as _;
use crate::wire::Owner;

/// One thing wrong with a manifest.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{field}: {message}")]
pub struct Problem {
    /// Path of the field, as in the manifest.
    pub field: String,
    /// What is wrong, and how to fix it.
    pub message: String,
}

/// Everything wrong with a manifest; never empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problems(pub Vec<Problem>);

impl fmt::Display for Problems {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))
    }
}

impl std::error::Error for Problems {}

/// The validated desired state of one stream.
#[derive(Clone, Debug, PartialEq)]
pub struct Desired {
    /// Account of the stream.
    pub account: String,
    /// Name of the stream on the server.
    pub name: String,
    /// The object that declares the stream.
    pub owner: Owner,
    /// `metadata.generation` of that object; 0 outside Kubernetes.
    pub generation: i64,
    /// Whether the object is being deleted.
    pub deleting: bool,
    /// Whether changes are paused.
    pub paused: bool,
    /// Whether deleting the object deletes the stream.
    pub deletion: DeletionPolicy,
    /// How far the stream may be changed.
    pub update: UpdatePolicy,
    /// Whether an existing stream is adopted.
    pub adoption: AdoptionPolicy,
    /// The creation time of the stream that this object manages, according to its status.
    pub applied_to: Option<String>,
    source: Source,
    floor: Option<ClusterFloor>,
    /// Whether its cluster keeps a new stream with `storage: memory` in memory.
    has_in_memory_streams: bool,
    /// The value of the annotation that acknowledges losses.
    acknowledged_loss: Option<String>,
    /// The nodes that its cluster's spec asks for.
    cluster_size: Option<usize>,
    removals: Removals,
}

/// What decides whether an edit may remove messages.
#[derive(Clone, Debug, Default, PartialEq)]
struct Removals {
    need_confirmation: bool,
    /// The value of the annotation.
    confirmed: Option<String>,
    /// Why the present edit is not applied.
    withheld: Option<String>,
}

/// Where the desired configuration comes from.
#[derive(Clone, Debug, PartialEq)]
enum Source {
    /// A manifest. `config` is its configuration with all defaults; having built it proves that the spec converts.
    Manifest {
        metadata_name: String,
        spec: Box<StreamSpec>,
        config: Value,
        /// Replaces `spec` for an adopted bucket, which does not get the defaults of a new one.
        if_adopted: Option<Box<StreamSpec>>,
    },
    /// The server's own configuration, as NATS clients set it.
    Server,
}

impl Desired {
    /// Validates a manifest.
    ///
    /// # Errors
    /// Every problem at once, each with its field.
    pub fn from_stream(stream: &Stream) -> Result<Self, Problems> {
        let metadata = &stream.metadata;
        let metadata_name = metadata.name.clone().unwrap_or_default();
        let spec = &stream.spec;
        let problems = validate(&metadata_name, spec);
        let config = match jetstream::stream_config(&metadata_name, spec) {
            Ok(config) if problems.is_empty() => config,
            // A bad duration was found above, by the same parser, together with the rest.
            _ => return Err(Problems(problems)),
        };
        let annotation = |key: &str| metadata.annotations.as_ref()?.get(key);
        let bound = stream.tenant().and_then(|tenant| tenant.recorded_account());
        Ok(Self {
            account: bound.unwrap_or(spec.account()).to_owned(),
            name: spec.name.clone().unwrap_or_else(|| metadata_name.clone()),
            owner: Owner {
                namespace: metadata.namespace.clone().unwrap_or_default(),
                name: metadata_name.clone(),
                uid: metadata.uid.clone().unwrap_or_default(),
                adopted: false,
            },
            generation: metadata.generation.unwrap_or(0),
            deleting: metadata.deletion_timestamp.is_some(),
            paused: annotation(PAUSED_ANNOTATION).is_some_and(|value| value == "true"),
            deletion: spec.deletion(),
            update: spec.update(),
            adoption: spec.adoption_policy.unwrap_or_default(),
            applied_to: stream
                .status
                .as_ref()
                .and_then(|status| status.last_applied.as_ref())
                .and_then(|applied| applied.created.clone()),
            source: Source::Manifest { metadata_name, spec: Box::new(spec.clone()), config, if_adopted: None },
            floor: None,
            has_in_memory_streams: false,
            acknowledged_loss: annotation(ACKNOWLEDGE_LOSS_ANNOTATION).cloned(),
            cluster_size: None,
            removals: Removals { confirmed: annotation(CONFIRM_REMOVAL_ANNOTATION).cloned(), ..Removals::default() },
        })
    }

    /// The desired state of a stream without a manifest: its own configuration. Planning it rolls out the durability
    /// changes that NATS clients made.
    pub fn unmanaged(account: &str, name: &str) -> Self {
        Self {
            account: account.to_owned(),
            name: name.to_owned(),
            owner: Owner { namespace: String::new(), name: String::new(), uid: String::new(), adopted: false },
            generation: 0,
            deleting: false,
            paused: false,
            deletion: DeletionPolicy::Retain,
            update: UpdatePolicy::ObserveOnly,
            adoption: AdoptionPolicy::Never,
            applied_to: None,
            source: Source::Server,
            floor: None,
            has_in_memory_streams: false,
            acknowledged_loss: None,
            cluster_size: None,
            removals: Removals::default(),
        }
    }

    /// Subjects this state to the `streamPolicy` of its cluster, in place of any earlier one.
    #[doc(hidden)]
    pub fn follow_policy(&mut self, cluster: &StreamCluster) {
        let name = cluster.metadata.name.as_deref().unwrap_or_default();
        let name = match cluster.metadata.namespace.as_deref() {
            Some(namespace) if namespace != self.owner.namespace => format!("{namespace}/{name}"),
            _ => name.to_owned(),
        };
        self.floor = floor::of(cluster).map(|floor| ClusterFloor { cluster: name, floor });
        self.has_in_memory_streams = crate::cluster::template::has_in_memory_streams(cluster);
        self.cluster_size = crate::cluster::template::size(&cluster.spec);
        let policy = cluster.spec.stream_policy.as_ref();
        self.removals.need_confirmation = policy.and_then(|policy| policy.confirm_removals) == Some(true);
    }

    /// Keeps the planner from updating or adopting the stream, because that would remove messages.
    #[doc(hidden)]
    pub fn withhold(&mut self, why: String) {
        self.removals.withheld = Some(why);
    }

    pub(crate) fn withheld(&self) -> Option<&str> {
        self.removals.withheld.as_deref()
    }

    pub(crate) fn lacks_confirmation(&self, value: &str) -> bool {
        self.removals.need_confirmation && self.removals.confirmed.as_deref() != Some(value)
    }

    pub(crate) fn cluster_size(&self) -> Option<usize> {
        self.cluster_size
    }

    /// Whether the stream would live in memory if it were created now, as far as the cluster's spec shows.
    #[doc(hidden)]
    pub fn is_created_in_memory(&self) -> bool {
        self.has_in_memory_streams && self.new_config().map(Self::storage) == Some(Storage::Memory)
    }

    pub(crate) fn acknowledged_loss(&self) -> Option<&str> {
        self.acknowledged_loss.as_deref()
    }

    pub(crate) fn floor(&self) -> Option<&ClusterFloor> {
        self.floor.as_ref()
    }

    /// Whether this state comes from a manifest.
    pub fn is_managed(&self) -> bool {
        matches!(self.source, Source::Manifest { .. })
    }

    /// Whether this object already manages the stream. An object that was recreated under the owner's name must adopt
    /// the stream first, because its manifest may differ from its predecessor's.
    pub fn manages(&self, server: &ServerStream) -> bool {
        let Some(owner) = server.owner.as_ref().filter(|owner| owner.same(&self.owner)) else {
            return false;
        };
        // Outside Kubernetes there are no UIDs, only names.
        let wrote_last = owner.uid == self.owner.uid || owner.uid.is_empty() || self.owner.uid.is_empty();
        // Earlier operator releases recorded no new UID if the configuration already matched. Such an object is
        // recognized by its status.
        wrote_last || self.applied_to.as_ref() == Some(&server.created)
    }

    /// The configuration to create the stream with; `None` without a manifest.
    pub fn new_config(&self) -> Option<&Value> {
        match &self.source {
            Source::Manifest { config, .. } => Some(config),
            Source::Server => None,
        }
    }

    /// The configuration an existing stream should have.
    ///
    /// If `adopted`, unset fields keep the server's values. Otherwise they take their defaults.
    pub fn config_for(&self, server: &ServerStream, adopted: bool) -> Value {
        let Source::Manifest { metadata_name, spec, if_adopted, .. } = &self.source else {
            return server.config.clone();
        };
        let mut stored = server.config.clone();
        // This object must not remove a mirror or sources that another object declared.
        if !self.manages(server)
            && let Some(Value::Object(metadata)) = stored.get_mut("metadata")
        {
            metadata.remove(jetstream::META_DECLARED);
        }
        let built = if adopted {
            jetstream::adopted_config(if_adopted.as_ref().unwrap_or(spec), &stored)
        } else {
            jetstream::own_config(metadata_name, spec, &stored)
        };
        let mut config = built.expect("from_stream has built this configuration once");
        // A bucket's subjects are implied, and a mirror has none.
        if if_adopted.is_some() && server.config["mirror"].is_object() && config["mirror"].is_object() {
            config["subjects"] = Value::Array(Vec::new());
        }
        config
    }

    /// The replica count of a new stream.
    pub fn replicas(&self) -> usize {
        self.new_config()
            .and_then(|config| config.get("num_replicas")?.as_u64())
            .and_then(|n| usize::try_from(n).ok())
            .unwrap_or(1)
    }

    /// Storage of the stream.
    pub fn storage(config: &Value) -> Storage {
        headwater_admin::config::storage(config)
    }
}

/// Repeats the CRD's rules, because `headwater dev` has no API server to enforce them.
fn validate(metadata_name: &str, spec: &StreamSpec) -> Vec<Problem> {
    let mut found = Found(Vec::new());
    let name = spec.name.as_deref().unwrap_or(metadata_name);
    found.check_name(name, spec.name.is_some());
    if !headwater_crds::account::can_hold_streams(spec.account()) {
        found.add("account", "must be $G, or 1 to 64 letters, digits, _ or -");
    }
    found.check_subjects(spec.subjects.as_deref().unwrap_or_default());
    if spec.subjects.as_ref().is_some_and(Vec::is_empty) {
        found.add("subjects", "must not be empty; leave it out to use the stream's name");
    }
    if spec.replicas.is_some_and(|n| !(1..=5).contains(&n)) {
        found.add("replicas", "must be between 1 and 5");
    }
    for (field, limit) in [
        ("maxMsgs", spec.max_msgs),
        ("maxBytes", spec.max_bytes),
        ("maxMsgSize", spec.max_msg_size),
        ("maxMsgsPerSubject", spec.max_msgs_per_subject),
        ("maxConsumers", spec.max_consumers),
    ] {
        if limit.is_some_and(|n| n < -1) {
            found.add(field, "must be -1 (unlimited) or more");
        }
    }
    if spec.max_msg_size.is_some_and(|n| n > i64::from(i32::MAX)) {
        found.add("maxMsgSize", "must be at most 2147483647 bytes");
    }
    if spec.max_replay_bytes.is_some_and(|n| n < -1 || (n > 0 && n.unsigned_abs() < replay_limit::BYTES_MIN)) {
        found.add("maxReplayBytes", "must be at least 1Mi, or -1 for no limit");
    }
    if spec.description.as_ref().is_some_and(|d| d.len() > 4_096) {
        found.add("description", "must be at most 4096 bytes");
    }

    const MS: i64 = 1_000_000;
    let max_age = found.duration("maxAge", spec.max_age.as_deref());
    if max_age.is_some_and(|age| age != 0 && age < 100 * MS) {
        found.add("maxAge", "must be 0s (unlimited) or at least 100ms");
    }
    let window = found.duration("duplicateWindow", spec.duplicate_window.as_deref());
    if window.is_some_and(|window| window < 100 * MS) {
        found.add("duplicateWindow", "must be at least 100ms");
    }
    if let (Some(window), Some(age)) = (window, max_age)
        && age > 0
        && window > age
    {
        found.add("duplicateWindow", "may not exceed maxAge");
    }
    let interval = found.duration("syncInterval", spec.sync_interval.as_deref());
    if interval.is_some_and(|t| !(10 * MS..=300_000 * MS).contains(&t)) {
        found.add("syncInterval", "must be between 10ms and 5m");
    }
    let wants_interval = spec.sync_mode == Some(SyncMode::Interval);
    if wants_interval && spec.sync_interval.is_none() {
        found.add("syncInterval", "is required with syncMode: interval");
    }
    if !wants_interval && spec.sync_interval.is_some() {
        found.add("syncInterval", "is only used with syncMode: interval; remove it or set that");
    }

    let new = spec.discard == Some(headwater_crds::Discard::New);
    let per_subject = spec.max_msgs_per_subject.is_some_and(|n| n > 0);
    if spec.discard_per_subject == Some(true) && !(new && per_subject) {
        found.add("discardPerSubject", "needs discard: new and maxMsgsPerSubject above 0");
    }
    if spec.deny_purge == Some(true) && spec.allow_rollup == Some(true) {
        found.add("denyPurge", "and allowRollup exclude each other: a rollup purges");
    }
    if spec.prevent_delete == Some(true) && spec.deletion_policy == Some(DeletionPolicy::Delete) {
        found.add("preventDelete", "contradicts deletionPolicy: Delete");
    }
    if spec.prevent_update == Some(true) && spec.update_policy == Some(UpdatePolicy::Enforce) {
        found.add("preventUpdate", "contradicts updatePolicy: Enforce");
    }
    for key in spec.metadata.iter().flatten().map(|(key, _)| key) {
        let is_ours = key.starts_with("headwater.") || jetstream::is_bookkeeping(&format!("metadata.{key}"));
        if key == in_memory::KEY {
            found.add("metadata", &format!("key {key:?} is reserved; set HEADWATER_MEMORY_STREAMS on the nodes"));
        } else if is_ours || key.starts_with("_nats.") {
            found.add("metadata", &format!("key {key:?} is reserved; use the spec's own field"));
        }
    }
    found.check_features(spec);
    found.check_dead_letters(name, spec);
    found.check_origins(name, spec);
    found.0
}

struct Found(Vec<Problem>);

impl Found {
    fn add(&mut self, field: &str, message: &str) {
        self.0.push(Problem { field: format!("spec.{field}"), message: message.to_owned() });
    }

    fn check_name(&mut self, name: &str, explicit: bool) {
        if name.is_empty() {
            self.add("name", "is required when the object has no name");
            return;
        }
        let forbidden = |c: char| c.is_whitespace() || c.is_control() || ".*>/\\".contains(c);
        if let Some(c) = name.chars().find(|&c| forbidden(c)) {
            let hint = if explicit { "" } else { "; it comes from metadata.name, so set spec.name" };
            self.add("name", &format!("{name:?} may not contain {c:?}{hint}"));
        }
        if name.len() > 255 {
            self.add("name", "must be at most 255 bytes");
        }
    }

    fn check_subjects(&mut self, subjects: &[String]) {
        let mut earlier = FilterSet::new();
        // The index in `subjects` of each filter in `earlier`.
        let mut indexes = Vec::new();
        for (i, subject) in subjects.iter().enumerate() {
            let field = format!("subjects[{i}]");
            let tokens: Vec<&str> = subject.split('.').collect();
            if subject.len() > 255 {
                self.add(&field, "must be at most 255 bytes");
            } else if tokens.iter().any(|token| token.is_empty()) {
                self.add(&field, &format!("{subject:?} has an empty token"));
            } else if subject.chars().any(|c| c.is_whitespace() || c.is_control()) {
                self.add(&field, &format!("{subject:?} contains white space"));
            } else if tokens.iter().rev().skip(1).any(|token| *token == ">") {
                self.add(&field, &format!("{subject:?} may have > only as its last token"));
            } else {
                if let Some(other) = earlier.overlapping(subject.as_bytes()) {
                    self.add(&field, &format!("{subject:?} overlaps {:?}", subjects[indexes[other]]));
                }
                earlier.insert(subject.as_bytes());
                indexes.push(i);
                if earlier.work() > SUBJECTS_WORK_MAX {
                    self.add("subjects", "have their wildcards in too many different places to be compared");
                    return;
                }
            }
        }
    }

    fn duration(&mut self, field: &str, text: Option<&str>) -> Option<i64> {
        match text?.parse::<GoDuration>() {
            Ok(duration) => Some(duration.as_nanos()),
            Err(why) => {
                self.add(field, &format!("{:?} {why}", text.unwrap_or_default()));
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stream(yaml: &str) -> Stream {
        serde_yaml::from_str(&format!("apiVersion: headwater.dev/v1alpha1\nkind: Stream\n{yaml}")).unwrap()
    }

    #[test]
    fn a_minimal_manifest_is_valid() {
        let desired = Desired::from_stream(&stream("metadata: {name: orders, namespace: shop}\nspec: {}")).unwrap();
        assert_eq!(desired.name, "orders");
        assert_eq!(desired.owner.to_string(), "shop/orders");
        assert_eq!(desired.deletion, DeletionPolicy::Retain);
        assert_eq!(desired.replicas(), 1);
        assert!(!desired.paused);
    }

    #[test]
    fn every_problem_is_found_at_once_and_names_its_field() {
        let problems = Desired::from_stream(&stream(
            r"
metadata: {name: a.b}
spec:
  subjects: ['x..y', 'a.>.b', 'c.*', 'c.d']
  replicas: 7
  maxAge: 1w
  duplicateWindow: 1ms
  syncInterval: 1h
  maxMsgs: -2
  discardPerSubject: true
  denyPurge: true
  allowRollup: true
  preventDelete: true
  deletionPolicy: Delete
  preventUpdate: true
  updatePolicy: Enforce
  metadata: {headwater.sync_mode: noWait}
",
        ))
        .unwrap_err();
        let fields: Vec<&str> = problems.0.iter().map(|p| p.field.as_str()).collect();
        assert_eq!(
            fields,
            [
                "spec.name",
                "spec.subjects[0]",
                "spec.subjects[1]",
                "spec.subjects[3]",
                "spec.replicas",
                "spec.maxMsgs",
                "spec.maxAge",
                "spec.duplicateWindow",
                "spec.syncInterval",
                "spec.syncInterval",
                "spec.discardPerSubject",
                "spec.denyPurge",
                "spec.preventDelete",
                "spec.preventUpdate",
                "spec.metadata",
            ]
        );
        assert!(problems.to_string().contains("so set spec.name"), "{problems}");
        assert!(problems.to_string().contains("a day is 24h"), "{problems}");
    }

    #[test]
    fn overlapping_patterns_are_found() {
        let subjects = |list: &str| {
            let manifest = stream(&format!("metadata: {{name: s}}\nspec: {{subjects: [{list}]}}"));
            Desired::from_stream(&manifest).map_err(|problems| problems.to_string())
        };
        for (list, expected) in [
            ("a, a", "spec.subjects[1]: \"a\" overlaps \"a\""),
            ("a.>, a..b, a.b.c", "spec.subjects[2]: \"a.b.c\" overlaps \"a.>\""),
            ("a.*, x, '*.b'", "spec.subjects[2]: \"*.b\" overlaps \"a.*\""),
            ("x, '>'", "spec.subjects[1]: \">\" overlaps \"x\""),
        ] {
            let problems = subjects(list).unwrap_err();
            assert!(problems.contains(expected), "{problems} lacks {expected}");
        }
        assert!(subjects("a.>, a, a*.b, b.*.c, b.b").is_ok());
    }

    #[test]
    fn nacks_spellings_are_policies() {
        let desired =
            Desired::from_stream(&stream("metadata: {name: s}\nspec: {preventDelete: true, preventUpdate: true}"))
                .unwrap();
        assert_eq!(desired.deletion, DeletionPolicy::Retain);
        assert_eq!(desired.update, UpdatePolicy::CreateOnly);
    }
}
