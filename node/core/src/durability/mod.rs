//! A stream's durability settings: when messages are acknowledged, and how the settings change at run time.

mod change;
mod metadata;

pub use change::{DurabilityCommand, DurabilityOutcome, DurabilityState, ReplicaDurability};
pub use metadata::{ALLOW_ASYNC_FLUSH_KEY, MetadataError, SYNC_INTERVAL_KEY, SYNC_MODE_KEY};

use serde::{Deserialize, Serialize};

use crate::stream::StorageKind;

/// When a publish may be acknowledged. Ordered from strongest to weakest. An R1 stream (one replica) does not use the
/// WAL, so the same conditions apply to its store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum SyncMode {
    /// When a quorum has fsynced the entry in its WAL.
    #[default]
    Always,
    /// When a quorum has written the entry to the kernel. A timer fsyncs it later.
    Interval,
    /// When a quorum has the entry in memory.
    NoWait,
}

impl SyncMode {
    /// The name in manifests, metadata and status.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Always => "always",
            Self::Interval => "interval",
            Self::NoWait => "noWait",
        }
    }
}

impl std::fmt::Display for SyncMode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Whether the store may lag behind the log. Ordered from strongest to weakest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum FlushMode {
    /// An acknowledgement also waits for the leader's store.
    Sync,
    /// The flusher writes to the store in the background, after the entry is in the Raft log.
    Async,
}

/// Shortest sync interval accepted, in ms.
pub const SYNC_INTERVAL_MS_MIN: u32 = 10;
/// Longest sync interval accepted, in ms (5 minutes).
pub const SYNC_INTERVAL_MS_MAX: u32 = 300_000;

/// A stream's durability settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Durability {
    /// When a publish may be acknowledged.
    pub sync: SyncMode,
    /// Time between syncs in ms with [`SyncMode::Interval`]; zero otherwise.
    pub interval_ms: u32,
    /// Whether the store may lag behind the log.
    pub flush: FlushMode,
}

impl Default for Durability {
    fn default() -> Self {
        Self { sync: SyncMode::Always, interval_ms: 0, flush: FlushMode::Async }
    }
}

/// Why the configured flush mode has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoEffect {
    /// An R1 stream has no Raft log.
    SingleReplica,
    /// The acknowledgements of a `memory` stream never wait for its store, whether that is in files or in memory.
    MemoryStorage,
    /// `noWait` acknowledges before anything is written, so it cannot wait for the store.
    NoWaitImpliesAsync,
}

impl NoEffect {
    /// Sentence for status.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::SingleReplica => {
                "no effect: a stream with one replica has no Raft log, so acknowledgements follow syncMode straight from the store"
            }
            Self::MemoryStorage => "no effect: a memory stream never waits for its files",
            Self::NoWaitImpliesAsync => {
                "no effect: syncMode noWait acknowledges before anything is written, which implies asynchronous flush"
            }
        }
    }
}

impl std::fmt::Display for NoEffect {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The settings that take effect on a given stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Effective {
    /// The effective settings.
    pub durability: Durability,
    /// Why the configured flush mode has no effect, if it has none.
    pub flush_without_effect: Option<NoEffect>,
}

impl Durability {
    /// The effective settings for a stream with this storage, and with a Raft log (`is_replicated`) or without one.
    pub fn effective(self, is_replicated: bool, storage: StorageKind) -> Effective {
        // A replica that has switched back from `interval` half way still carries its interval.
        let own = Self { interval_ms: if self.sync == SyncMode::Interval { self.interval_ms } else { 0 }, ..self };
        let acts_as = |flush, why| Effective { durability: Self { flush, ..own }, flush_without_effect: Some(why) };
        if storage == StorageKind::Memory {
            // The value is nominal: `Need::with_log` never makes a `memory` stream wait for its store.
            return acts_as(FlushMode::Sync, NoEffect::MemoryStorage);
        }
        if !is_replicated {
            return acts_as(FlushMode::Sync, NoEffect::SingleReplica);
        }
        if self.sync == SyncMode::NoWait && self.flush == FlushMode::Sync {
            return acts_as(FlushMode::Async, NoEffect::NoWaitImpliesAsync);
        }
        Effective { durability: own, flush_without_effect: None }
    }

    /// The weaker of both, field by field. A replica guarantees this while it switches from one to the other.
    #[must_use]
    pub fn weakest(self, other: Self) -> Self {
        Self {
            sync: self.sync.max(other.sync),
            interval_ms: self.interval_ms.max(other.interval_ms),
            flush: self.flush.max(other.flush),
        }
    }

    /// Whether these settings promise at least what `other` does.
    pub fn at_least(self, other: Self) -> bool {
        self.weakest(other) == other.weakest(other)
    }

    /// Whether the settings are coherent: an interval exactly with [`SyncMode::Interval`], in range.
    pub fn validate(self) -> Result<(), MetadataError> {
        match self.sync {
            SyncMode::Interval if self.interval_ms == 0 => Err(MetadataError::IntervalMissing),
            SyncMode::Interval if !(SYNC_INTERVAL_MS_MIN..=SYNC_INTERVAL_MS_MAX).contains(&self.interval_ms) => {
                Err(MetadataError::IntervalRange(self.interval_ms))
            }
            SyncMode::Always | SyncMode::NoWait if self.interval_ms != 0 => {
                Err(MetadataError::IntervalUnused(self.sync))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flush_mode_without_effect_says_why() {
        let desired = Durability::default();
        assert_eq!(desired.effective(true, StorageKind::File).flush_without_effect, None);
        let single = desired.effective(false, StorageKind::File);
        assert_eq!(single.flush_without_effect, Some(NoEffect::SingleReplica));
        assert_eq!(single.durability.flush, FlushMode::Sync);
        let memory = desired.effective(true, StorageKind::Memory);
        assert_eq!(memory.flush_without_effect, Some(NoEffect::MemoryStorage));
        let no_wait = Durability { sync: SyncMode::NoWait, interval_ms: 0, flush: FlushMode::Sync };
        let no_wait = no_wait.effective(true, StorageKind::File);
        assert_eq!(no_wait.flush_without_effect, Some(NoEffect::NoWaitImpliesAsync));
        assert_eq!(no_wait.durability.flush, FlushMode::Async);
    }

    #[test]
    fn an_interval_has_no_effect_in_another_mode() {
        let no_wait = Durability { sync: SyncMode::NoWait, ..Durability::default() };
        let interval = Durability { sync: SyncMode::Interval, interval_ms: 1000, ..no_wait };
        let acting = |mode: Durability| mode.effective(true, StorageKind::File).durability;
        assert_eq!([no_wait.weakest(interval), interval].map(acting), [no_wait, interval]);
    }

    #[test]
    fn weakest_goes_field_by_field() {
        let a = Durability { sync: SyncMode::Always, interval_ms: 0, flush: FlushMode::Async };
        let b = Durability { sync: SyncMode::Interval, interval_ms: 50, flush: FlushMode::Sync };
        let both = a.weakest(b);
        assert_eq!(both, Durability { sync: SyncMode::Interval, interval_ms: 50, flush: FlushMode::Async });
        assert!(a.at_least(both) && b.at_least(both) && both.at_least(both));
        assert!(!both.at_least(a) && !a.at_least(b) && !b.at_least(a));
    }
}
