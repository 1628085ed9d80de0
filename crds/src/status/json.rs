//! The JSON form of [`StreamStatus`], in which each replica's entry includes its last recovery.
//!
//! The Rust type keeps the two apart, because callers construct [`ReplicaStatus`] with all of its fields.

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{LastRecovery, ReplicaStatus, StreamStatus};

/// Observed state of a replica.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct ReplicaEntry {
    #[serde(flatten)]
    replica: ReplicaStatus,
    /// The last completed recovery. It stays while the node is down or recovering again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    last_recovery: Option<LastRecovery>,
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
            .map(|replica| ReplicaEntry { last_recovery: status.last_recoveries.remove(&replica.node), replica })
            .collect();
        Json { status, replicas }.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for StreamStatus {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let Json { mut status, replicas } = Json::deserialize(deserializer)?;
        for ReplicaEntry { replica, last_recovery } in replicas {
            status.last_recoveries.extend(last_recovery.map(|record| (replica.node.clone(), record)));
            status.replicas.push(replica);
        }
        Ok(status)
    }
}
