//! `Stream.status`: the durability that the stream currently guarantees, and the state of each replica.
//!
//! All indexes are Raft log indexes of the stream's group. An unknown value is absent, never zero.

mod json;
mod replay;

use std::collections::BTreeMap;

pub use headwater_admin::{LastRecovery, RecoveryCause, ReplicaPhase, ReplicaRole};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::replay::{ProgressStatus, ReplayStatus};
use crate::conditions::Condition;
use crate::stream::SyncMode;

/// Observed state of the stream.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(remote = "Self", rename_all = "camelCase")]
#[schemars(inline, rename = "StreamStatus")]
pub struct StreamStatus {
    /// The `metadata.generation` that this status was computed from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// Name of the stream in JetStream.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The account that a StreamCluster in another namespace has bound this object to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub account: Option<String>,
    /// Subjects of the stream, as last seen on the server. Absent if there are more than 256.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 256))]
    pub subjects: Vec<String>,
    /// Node that leads the stream.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<String>,
    /// Durability currently guaranteed: that of the weakest voter, which can differ from the spec.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promise: Option<DurabilityStatus>,
    /// Whether stores may lag behind the WAL, and the progress of a change to that setting.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub flush: Option<FlushStatus>,
    /// Highest committed Raft index observed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub commit_index: Option<i64>,
    /// Largest applied minus persisted index of a replica.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub max_persist_lag: Option<i64>,
    /// Messages in the stream. Up to ten minutes old, or about one minute after a change by more than a tenth.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub messages: Option<i64>,
    /// Size of the messages in bytes; as recent as `messages`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub bytes: Option<i64>,
    /// Consumers of the stream; as recent as `messages`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub consumers: Option<i64>,
    /// Voting replicas that have recovered, out of the configured number, such as `2/3`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready_replicas: Option<String>,
    /// Progress of a mirror. Absent without a leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mirror: Option<OriginStatus>,
    /// Progress of each source, up to 256. Absent without a leader.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 256))]
    pub sources: Vec<OriginStatus>,
    /// One entry per replica, by node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    #[schemars(with = "Vec<json::ReplicaEntry>")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["node"]))]
    pub replicas: Vec<ReplicaStatus>,
    /// The last recovery of each of `replicas`, by node. In JSON it is `replicas[].lastRecovery`.
    #[serde(skip)]
    pub last_recoveries: BTreeMap<String, LastRecovery>,
    /// What a crash would cost each of `replicas`, by node. In JSON it is `replicas[].replay`.
    #[serde(skip)]
    pub replays: BTreeMap<String, ReplayStatus>,
    /// How far each recovering replica has come, by node. In JSON it is `replicas[].progress`.
    #[serde(skip)]
    pub progress: BTreeMap<String, ProgressStatus>,
    /// The step in progress, recorded before it runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operation: Option<OperationStatus>,
    /// The last configuration the server accepted from this object.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_applied: Option<LastApplied>,
    /// Conditions of the stream.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,
}

/// How far a stream has copied from one origin.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq, Eq)]
pub struct OriginStatus {
    /// Name of the origin stream.
    pub name: String,
    /// The remote that holds it. Absent for a stream in this cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remote: Option<String>,
    /// Messages left to copy at the last contact. Up to ten minutes old, or about one minute after a tenfold change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub lag: Option<i64>,
    /// Why copying fails.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// Durability settings: when a publish is acknowledged, and whether the store may lag behind the WAL.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct DurabilityStatus {
    /// When a publish is acknowledged.
    pub sync_mode: SyncMode,
    /// Time between fsyncs in `interval` mode.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64))]
    pub sync_interval: Option<String>,
    /// Whether the store may lag behind the WAL.
    pub allow_async_flush: bool,
}

/// Whether stores lag behind the WAL.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct FlushStatus {
    /// `Async`: some voter's store may lag. `Draining`: a change to sync is under way. `Sync`: none lags.
    pub mode: FlushMode,
    /// Why `allowAsyncFlush` or `syncMode` has no effect here, if it has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
    /// Index up to which every store must be persisted before the change is complete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub barrier_index: Option<i64>,
    /// When the change was first seen under way.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    pub started_at: Option<String>,
    /// Replicas persisted past the barrier.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub replicas_past_barrier: Option<i32>,
    /// Replicas that must reach the barrier.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub replicas_total: Option<i32>,
}

/// See [`FlushStatus::mode`].
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlushMode {
    Async,
    Sync,
    Draining,
}

/// Observed state of a replica.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct ReplicaStatus {
    /// Node that hosts the replica.
    #[schemars(length(min = 1, max = 253))]
    pub node: String,
    /// Pod of that node, if it runs in this cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod: Option<String>,
    /// Role in the Raft group.
    pub role: ReplicaRole,
    /// Last Raft index applied to the store in memory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub applied_index: Option<i64>,
    /// Last Raft index fsynced in the store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub persisted_index: Option<i64>,
    /// Last Raft index fsynced in the WAL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub synced_index: Option<i64>,
    /// The newest snapshot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<SnapshotStatus>,
    /// Recovery phase since the node started.
    pub phase: ReplicaPhase,
    /// Why the replica is in that phase, or why nothing is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// Durability that the Raft log prescribes for this replica.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub desired: Option<DurabilityStatus>,
    /// Durability in effect on this replica.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub effective: Option<DurabilityStatus>,
    /// ID that changes each time the node starts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boot_id: Option<String>,
    /// When the node reported this state. Not refreshed while the stream is idle.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    pub observed_at: Option<String>,
}

/// A snapshot; `async` if the data on disk is behind it.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct SnapshotStatus {
    /// Last Raft index covered by the snapshot.
    #[schemars(range(min = 0))]
    pub index: i64,
    /// Whether the snapshot is ahead of the data on disk, so that a start replays the log up to it.
    pub r#async: bool,
    /// Entries that a restart would replay from the WAL to reach the snapshot. They are not lost.
    #[serde(default)]
    #[schemars(range(min = 0))]
    pub missing: i64,
}

/// The step being taken.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct OperationStatus {
    /// Name of the step, such as `GrantDurability`.
    #[schemars(length(max = 64))]
    pub r#type: String,
    /// Node that the step acts on, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Generation the step was planned from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub generation: Option<i64>,
    /// Fencing token sent with the step.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub fence: Option<i64>,
    /// When the step was first recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    pub started_at: Option<String>,
}

/// The last configuration the server accepted from this object.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct LastApplied {
    /// Fingerprint of the configuration (16 hex digits).
    #[schemars(length(max = 128))]
    pub config_hash: String,
    /// When the configuration was first observed in effect.
    #[schemars(extend("format" = "date-time"))]
    pub time: String,
    /// When the server created the stream; a later value means that the stream was recreated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created: Option<String>,
}
