//! `Stream`: the desired state of a stream. Its status is in [`crate::status`].

#![expect(unreachable_pub, reason = "the schema derive repeats each type, with its visibility, inside a function")]

mod mapping;
mod origin;
mod placement;

use std::collections::BTreeMap;

pub use headwater_admin::{Storage, SyncMode};
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::mapping::{Republish, SubjectTransform};
pub use self::origin::{Origin, OriginTransform};
pub use self::placement::Placement;
use crate::duration::GoDuration;
use crate::status::StreamStatus;
use crate::units;

/// A JetStream stream kept by a Headwater cluster.
///
/// Field names follow NACK's `Stream`, but some defaults differ: migrate with `kubectl headwater convert`.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[kube(
    group = "headwater.dev",
    version = "v1alpha1",
    kind = "Stream",
    plural = "streams",
    singular = "stream",
    shortname = "stm",
    category = "headwater",
    namespaced,
    status = "StreamStatus",
    derive = "PartialEq",
    doc = "A durable, replicated stream kept by a Headwater cluster.",
    selectable = ".spec.clusterRef.namespace",
    selectable = ".spec.clusterRef.name",
    printcolumn(
        name = "Ready",
        type_ = "string",
        json_path = r#".status.conditions[?(@.type=="Ready")].status"#,
        description = "Whether publishes are acknowledged under the desired configuration"
    ),
    printcolumn(
        name = "Status",
        type_ = "string",
        json_path = r#".status.conditions[?(@.type=="Ready")].reason"#,
        description = "Reason of the Ready condition"
    ),
    printcolumn(
        name = "Flush",
        type_ = "string",
        json_path = ".status.flush.mode",
        description = "Whether stores lag behind the WAL: Async, Sync or Draining"
    ),
    printcolumn(
        name = "Sync-Mode",
        type_ = "string",
        json_path = ".status.promise.syncMode",
        description = "Sync mode of the weakest voter"
    ),
    printcolumn(
        name = "Leader",
        type_ = "string",
        json_path = ".status.leader",
        description = "Node that leads the stream"
    ),
    printcolumn(
        name = "PersistLag",
        type_ = "integer",
        json_path = ".status.maxPersistLag",
        description = "Largest applied minus persisted index of a replica"
    ),
    printcolumn(name = "Ready-Replicas", type_ = "string", json_path = ".status.readyReplicas"),
    printcolumn(name = "Messages", type_ = "integer", json_path = ".status.messages"),
    printcolumn(name = "Bytes", type_ = "integer", json_path = ".status.bytes"),
    printcolumn(name = "Consumers", type_ = "integer", json_path = ".status.consumers"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    printcolumn(
        name = "Name-On-Server",
        type_ = "string",
        json_path = ".status.name",
        priority = 1,
        description = "Name of the stream in JetStream"
    ),
    printcolumn(name = "Subjects", type_ = "string", json_path = ".spec.subjects", priority = 1),
    printcolumn(name = "Replicas", type_ = "integer", json_path = ".spec.replicas", priority = 1),
    // The spec names the account, or else the status has the one that the namespace is bound to.
    printcolumn(name = "Account", type_ = "string", json_path = ".*.account", priority = 1),
    validation = Rule::new(
        "(has(self.spec.name) ? self.spec.name : self.metadata.name) == (has(oldSelf.spec.name) ? oldSelf.spec.name : oldSelf.metadata.name)"
    ).message("spec.name is immutable: a stream is never renamed; create another Stream and delete this one"),
    validation = Rule::new("has(self.spec.name) || !self.metadata.name.contains('.')")
        .message("spec.name is required when metadata.name contains a dot, because a stream name may not"),
    validation = Rule::new(
        "!has(self.spec.deadLettersFrom) || !((has(self.spec.name) ? self.spec.name : self.metadata.name) in self.spec.deadLettersFrom)"
    ).message("spec.deadLettersFrom cannot list the stream itself")
)]
#[x_kube(
    validation = Rule::new(crate::account::IS_UNCHANGED).message("account is immutable").field_path(".account"),
    validation = Rule::new(
        "(has(self.storage) ? self.storage : 'file') == (has(oldSelf.storage) ? oldSelf.storage : 'file')"
    ).message("storage is immutable").field_path(".storage"),
    validation = Rule::new(
        "(has(self.syncMode) && self.syncMode == 'interval') == has(self.syncInterval)"
    ).message("syncInterval is required with syncMode: interval, and only then").field_path(".syncInterval"),
    validation = Rule::new(
        "!has(self.discardPerSubject) || !self.discardPerSubject || (has(self.discard) && self.discard == 'new' && has(self.maxMsgsPerSubject) && self.maxMsgsPerSubject > 0)"
    ).message("discardPerSubject needs discard: new and maxMsgsPerSubject above 0").field_path(".discardPerSubject"),
    validation = Rule::new(
        "!(has(self.denyPurge) && self.denyPurge && has(self.allowRollup) && self.allowRollup)"
    ).message("denyPurge and allowRollup exclude each other: a rollup purges").field_path(".denyPurge"),
    validation = Rule::new(
        units::at_most("duplicateWindow", "maxAge")
    ).message("duplicateWindow may not exceed maxAge").field_path(".duplicateWindow"),
    validation = Rule::new(
        "!(has(oldSelf.denyDelete) && oldSelf.denyDelete) || (has(self.denyDelete) && self.denyDelete)"
    ).message("denyDelete cannot be taken back").field_path(".denyDelete"),
    validation = Rule::new(
        "!(has(oldSelf.denyPurge) && oldSelf.denyPurge) || (has(self.denyPurge) && self.denyPurge)"
    ).message("denyPurge cannot be taken back").field_path(".denyPurge"),
    validation = Rule::new(
        "!(has(self.preventDelete) && self.preventDelete && has(self.deletionPolicy) && self.deletionPolicy == 'Delete')"
    ).message("preventDelete: true contradicts deletionPolicy: Delete").field_path(".preventDelete"),
    validation = Rule::new(
        "!(has(self.preventUpdate) && self.preventUpdate && has(self.updatePolicy) && self.updatePolicy == 'Enforce')"
    ).message("preventUpdate: true contradicts updatePolicy: Enforce").field_path(".preventUpdate"),
    validation = Rule::new(
        "(has(self.retention) && self.retention == 'workqueue') == (has(oldSelf.retention) && oldSelf.retention == 'workqueue')"
    ).message("retention cannot change to or from workqueue").field_path(".retention"),
    validation = Rule::new(
        "(has(self.firstSequence) && self.firstSequence > 1 ? self.firstSequence : 1) \
         == (has(oldSelf.firstSequence) && oldSelf.firstSequence > 1 ? oldSelf.firstSequence : 1)"
    ).message("firstSequence is immutable").field_path(".firstSequence"),
    validation = Rule::new(
        "(has(self.allowMsgCounter) && self.allowMsgCounter) == (has(oldSelf.allowMsgCounter) && oldSelf.allowMsgCounter)"
    ).message("allowMsgCounter is immutable").field_path(".allowMsgCounter"),
    validation = Rule::new(
        "!(has(oldSelf.allowMsgTtl) && oldSelf.allowMsgTtl) || (has(self.allowMsgTtl) && self.allowMsgTtl)"
    ).message("allowMsgTtl cannot be turned off").field_path(".allowMsgTtl"),
    validation = Rule::new(
        "!(has(oldSelf.allowMsgSchedules) && oldSelf.allowMsgSchedules) || (has(self.allowMsgSchedules) && self.allowMsgSchedules)"
    ).message("allowMsgSchedules cannot be turned off").field_path(".allowMsgSchedules"),
    validation = Rule::new(
        "!(has(self.subjectDeleteMarkerTtl) && (self.subjectDeleteMarkerTtl.contains('d') || duration(self.subjectDeleteMarkerTtl) > duration('0s'))) || !(\
         (has(self.allowMsgTtl) && !self.allowMsgTtl) \
         || (has(self.allowRollup) && !self.allowRollup) \
         || (has(self.denyPurge) && self.denyPurge))"
    ).message("subjectDeleteMarkerTtl cannot be combined with allowMsgTtl: false, allowRollup: false or denyPurge").field_path(".subjectDeleteMarkerTtl"),
    validation = Rule::new(
        "!(has(self.allowMsgSchedules) && self.allowMsgSchedules) || !(\
         (has(self.allowRollup) && !self.allowRollup) \
         || (has(self.denyPurge) && self.denyPurge) \
         || (has(self.discard) && self.discard == 'new'))"
    ).message("allowMsgSchedules cannot be combined with allowRollup: false, denyPurge or discard: new").field_path(".allowMsgSchedules"),
    validation = Rule::new(
        "!(has(self.allowMsgCounter) && self.allowMsgCounter) || !(\
         (has(self.allowMsgTtl) && self.allowMsgTtl) \
         || (has(self.subjectDeleteMarkerTtl) && (self.subjectDeleteMarkerTtl.contains('d') || duration(self.subjectDeleteMarkerTtl) > duration('0s'))) \
         || (has(self.allowMsgSchedules) && self.allowMsgSchedules) \
         || (has(self.discard) && self.discard == 'new') \
         || (has(self.retention) && self.retention != 'limits'))"
    ).message("allowMsgCounter cannot be combined with allowMsgTtl, subjectDeleteMarkerTtl, allowMsgSchedules, \
         discard: new or a retention other than limits").field_path(".allowMsgCounter"),
    validation = Rule::new("!has(self.mirror) || !has(self.sources) || size(self.sources) == 0")
        .message("mirror cannot be combined with sources").field_path(".mirror"),
    validation = Rule::new("!has(self.mirror) || !has(self.subjects)")
        .message("a mirror has no subjects; remove mirror to promote the stream").field_path(".subjects"),
    validation = Rule::new("has(self.mirror) || !has(oldSelf.mirror) || has(self.subjects)")
        .message("removing mirror promotes the stream, which then needs subjects").field_path(".subjects"),
    validation = Rule::new("has(self.mirror) || !has(self.mirrorDirect) || !self.mirrorDirect")
        .message("mirrorDirect needs mirror").field_path(".mirrorDirect"),
    validation = Rule::new("!has(self.mirror) || !has(self.firstSequence) || self.firstSequence <= 1")
        .message("firstSequence cannot be combined with mirror").field_path(".firstSequence"),
    validation = Rule::new("!has(self.mirror) || !has(self.allowMsgCounter) || !self.allowMsgCounter")
        .message("allowMsgCounter cannot be combined with mirror").field_path(".allowMsgCounter"),
    validation = Rule::new(
        "!(has(self.allowMsgSchedules) && self.allowMsgSchedules) || !(has(self.mirror) || (has(self.sources) && size(self.sources) > 0))"
    ).message("allowMsgSchedules cannot be combined with mirror or sources").field_path(".allowMsgSchedules"),
    validation = Rule::new(
        "!has(self.deadLettersFrom) || size(self.deadLettersFrom) == 0 \
         || !(has(self.mirror) || (has(self.allowMsgCounter) && self.allowMsgCounter))"
    ).message("deadLettersFrom cannot be combined with mirror or allowMsgCounter").field_path(".deadLettersFrom")
)]
#[serde(rename_all = "camelCase")]
pub struct StreamSpec {
    /// The StreamCluster that hosts this stream. Immutable.
    #[serde(default)]
    #[x_kube(
        validation = Rule::new("self.name == oldSelf.name").message("clusterRef.name is immutable: data does not move between clusters"),
        validation = Rule::new(NAMESPACE_IS_UNCHANGED).message("clusterRef.namespace is immutable: data does not move between clusters")
    )]
    pub cluster_ref: ClusterRef,

    /// Name, on the server, of the account that holds the stream. Immutable. Default: `$G`, or the one
    /// that a StreamCluster in another namespace binds this namespace to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 64), regex(pattern = crate::account::NAME))]
    pub account: Option<String>,

    /// Name of the stream in JetStream. Immutable. Default: the object's own name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 255), regex(pattern = r"^[^\s.*>/\\]+$"))]
    pub name: Option<String>,

    /// Free text, kept with the stream.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 4096))]
    pub description: Option<String>,

    /// Subjects the stream stores; wildcards `*` and `>` are allowed. Default: the stream's name, or none with
    /// `mirror` or `sources`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(
        length(min = 1, max = 256),
        inner(length(min = 1, max = 255), regex(pattern = r"^[^\s.]+(\.[^\s.]+)*$"))
    )]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub subjects: Option<Vec<String>>,

    /// `memory` is also stored in files, unless the nodes have `HEADWATER_MEMORY_STREAMS=memory`. Immutable.
    /// Default: file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage: Option<Storage>,

    /// When messages are removed. `limits`: only at a limit. `interest`: also once all matching consumers have
    /// acknowledged them. `workqueue`: also once one has. Cannot change to or from `workqueue`. Default: limits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retention: Option<Retention>,

    /// Number of replicas; an even number tolerates no more failures than the odd number below it. Can be changed while
    /// the stream is in use. Default: 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 5))]
    pub replicas: Option<i32>,

    /// Maximum number of messages; -1 or 0 is unlimited. Default: -1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = -1))]
    pub max_msgs: Option<i64>,

    /// Maximum size of the stream, in bytes or as a quantity such as `10Gi`; -1 or 0 is unlimited. Default: -1.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "units::size")]
    #[schemars(schema_with = "units::size_schema")]
    pub max_bytes: Option<i64>,

    /// Maximum message age, such as `72h` or `7d`: at least `100ms`, or `0s` for unlimited. Default: 0s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 2, max = 32), regex(pattern = units::DURATION))]
    #[x_kube(validation = Rule::new("self.contains('d') || duration(self) == duration('0s') || duration(self) >= duration('100ms')").message("maxAge must be 0s (unlimited) or at least 100ms"))]
    pub max_age: Option<String>,

    /// Maximum message size with headers, in bytes or as a quantity such as `1Mi`; -1 or 0 is the server's limit.
    /// Default: -1.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "units::size")]
    #[schemars(schema_with = "units::size_schema")]
    #[x_kube(validation = Rule::new("quantity(string(self)).compareTo(quantity('2Gi')) < 0").message("maxMsgSize must be less than 2Gi"))]
    pub max_msg_size: Option<i64>,

    /// Maximum number of messages per subject; -1 or 0 is unlimited. Default: -1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = -1))]
    pub max_msgs_per_subject: Option<i64>,

    /// Maximum number of consumers; -1 or 0 is unlimited. Lowering it deletes none. If the field was never set, a limit
    /// that a client set stays. Default: -1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = -1))]
    pub max_consumers: Option<i64>,

    /// At a limit, `old` removes the oldest message and `new` rejects the publish. Default: old.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub discard: Option<Discard>,

    /// Apply `discard: new` to `maxMsgsPerSubject` too. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub discard_per_subject: Option<bool>,

    /// Deduplication window for message IDs: at least `100ms` and at most `maxAge`. Default: 2m, or `maxAge` if that is
    /// shorter; none with `mirror` or `sources`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 2, max = 32), regex(pattern = units::DURATION))]
    #[x_kube(validation = Rule::new("self.contains('d') || duration(self) >= duration('100ms')").message("duplicateWindow must be at least 100ms"))]
    pub duplicate_window: Option<String>,

    /// Reject deletion of individual messages; cannot be turned off again. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deny_delete: Option<bool>,

    /// Reject purges; cannot be turned off again. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deny_purge: Option<bool>,

    /// Accept the `Nats-Rollup` header. Default: true with `subjectDeleteMarkerTtl` or `allowMsgSchedules`, else false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allow_rollup: Option<bool>,

    /// Serve direct gets, from any replica. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allow_direct: Option<bool>,

    /// Make direct gets linearizable: on any replica, they see every write that was acknowledged before they began.
    /// Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub linearizable_reads: Option<bool>,

    /// Streams of this account, by their names in JetStream, whose consumers may send their dead letters to this one.
    /// `[]` means none. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 256), inner(length(min = 1, max = 255), regex(pattern = r"^[^\s.*>/\\,]+$")))]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub dead_letters_from: Option<Vec<String>>,

    /// Limit on the dead letters that this stream holds until their targets have stored them, in bytes or as a quantity
    /// from `1Ki` to `64Mi`; -1 or 0 is the default. At the limit, publishes are rejected. Default: 8Mi.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "units::size")]
    #[schemars(schema_with = "units::size_schema")]
    #[x_kube(validation = Rule::new("quantity(string(self)).compareTo(quantity('0')) <= 0 || (quantity(string(self)).compareTo(quantity('1Ki')) >= 0 && quantity(string(self)).compareTo(quantity('64Mi')) <= 0)").message("deadLetterMaxHeldBytes must be between 1Ki and 64Mi, or -1 for the default"))]
    pub dead_letter_max_held_bytes: Option<i64>,

    /// Keep a read-only copy of another stream, with its sequences. Fixed at creation. Replacing the field with
    /// `subjects` promotes the copy to a writable stream, which cannot be undone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mirror: Option<Origin>,

    /// Let the mirror serve direct gets for its origin. Default: as the server decides.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mirror_direct: Option<bool>,

    /// Streams whose messages are appended to this one. If the field was never set, sources that a client added stay.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 256))]
    pub sources: Option<Vec<Origin>>,

    /// Restrict the replicas to certain nodes. `{}` means any node. Default: any node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub placement: Option<Placement>,

    /// Sequence number of the first message; 0 means 1. Immutable. Default: 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub first_sequence: Option<i64>,

    /// Rewrite the subject of each message before it is stored. `{}` means no transform. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("has(self.dest) || !has(self.source)").message("subjectTransform.dest is required"))]
    pub subject_transform: Option<SubjectTransform>,

    /// Publish each stored message again on another subject. `{}` means no republishing. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("has(self.destination) || !(has(self.source) || has(self.headersOnly))").message("republish.destination is required"))]
    pub republish: Option<Republish>,

    /// Accept the `Nats-TTL` header; cannot be turned off again. Default: true with `subjectDeleteMarkerTtl`, else
    /// false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allow_msg_ttl: Option<bool>,

    /// Lifetime of the marker that is stored when a subject's last message expires: at least `1s`, or `0s` for no
    /// markers. Implies `allowMsgTtl` and `allowRollup`. Default: 0s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 2, max = 32), regex(pattern = units::DURATION))]
    #[x_kube(validation = Rule::new("self.contains('d') || duration(self) == duration('0s') || duration(self) >= duration('1s')").message("subjectDeleteMarkerTtl must be 0s (no markers) or at least 1s"))]
    pub subject_delete_marker_ttl: Option<String>,

    /// Make each subject a counter, which the `Nats-Incr` header changes. Immutable. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allow_msg_counter: Option<bool>,

    /// Accept the `Nats-Schedule` header; cannot be turned off again. Implies `allowRollup`. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allow_msg_schedules: Option<bool>,

    /// Key-value pairs kept with the stream. Keys starting with `headwater.` or `_nats.` are reserved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend(
        "maxProperties" = 64,
        "additionalProperties" = serde_json::json!({"type": "string", "maxLength": 4096})
    ))]
    #[x_kube(validation = Rule::new("self.all(k, !k.startsWith('headwater.') && !k.startsWith('_nats.'))").message("metadata keys starting with headwater. or _nats. are reserved"))]
    pub metadata: Option<BTreeMap<String, String>>,

    /// Whether the store may lag behind the WAL. `true`: the store is written later, in large extents. `false`: a
    /// publish also waits for the leader's store. Applies to file storage with more than one replica; the status notes
    /// when it has no effect. Default: true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allow_async_flush: Option<bool>,

    /// When a publish is acknowledged. `always`: a quorum has fsynced it. `interval`: a quorum has written it, and
    /// fsync runs every `syncInterval`. `noWait`: a quorum has it in memory. Default: always.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sync_mode: Option<SyncMode>,

    /// Time between fsyncs, from `10ms` to `5m`. Required with `syncMode: interval` and not allowed otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 2, max = 32), regex(pattern = r"^([0-9]+(\.[0-9]+)?(ns|us|ms|s|m|h))+$"))]
    #[x_kube(validation = Rule::new("duration(self) >= duration('10ms') && duration(self) <= duration('5m')").message("syncInterval must be between 10ms and 5m"))]
    pub sync_interval: Option<String>,

    /// Limit on what a replica replays after a crash, in bytes or as a quantity: at least `1Mi`, or -1 or 0 for none.
    /// Replicas checkpoint at half of it, and exceed it only if the other half arrives during a checkpoint.
    /// Default: -1.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "units::size")]
    #[schemars(schema_with = "units::size_schema")]
    #[x_kube(validation = Rule::new("quantity(string(self)).compareTo(quantity('1Mi')) >= 0 || quantity(string(self)).compareTo(quantity('0')) <= 0").message("maxReplayBytes must be at least 1Mi, or -1 for no limit"))]
    pub max_replay_bytes: Option<i64>,

    /// When this object is deleted, `Retain` keeps the stream and `Delete` deletes it with its messages.
    /// Default: Retain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deletion_policy: Option<DeletionPolicy>,

    /// `Enforce` creates the stream and corrects drift. `CreateOnly` creates it, then only reports drift. `ObserveOnly`
    /// never writes. Default: Enforce.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub update_policy: Option<UpdatePolicy>,

    /// Whether to adopt an existing stream of the same name; `IfUnowned` does so unless another object owns it. Unset
    /// fields keep an adopted stream's values. Default: IfUnowned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub adoption_policy: Option<AdoptionPolicy>,

    /// NACK-compatible alias for `deletionPolicy: Retain`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prevent_delete: Option<bool>,

    /// NACK-compatible alias for `updatePolicy: CreateOnly`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prevent_update: Option<bool>,
}

/// Names a StreamCluster.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct ClusterRef {
    /// Name of the StreamCluster.
    #[serde(default = "default_cluster")]
    #[schemars(length(min = 1, max = 253))]
    pub name: String,
    /// Namespace of the StreamCluster, whose `allowedNamespaces` must list the object's. Not for an Account, a Backup
    /// or a Restore. Default: the object's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63), regex(pattern = NAMESPACE))]
    pub namespace: Option<String>,
}

/// The name of a Kubernetes namespace.
pub(crate) const NAMESPACE: &str = r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?$";
/// The CEL rule that makes `clusterRef.namespace` immutable. `namespace` is a reserved word in CEL.
pub(crate) const NAMESPACE_IS_UNCHANGED: &str = "(has(self.__namespace__) ? self.__namespace__ : '') \
     == (has(oldSelf.__namespace__) ? oldSelf.__namespace__ : '')";

/// The CEL rule, for a spec, of the kinds that belong to the cluster's administrators.
pub(crate) const HAS_NO_NAMESPACE: &str = "!has(self.clusterRef) || !has(self.clusterRef.__namespace__)";

impl ClusterRef {
    /// The StreamCluster's namespace, for an object in the namespace `own`.
    #[doc(hidden)]
    pub fn namespace_or<'a>(&'a self, own: &'a str) -> &'a str {
        self.namespace.as_deref().unwrap_or(own)
    }
}

impl Default for ClusterRef {
    fn default() -> Self {
        Self { name: default_cluster(), namespace: None }
    }
}

fn default_cluster() -> String {
    crate::DEFAULT_CLUSTER.to_owned()
}

/// When messages are removed. `limits`: only at a limit. `interest`: also once all matching consumers have
/// acknowledged them. `workqueue`: also once one has. Cannot change to or from `workqueue`. Default: limits.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
pub enum Retention {
    #[default]
    Limits,
    Interest,
    WorkQueue,
}

/// At a limit, `old` removes the oldest message and `new` rejects the publish. Default: old.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
pub enum Discard {
    #[default]
    Old,
    New,
}

/// What happens to the data when the object is deleted: `Retain` keeps the stream on the server,
/// `Delete` deletes it with its messages. Default: Retain.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DeletionPolicy {
    /// The stream stays on the server.
    #[default]
    Retain,
    /// The stream and its messages are deleted.
    Delete,
}

/// How far the operator may change the stream. `Enforce`: create it and keep it as the spec says.
/// `CreateOnly`: create it, then only report differences. `ObserveOnly`: never write. Default: Enforce.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum UpdatePolicy {
    /// Create it, and keep it as the spec says.
    #[default]
    Enforce,
    /// Create it, then report differences without correcting them.
    CreateOnly,
    /// Never write; report only.
    ObserveOnly,
}

/// Whether an existing stream of that name is taken over: `Never`, `IfUnowned` (no other object owns
/// it) or `Always`. Unset fields keep an adopted stream's values. Default: IfUnowned.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AdoptionPolicy {
    /// Never; status explains.
    Never,
    /// If no other object owns it.
    #[default]
    IfUnowned,
    /// Even from another object.
    Always,
}

impl StreamSpec {
    /// The spec with every default filled in, for an object of this name.
    ///
    /// `syncInterval` has no default, `maxConsumers` stays unset, and `duplicateWindow` keeps what cannot be parsed.
    pub fn defaults(&self, metadata_name: &str) -> Self {
        let name = self.name.clone().unwrap_or_else(|| metadata_name.to_owned());
        let max_age = self.max_age.clone().unwrap_or_else(|| "0s".to_owned());
        let copies = self.mirror.is_some() || self.has_sources();
        let (markers, schedules) = (self.has_delete_markers(), self.allow_msg_schedules.unwrap_or(false));
        Self {
            cluster_ref: self.cluster_ref.clone(),
            account: self.account.clone(),
            description: Some(self.description.clone().unwrap_or_default()),
            subjects: Some(
                self.subjects.clone().unwrap_or_else(|| if copies { Vec::new() } else { vec![name.clone()] }),
            ),
            storage: Some(self.storage.unwrap_or_default()),
            retention: Some(self.retention.unwrap_or_default()),
            replicas: Some(self.replicas.unwrap_or(1)),
            max_msgs: Some(self.max_msgs.unwrap_or(-1)),
            max_bytes: Some(self.max_bytes.unwrap_or(-1)),
            max_msg_size: Some(self.max_msg_size.unwrap_or(-1)),
            max_msgs_per_subject: Some(self.max_msgs_per_subject.unwrap_or(-1)),
            max_consumers: self.max_consumers,
            discard: Some(self.discard.unwrap_or_default()),
            discard_per_subject: Some(self.discard_per_subject.unwrap_or(false)),
            duplicate_window: Some(self.duplicate_window.clone().unwrap_or_else(|| {
                if copies { "0s".to_owned() } else { crate::jetstream::default_duplicate_window(&max_age) }
            })),
            max_age: Some(max_age),
            deny_delete: Some(self.deny_delete.unwrap_or(false)),
            deny_purge: Some(self.deny_purge.unwrap_or(false)),
            allow_rollup: Some(self.allow_rollup.unwrap_or(markers || schedules)),
            allow_direct: Some(self.allow_direct.unwrap_or(false)),
            linearizable_reads: Some(self.linearizable_reads.unwrap_or(false)),
            dead_letters_from: Some(self.dead_letters_from.clone().unwrap_or_default()),
            dead_letter_max_held_bytes: Some(self.dead_letter_max_held_bytes.unwrap_or(-1)),
            mirror: self.mirror.clone(),
            mirror_direct: self.mirror_direct,
            sources: self.sources.clone(),
            placement: Some(self.placement.clone().unwrap_or_default()),
            first_sequence: Some(self.first_sequence.unwrap_or(1)),
            subject_transform: Some(self.subject_transform.clone().unwrap_or_default()),
            republish: Some(self.republish.clone().unwrap_or_default()),
            allow_msg_ttl: Some(self.allow_msg_ttl.unwrap_or(markers)),
            subject_delete_marker_ttl: Some(self.subject_delete_marker_ttl.clone().unwrap_or_else(|| "0s".to_owned())),
            allow_msg_counter: Some(self.allow_msg_counter.unwrap_or(false)),
            allow_msg_schedules: Some(schedules),
            metadata: Some(self.metadata.clone().unwrap_or_default()),
            allow_async_flush: Some(self.allow_async_flush.unwrap_or(true)),
            sync_mode: Some(self.sync_mode.unwrap_or_default()),
            sync_interval: self.sync_interval.clone(),
            max_replay_bytes: Some(self.max_replay_bytes.unwrap_or(-1)),
            deletion_policy: Some(self.deletion()),
            update_policy: Some(self.update()),
            adoption_policy: Some(self.adoption_policy.unwrap_or_default()),
            prevent_delete: self.prevent_delete,
            prevent_update: self.prevent_update,
            name: Some(name),
        }
    }

    /// The account that holds the stream.
    pub fn account(&self) -> &str {
        self.account.as_deref().unwrap_or(crate::account::GLOBAL)
    }

    /// Whether it names at least one source.
    pub fn has_sources(&self) -> bool {
        self.sources.as_ref().is_some_and(|sources| !sources.is_empty())
    }

    /// Whether `subjectDeleteMarkerTtl` is a duration above zero.
    pub fn has_delete_markers(&self) -> bool {
        let ttl = self.subject_delete_marker_ttl.as_deref().and_then(|text| text.parse::<GoDuration>().ok());
        ttl.is_some_and(|ttl| ttl > GoDuration::ZERO)
    }

    /// The deletion policy in force, NACK's `preventDelete` included.
    pub fn deletion(&self) -> DeletionPolicy {
        if self.prevent_delete == Some(true) {
            return DeletionPolicy::Retain;
        }
        self.deletion_policy.unwrap_or_default()
    }

    /// The update policy in force, NACK's `preventUpdate` included.
    pub fn update(&self) -> UpdatePolicy {
        match (self.update_policy, self.prevent_update) {
            (Some(policy), _) => policy,
            (None, Some(true)) => UpdatePolicy::CreateOnly,
            (None, _) => UpdatePolicy::Enforce,
        }
    }
}
