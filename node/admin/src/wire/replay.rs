//! What a crash would cost a replica, how far its recovery has come, and its earlier recoveries.

use std::collections::BTreeMap;
use std::fmt;

use headwater_protocol::rfc3339::ApiTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{GroupReport, RecoveryRecord};
use crate::{GoDuration, LastRecovery};

/// More keys of an entry in `groups` of `GET /v1/recovery`. Earlier releases send none of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ReplayDetails {
    /// Absent for the catalog, and for a replica that is not running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replay: Option<Replay>,
    /// Present while the replica replays, catches up or receives a snapshot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<RecoveryProgress>,
    /// When the recovery before `last_recovery` started. A reader that knows that one has missed none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous_recovery_at: Option<ApiTime>,
    /// When a stream that lives in memory was created or last started empty. The catalog does not learn that of a
    /// single replica.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created: Option<ApiTime>,
}

/// The [`ReplayDetails`] of one node's replicas, by group id.
pub type NodeReplays = BTreeMap<u64, ReplayDetails>;

/// Whether a replica lives in memory. One that is not running does not say.
pub fn lives_in_memory(replays: &NodeReplays, group: &GroupReport) -> bool {
    replays.get(&group.group).and_then(|details| details.replay).is_some_and(|replay| replay.in_memory)
}

/// What a crash would replay now.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replay {
    /// Bytes of the entries applied since the last completed checkpoint.
    pub bytes: u64,
    /// The limit that this replica applies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_bytes: Option<u64>,
    /// The rate of its last replay that was large enough to measure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes_per_second: Option<u64>,
    /// The time for `bytes` at that rate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub estimated_ms: Option<u64>,
    /// The replica lives in memory, so any stop takes its whole copy, and it replays nothing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_memory: bool,
}

impl Replay {
    /// Of a replica that lives in memory.
    pub const IN_MEMORY: Self =
        Self { bytes: 0, max_bytes: None, bytes_per_second: None, estimated_ms: None, in_memory: true };

    /// Computes the estimate, rounded up.
    pub fn new(bytes: u64, max_bytes: Option<u64>, bytes_per_second: Option<u64>) -> Self {
        let bytes_per_second = bytes_per_second.filter(|rate| *rate > 0);
        let estimated_ms = bytes_per_second.map(|rate| bytes.saturating_mul(1_000).div_ceil(rate));
        Self { bytes, max_bytes, bytes_per_second, estimated_ms, in_memory: false }
    }
}

/// The work of a recovery that is in progress.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecoveryStage {
    Replay,
    CatchUp,
    SnapshotTransfer,
}

impl RecoveryStage {
    /// The spelling in the APIs and in metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Replay => "Replay",
            Self::CatchUp => "CatchUp",
            Self::SnapshotTransfer => "SnapshotTransfer",
        }
    }
}

/// How far one stage has come: in bytes for a snapshot transfer, and otherwise in Raft entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryProgress {
    pub stage: RecoveryStage,
    pub done: u64,
    pub total: u64,
    /// The time that the rest of the stage takes at its rate so far. Absent until there is a rate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remaining_ms: Option<u64>,
}

/// A completed recovery in a replica's history.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct PastRecovery {
    #[serde(flatten)]
    pub record: RecoveryRecord,
    /// Bytes of the entries that were replayed. Absent for the catalog.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes_replayed: Option<u64>,
}

/// What a node remembers of one replica's recoveries. It is also the stored form (`docs/formats/recoveries.md`).
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct History {
    /// Oldest first.
    pub recoveries: Vec<PastRecovery>,
    /// The rate of the last replay that was large enough to measure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replay_bytes_per_second: Option<u64>,
}

/// `GET /v1/recovery/history`: the last recoveries of one node's replicas.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct HistoryReport {
    pub node: String,
    /// Only those that have had a recovery.
    pub replicas: Vec<ReplicaHistory>,
}

/// One replica in a [`HistoryReport`]. The names are empty for the catalog.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ReplicaHistory {
    pub account: String,
    pub stream: String,
    #[serde(flatten)]
    pub history: History,
}

fn size(bytes: u64) -> String {
    let units = [(30, "GiB"), (20, "MiB"), (10, "KiB")];
    match units.into_iter().find(|(shift, _)| bytes >= 1_u64 << *shift) {
        Some((shift, unit)) => format!("{:.1} {unit}", bytes as f64 / (1_u64 << shift) as f64),
        None => format!("{bytes} B"),
    }
}

/// Rounds to whole seconds, unless the estimate is less than one.
fn about(ms: u64) -> GoDuration {
    GoDuration::from_millis(if ms < 1_000 { ms } else { ms.saturating_add(500) / 1_000 * 1_000 })
}

impl fmt::Display for Replay {
    /// The text of command-line tools; it follows the replica's name.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.in_memory {
            return f.write_str("lives in memory, so any stop takes this copy, whatever the sync mode");
        }
        write!(f, "would replay {} after a crash", size(self.bytes))?;
        if let Some(max) = self.max_bytes {
            write!(f, " ({} {})", if self.bytes > max { "above its limit of" } else { "limit" }, size(max))?;
        }
        match self.estimated_ms.zip(self.bytes_per_second) {
            Some((ms, rate)) => write!(f, ", in about {} at {}/s", about(ms), size(rate)),
            None => f.write_str(", rate not measured yet"),
        }
    }
}

impl fmt::Display for RecoveryProgress {
    /// The text of command-line tools; it follows the replica's name.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { stage, done, total, remaining_ms } = *self;
        match stage {
            RecoveryStage::Replay => write!(f, "is replaying its WAL: {done} of {total} entries")?,
            RecoveryStage::CatchUp => write!(f, "is catching up: {done} of {total} entries")?,
            RecoveryStage::SnapshotTransfer => write!(f, "is receiving a snapshot: {} of {}", size(done), size(total))?,
        }
        remaining_ms.map_or(Ok(()), |ms| write!(f, ", about {} left", about(ms)))
    }
}

impl fmt::Display for PastRecovery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", LastRecovery::from(self.record))?;
        self.bytes_replayed.map_or(Ok(()), |bytes| write!(f, ", {bytes} bytes replayed"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_is_no_estimate_without_a_rate() {
        let unmeasured = Replay::new(512, None, None);
        assert_eq!(serde_json::to_string(&unmeasured).unwrap(), r#"{"bytes":512}"#);
        assert_eq!(unmeasured.to_string(), "would replay 512 B after a crash, rate not measured yet");
        assert_eq!(Replay::new(512, None, Some(0)), unmeasured);
        assert_eq!(Replay::new(1, None, Some(1 << 30)).estimated_ms, Some(1));
    }

    #[test]
    fn texts_show_the_limit_and_the_time() {
        assert_eq!(
            Replay::new(3 << 20, Some(2 << 20), Some(100 << 20)).to_string(),
            "would replay 3.0 MiB after a crash (above its limit of 2.0 MiB), in about 30ms at 100.0 MiB/s"
        );
        let stage = RecoveryStage::SnapshotTransfer;
        let progress = RecoveryProgress { stage, done: 1 << 29, total: 1 << 31, remaining_ms: Some(12_345) };
        assert_eq!(progress.to_string(), "is receiving a snapshot: 512.0 MiB of 2.0 GiB, about 12s left");
        assert_eq!([999, 2_950, 8_032].map(|ms| about(ms).to_string()), ["999ms", "3s", "8s"]);
    }

    #[test]
    fn the_stored_form_of_a_history_is_stable() {
        let json = concat!(
            r#"{"recoveries":[{"cause":"Crash","snapshot_index":3830,"snapshot_async":true,"persisted_index":2517,"#,
            r#""entries_replayed":2933,"digest_verified":true,"bytes_fetched":0,"#,
            r#""started_at":"2026-01-01T00:00:00.125Z","duration_ms":2749,"bytes_replayed":3145728}],"#,
            r#""replay_bytes_per_second":209715200}"#
        );
        assert_eq!(serde_json::to_string(&serde_json::from_str::<History>(json).unwrap()).unwrap(), json);
    }
}
