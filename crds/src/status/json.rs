//! The JSON form of [`StreamStatus`], in which each replica's entry includes its last recovery, its replay estimate
//! and its progress.
//!
//! The Rust type keeps them apart, because callers construct [`ReplicaStatus`] with all of its fields.

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{LastRecovery, ProgressStatus, ReplayStatus, ReplicaStatus, StreamStatus};

/// Observed state of a replica.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct ReplicaEntry {
    #[serde(flatten)]
    replica: ReplicaStatus,
    /// The last completed recovery. It stays while the node is down or recovering again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    last_recovery: Option<LastRecovery>,
    /// What a crash would replay, up to ten minutes ago. Absent while the replica is not running, and for nodes of
    /// releases that do not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    replay: Option<ReplayStatus>,
    /// Present during a replay, a catch-up or a snapshot transfer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    progress: Option<ProgressStatus>,
}

#[derive(Serialize, Deserialize)]
struct Json {
    /// Everything but the replicas, through the functions that `remote = "Self"` derives.
    #[serde(flatten, with = "StreamStatus")]
    status: StreamStatus,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    replicas: Vec<ReplicaEntry>,
}

impl Serialize for StreamStatus {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut status = self.clone();
        let replicas = std::mem::take(&mut status.replicas)
            .into_iter()
            .map(|replica| ReplicaEntry {
                last_recovery: status.last_recoveries.remove(&replica.node),
                replay: status.replays.remove(&replica.node),
                progress: status.progress.remove(&replica.node),
                replica,
            })
            .collect();
        Json { status, replicas }.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for StreamStatus {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let Json { mut status, replicas } = Json::deserialize(deserializer)?;
        for ReplicaEntry { replica, last_recovery, replay, progress } in replicas {
            status.last_recoveries.extend(last_recovery.map(|record| (replica.node.clone(), record)));
            status.replays.extend(replay.map(|replay| (replica.node.clone(), replay)));
            status.progress.extend(progress.map(|progress| (replica.node.clone(), progress)));
            status.replicas.push(replica);
        }
        Ok(status)
    }
}
