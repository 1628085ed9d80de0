//! The argument and result types of the WAL's API.

use std::time::Duration;

use bytes::Bytes;
use headwater_core::ids::{GroupId, LogIndex, LogPosition, Term};

use super::failure::{Damage, WalFailure};
use super::segment::SegmentSeq;
use super::state::Done;

/// One log entry. The payload is opaque.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WalEntry {
    /// Its index; entries of a group are contiguous.
    pub index: LogIndex,
    /// Its term.
    pub term: Term,
    /// The caller's kind of entry.
    pub kind: u8,
    /// The payload; up to 1 GiB.
    pub payload: Bytes,
}

/// How durable an append must be before its callback runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Need {
    /// At once while the queue is below its bound, and otherwise like `Written`. A later failure is reported through
    /// the `on_failure` callback.
    Memory,
    /// When the kernel has it: it survives a process crash. Like `Synced` while an unsynced entry of the group is older
    /// than the group's sync interval.
    Written,
    /// When the device has it: it survives a power loss.
    Synced,
}

/// Entries of one group.
pub struct AppendBatch {
    /// The group.
    pub group: GroupId,
    /// Contiguous entries that follow the group's last one.
    pub entries: Vec<WalEntry>,
    /// What `done` waits for.
    pub need: Need,
    /// Called once.
    pub done: Done,
}

/// The last index of a group at each level of durability.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct WalWatermarks {
    /// Last index in memory.
    pub accepted: Option<LogIndex>,
    /// Last index the kernel has.
    pub written: Option<LogIndex>,
    /// Last index the device has.
    pub synced: Option<LogIndex>,
}

/// A group's current state in the WAL.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GroupState {
    /// The last saved vote.
    pub vote: Option<Bytes>,
    /// The last recorded commit position.
    pub committed: Option<LogPosition>,
    /// Entries up to here are purged.
    pub purged: Option<LogPosition>,
    /// First live entry. An entry is live until it is truncated or purged.
    pub first: Option<LogIndex>,
    /// Last live entry, or `purged` if there is none.
    pub last: Option<LogPosition>,
}

/// A group that keeps old segments from being recycled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PinnedGroup {
    /// The group.
    pub group: GroupId,
    /// Its live bytes in segments beyond the target.
    pub bytes: u64,
    /// The oldest segment it needs.
    pub segment: SegmentSeq,
    /// Purging up to this index, after a checkpoint, releases the segments.
    pub release_index: Option<LogIndex>,
}

/// Numbers for metrics.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WalStats {
    /// Segment files that hold records.
    pub segment_count: usize,
    /// Their bytes.
    pub segment_bytes: u64,
    /// Bytes waiting for the writer.
    pub queued_bytes: usize,
    /// Records written but not yet synced.
    pub unsynced_records: u64,
    /// Vectored writes so far.
    pub write_count: u64,
    /// Bytes written so far.
    pub written_bytes: u64,
    /// Syncs so far.
    pub sync_count: u64,
    /// The total duration of those syncs.
    pub syncing: Duration,
    /// Records copied out of old segments so far, so that those can be retired.
    pub rewritten_record_count: u64,
    /// The failure that stopped the WAL.
    pub failure: Option<WalFailure>,
    /// A record that could not be read for such a copy. No entry is copied until its segment has been retired, which
    /// happens once the groups have purged their entries in it.
    pub damage: Option<Damage>,
}
