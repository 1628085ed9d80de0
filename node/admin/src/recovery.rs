//! A replica's role, recovery phase and last recovery, as both the admin API and `Stream.status` report them.

use std::fmt;

use headwater_protocol::count::counted;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Role of a replica in its group.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaRole {
    Leader,
    Follower,
    Candidate,
    Learner,
    Unknown,
}

/// The phase of a replica's recovery since its node started.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ReplicaPhase {
    Unknown,
    LoadingSnapshot,
    ReplayingLog,
    CatchingUp,
    Persisting,
    Recovered,
    /// An R1 stream is serving, but some of its messages are unreadable.
    Damaged,
    Repairing,
    Quarantined,
    Failed,
}

impl ReplicaPhase {
    /// Whether the replica has finished starting and serves, possibly with messages missing.
    pub fn serves(self) -> bool {
        matches!(self, Self::Recovered | Self::Damaged)
    }

    /// The spelling in the APIs, metrics and tables.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Unknown => "Unknown",
            Self::LoadingSnapshot => "LoadingSnapshot",
            Self::ReplayingLog => "ReplayingLog",
            Self::CatchingUp => "CatchingUp",
            Self::Persisting => "Persisting",
            Self::Recovered => "Recovered",
            Self::Damaged => "Damaged",
            Self::Repairing => "Repairing",
            Self::Quarantined => "Quarantined",
            Self::Failed => "Failed",
        }
    }
}

/// A completed recovery of one replica.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct LastRecovery {
    /// What the replica recovered from.
    pub cause: RecoveryCause,
    /// Raft index of the snapshot that it started from: its own, or a peer's if it had no data. 0 if there was none.
    #[schemars(range(min = 0))]
    pub snapshot_index: i64,
    /// Whether that snapshot was ahead of the data on disk, so that reaching it took a replay.
    pub snapshot_async: bool,
    /// Last Raft index that was fsynced in the store when it was opened.
    #[schemars(range(min = 0))]
    pub persisted_index: i64,
    /// Entries replayed from the local disk.
    #[schemars(range(min = 0))]
    pub entries_replayed: i64,
    /// Whether the state at the snapshot's index was compared with the snapshot's digest and matched.
    pub digest_verified: bool,
    /// Bytes of snapshot files and Raft entries received from peers during the recovery.
    #[schemars(range(min = 0))]
    pub bytes_fetched: i64,
    /// When the node started, or when it found that the replica needed repair.
    #[schemars(extend("format" = "date-time"))]
    pub started_at: String,
    /// Milliseconds from then until the replica was `Recovered`.
    #[schemars(range(min = 0))]
    pub duration_ms: i64,
}

/// See [`LastRecovery::cause`].
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecoveryCause {
    CleanStop,
    Crash,
    PowerLoss,
    Repair,
}

impl RecoveryCause {
    /// The spelling in the APIs and in metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::CleanStop => "CleanStop",
            Self::Crash => "Crash",
            Self::PowerLoss => "PowerLoss",
            Self::Repair => "Repair",
        }
    }
}

impl fmt::Display for LastRecovery {
    /// The text of events and command-line tools; it follows the replica's name.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { persisted_index, entries_replayed, bytes_fetched, started_at, duration_ms, .. } = self;
        let outcome = match self.cause {
            RecoveryCause::CleanStop => "recovered from a clean stop",
            RecoveryCause::Crash => "recovered from a crash",
            RecoveryCause::PowerLoss => "recovered from a power loss",
            RecoveryCause::Repair => "was repaired",
        };
        write!(f, "{outcome} in {duration_ms} ms, starting {started_at}: ")?;
        write!(f, "persisted index {persisted_index}, {} replayed, ", counted(entries_replayed, "entry"))?;
        let kind = if self.snapshot_async { "async snapshot" } else { "snapshot" };
        let digest = if self.digest_verified { "verified" } else { "not checked" };
        match self.snapshot_index {
            0 => f.write_str("no snapshot")?,
            index => write!(f, "{kind} {index} (digest {digest})")?,
        }
        write!(f, ", {bytes_fetched} bytes fetched from peers")
    }
}
