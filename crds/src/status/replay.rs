//! What a crash would cost a replica, and how far its recovery has come.

use std::fmt;

use headwater_admin::wire::replay::{RecoveryProgress, RecoveryStage, Replay};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What a crash would replay. Up to ten minutes old; the nodes' metrics are current.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ReplayStatus {
    /// Bytes applied since the last completed checkpoint.
    #[schemars(range(min = 0))]
    pub bytes: i64,
    /// The `maxReplayBytes` that this replica applies. Absent if it applies none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub max_bytes: Option<i64>,
    /// Rate of the replica's last replay of at least 1 MiB. Absent before the first one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub bytes_per_second: Option<i64>,
    /// Milliseconds that replaying `bytes` would take at that rate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub estimated_ms: Option<i64>,
}

/// How far the current stage of a recovery has come.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ProgressStatus {
    /// `Replay` and `CatchUp` count Raft entries, and `SnapshotTransfer` counts bytes.
    pub stage: RecoveryStage,
    /// Entries or bytes so far.
    #[schemars(range(min = 0))]
    pub done: i64,
    /// Entries or bytes of the whole stage.
    #[schemars(range(min = 0))]
    pub total: i64,
    /// Milliseconds that the rest of the stage takes at its rate so far. Absent until there is a rate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub remaining_ms: Option<i64>,
}

fn signed(n: u64) -> i64 {
    i64::try_from(n).unwrap_or(i64::MAX)
}

impl From<Replay> for ReplayStatus {
    fn from(Replay { bytes, max_bytes, bytes_per_second, estimated_ms, .. }: Replay) -> Self {
        Self {
            bytes: signed(bytes),
            max_bytes: max_bytes.map(signed),
            bytes_per_second: bytes_per_second.map(signed),
            estimated_ms: estimated_ms.map(signed),
        }
    }
}

impl From<RecoveryProgress> for ProgressStatus {
    fn from(RecoveryProgress { stage, done, total, remaining_ms }: RecoveryProgress) -> Self {
        Self { stage, done: signed(done), total: signed(total), remaining_ms: remaining_ms.map(signed) }
    }
}

impl fmt::Display for ReplayStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (max_bytes, rate) = (self.max_bytes.map(i64::unsigned_abs), self.bytes_per_second.map(i64::unsigned_abs));
        write!(f, "{}", Replay::new(self.bytes.unsigned_abs(), max_bytes, rate))
    }
}

impl fmt::Display for ProgressStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (done, total) = (self.done.unsigned_abs(), self.total.unsigned_abs());
        let remaining_ms = self.remaining_ms.map(i64::unsigned_abs);
        write!(f, "{}", RecoveryProgress { stage: self.stage, done, total, remaining_ms })
    }
}
