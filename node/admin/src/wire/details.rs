//! The part of `GET /v1/recovery` that is shown to users and that no plan depends on.

use std::collections::BTreeMap;

use crate::{LastRecovery, RecoveryCause};
use headwater_protocol::rfc3339::ApiTime;
use serde::{Deserialize, Serialize};

use super::pause::PausedStream;
use super::replay::{NodeReplays, ReplayDetails};
use super::{GroupReport, NodeResources, RecoveryReport, StoreSpace, id_text};

/// A completed recovery of one replica. [`LastRecovery`] describes the fields.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct RecoveryRecord {
    pub cause: RecoveryCause,
    pub snapshot_index: u64,
    pub snapshot_async: bool,
    pub persisted_index: u64,
    pub entries_replayed: u64,
    pub digest_verified: bool,
    pub bytes_fetched: u64,
    pub started_at: ApiTime,
    pub duration_ms: u64,
}

impl From<RecoveryRecord> for LastRecovery {
    fn from(record: RecoveryRecord) -> Self {
        let signed = |n: u64| i64::try_from(n).unwrap_or(i64::MAX);
        Self {
            cause: record.cause,
            snapshot_index: signed(record.snapshot_index),
            snapshot_async: record.snapshot_async,
            persisted_index: signed(record.persisted_index),
            entries_replayed: signed(record.entries_replayed),
            digest_verified: record.digest_verified,
            bytes_fetched: signed(record.bytes_fetched),
            started_at: record.started_at.to_string(),
            duration_ms: signed(record.duration_ms),
        }
    }
}

/// What a replica holds, counted as in `STREAM.INFO`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contents {
    pub messages: u64,
    pub bytes: u64,
    pub consumers: u64,
}

/// How far a stream has copied from the stream that it mirrors, or from one of its sources.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OriginReport {
    /// Name of the origin stream.
    pub name: String,
    /// The remote that holds the origin. Absent for one in this cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remote: Option<String>,
    /// Messages left to copy at the last contact. Absent before the first one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lag: Option<u64>,
    /// Why copying fails. Absent while it works.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// More keys of an entry in `groups`. Release 0.1.0 (level 2) sends none of them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ReplicaDetails {
    /// Absent until the replica has completed a recovery.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_recovery: Option<RecoveryRecord>,
    /// Absent for the catalog.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub contents: Option<Contents>,
    /// Only the leader of a mirror reports it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mirror: Option<OriginReport>,
    /// In the order of the configuration. Only the leader reports them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sources: Vec<OriginReport>,
}

/// The details of one node's replicas, by group id.
pub type NodeDetails = BTreeMap<u64, ReplicaDetails>;

/// The body of `GET /v1/recovery`, without replay estimates and progress.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(from = "Json", into = "Json")]
pub struct DetailedReport {
    pub report: RecoveryReport,
    pub details: NodeDetails,
    pub resources: Option<NodeResources>,
}

/// The whole body of `GET /v1/recovery`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(from = "Json", into = "Json")]
pub struct FullReport {
    pub detailed: DetailedReport,
    pub replays: NodeReplays,
    /// From the node's copy of the catalog. `None` from a release that keeps no pauses.
    pub paused_streams: Option<Vec<PausedStream>>,
}

#[derive(Serialize, Deserialize)]
struct Json {
    cluster_id: String,
    node: String,
    #[serde(with = "id_text")]
    node_id: u64,
    boot_id: String,
    groups: Vec<Group>,
    #[serde(default)]
    space: Option<StoreSpace>,
    #[serde(default = "super::first_level")]
    format_level: u16,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    resources: Option<NodeResources>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    paused_streams: Option<Vec<PausedStream>>,
}

#[derive(Serialize, Deserialize)]
struct Group {
    #[serde(flatten)]
    report: GroupReport,
    #[serde(flatten)]
    details: ReplicaDetails,
    #[serde(flatten)]
    replay: ReplayDetails,
}

impl From<DetailedReport> for Json {
    fn from(detailed: DetailedReport) -> Self {
        FullReport { detailed, replays: NodeReplays::new(), paused_streams: None }.into()
    }
}

impl From<FullReport> for Json {
    fn from(FullReport { detailed, replays, paused_streams }: FullReport) -> Self {
        let DetailedReport { report, details, resources } = detailed;
        let RecoveryReport { cluster_id, node, node_id, boot_id, groups, space, format_level } = report;
        let groups = groups
            .into_iter()
            .map(|report| Group {
                details: details.get(&report.group).cloned().unwrap_or_default(),
                replay: replays.get(&report.group).copied().unwrap_or_default(),
                report,
            })
            .collect();
        Self { cluster_id, resources, node, node_id, boot_id, groups, space, format_level, paused_streams }
    }
}

impl From<Json> for DetailedReport {
    fn from(Json { cluster_id, resources, node, node_id, boot_id, groups, space, format_level, .. }: Json) -> Self {
        let details = groups.iter().map(|group| (group.report.group, group.details.clone())).collect();
        let groups = groups.into_iter().map(|group| group.report).collect();
        Self {
            report: RecoveryReport { cluster_id, node, node_id, boot_id, groups, space, format_level },
            details,
            resources,
        }
    }
}

impl From<Json> for FullReport {
    fn from(mut json: Json) -> Self {
        let replays = json.groups.iter().map(|group| (group.report.group, group.replay)).collect();
        Self { paused_streams: json.paused_streams.take(), detailed: json.into(), replays }
    }
}
