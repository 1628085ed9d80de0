//! What one node tells the node that serves the console. Releases differ during an upgrade: add only optional fields.

use headwater_admin::observed::QUORUM_ACK_AGE_MAX_MS;
use std::collections::BTreeMap;

use headwater_admin::wire::{Durability, GroupReport, NodeMemory, ReplicaDetails, StoreSpace};
use headwater_admin::{ReplicaPhase, ReplicaRole};
use serde::{Deserialize, Serialize};

use super::held::Held;
use super::lag::Lag;
use super::recoveries::Recovery;

/// A short summary of every replica of a node.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Summary {
    pub(super) replicas: Vec<Brief>,
    pub(super) recoveries: Vec<Recovery>,
    pub(super) stored_bytes: Option<u64>,
}

/// Enough of a replica to classify and sort its stream.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Brief {
    pub(super) group: u64,
    pub(super) term: u64,
    pub(super) phase: ReplicaPhase,
    pub(super) accepted: u64,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_losses: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) heard_leader: bool,
    /// The replica acts as leader, but no quorum has answered it for a long time.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) leads_without_quorum: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) leader: Option<LeaderBrief>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct LeaderBrief {
    pub(super) committed: u64,
    /// `None` unless all voters use the same settings.
    pub(super) durability: Option<Durability>,
    pub(super) last_seq: Option<u64>,
    pub(super) bytes: u64,
    pub(super) lag: u64,
    /// A mirror or source reports an error.
    pub(super) cannot_copy: bool,
    /// A target rejects the stream's dead letters.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_blocked_letters: bool,
}

/// A node's usage, and full reports on a few of its replicas.
#[derive(Serialize, Deserialize)]
pub(super) struct Details {
    pub(super) usage: Usage,
    pub(super) replicas: Vec<ReplicaSample>,
}

/// A release without a console reports only `space`.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Usage {
    pub(super) space: Option<StoreSpace>,
    pub(super) capacity_bytes: Option<u64>,
    pub(super) memory: Option<NodeMemory>,
    /// Bytes by what holds them.
    #[serde(default)]
    pub(super) memory_holders: BTreeMap<String, u64>,
    pub(super) traffic: Option<Traffic>,
}

/// Client traffic since the node started.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Traffic {
    pub(super) uptime_seconds: f64,
    pub(super) connections: usize,
    pub(super) in_msgs: u64,
    pub(super) in_bytes: u64,
    pub(super) out_msgs: u64,
    pub(super) out_bytes: u64,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ReplicaSample {
    pub(super) report: GroupReport,
    pub(super) details: ReplicaDetails,
    pub(super) is_asleep: bool,
    /// Whether the replica heard from a leader moments ago.
    #[serde(default)]
    pub(super) heard_leader: bool,
    pub(super) last_seq: Option<u64>,
    pub(super) lag: Option<Lag>,
    pub(super) held: Option<Held>,
}

impl From<GroupReport> for ReplicaSample {
    fn from(report: GroupReport) -> Self {
        let details = ReplicaDetails::default();
        Self { report, details, is_asleep: false, heard_leader: false, last_seq: None, lag: None, held: None }
    }
}

impl ReplicaSample {
    pub(super) fn brief(&self) -> Brief {
        let Self { report, details, .. } = self;
        let has_quorum =
            report.voters.len() == 1 || report.quorum_acked_ms.is_none_or(|ms| ms <= QUORUM_ACK_AGE_MAX_MS);
        let is_uniform =
            report.voters.iter().all(|voter| voter.granted.is_none() && voter.effective == report.effective);
        Brief {
            group: report.group,
            term: report.term,
            phase: report.phase,
            accepted: report.watermarks.accepted,
            has_losses: !report.losses.is_empty(),
            heard_leader: self.heard_leader,
            leads_without_quorum: report.role == ReplicaRole::Leader && !has_quorum,
            leader: (report.role == ReplicaRole::Leader && has_quorum).then(|| LeaderBrief {
                committed: report.watermarks.committed,
                durability: is_uniform.then_some(report.effective),
                last_seq: self.last_seq,
                bytes: details.contents.map_or(0, |contents| contents.bytes),
                lag: self.lag.iter().flatten().next().map_or(0, |consumer| consumer.pending),
                cannot_copy: details.mirror.iter().chain(&details.sources).any(|origin| origin.error.is_some()),
                has_blocked_letters: self.held.as_ref().is_some_and(Held::is_blocked),
            }),
        }
    }
}
