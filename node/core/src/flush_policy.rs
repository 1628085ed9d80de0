//! Decides when the flusher writes a store's applied entries to its files, and when it checkpoints.
//!
//! A checkpoint advances the persisted index, which lets the Raft log be purged and shortens replay, but it costs
//! fsyncs. So it is triggered by bytes applied or removed, disk space to free, WAL pressure or a barrier (a caller that
//! waits for an index to be persisted). Age alone triggers one only after five minutes, or ten seconds in flush mode
//! `Sync`: a thousand slow streams must not cause a thousand fsyncs a second.
//!
//! The indexes are those of [`crate::watermark`]. The caller, `node/replica/src/machine/flush.rs`, adds jobs of its
//! own, such as the periodic fsync of an R1 stream in sync mode `interval`.

use crate::ids::LogIndex;

/// A store writes to its files once it has this many unwritten bytes.
pub const WRITE_BYTES: u64 = 256 << 10;
/// A store checkpoints once this many bytes were applied since the last checkpoint, or later if its state image (the
/// serialized state in a checkpoint) is large.
pub const CHECKPOINT_BYTES: u64 = 8 << 20;
/// A store checkpoints once about this many bytes were removed since the last one: only a checkpoint frees their disk
/// space.
pub const REMOVED_BYTES: u64 = 64 << 20;
/// A store with unpersisted entries checkpoints after this long, so that an idle stream does not pin WAL segments
/// indefinitely or replay them at every start. Five minutes.
pub const CHECKPOINT_AGE_NS: u64 = 300_000_000_000;
/// The same for flush mode `Sync`, in which the store must stay close to the Raft log. Ten seconds.
pub const CHECKPOINT_AGE_SYNC_NS: u64 = 10_000_000_000;

/// A store with a large state image checkpoints only after this many times the image's size, so that writing images
/// stays a small share of the work. Overwritten keys make an image grow by about two bytes a key.
const BYTES_PER_IMAGE_BYTE: u64 = 64;
/// The upper limit of that spacing, which bounds the replay after a crash.
const CHECKPOINT_BYTES_MAX: u64 = 64 << 20;

/// How often to call [`IdleWatch::poll`]. Two seconds.
pub const IDLE_POLL_NS: u64 = 2_000_000_000;
/// A store is idle if fewer bytes than this were applied between two polls.
const IDLE_BYTES: u64 = 32 << 10;
/// An unchanged store is surveyed again after this many polls, in case a full disk prevented compaction.
const RESURVEY_POLLS: u32 = 30;

/// Decides when to *survey* a store, that is, search all its blocks for disk space to free. This is for a store with
/// too little traffic to cause checkpoints.
#[derive(Clone, Copy, Debug, Default)]
pub struct IdleWatch {
    applied_bytes: u64,
    polls_until_survey: u32,
}

impl IdleWatch {
    /// An entry of this size was applied.
    pub fn applied(&mut self, bytes: u64) {
        self.applied_bytes += bytes;
        self.polls_until_survey = 0;
    }

    /// Whether to survey the store now.
    pub fn poll(&mut self) -> bool {
        self.polls_until_survey = self.polls_until_survey.saturating_sub(1);
        let is_due = std::mem::take(&mut self.applied_bytes) < IDLE_BYTES && self.polls_until_survey == 0;
        if is_due {
            self.polls_until_survey = RESURVEY_POLLS;
        }
        is_due
    }
}

/// What the flusher knows about one store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FlushFacts {
    /// Bytes applied and not written.
    pub unwritten_bytes: u64,
    /// Bytes applied since the last checkpoint (written or not).
    pub since_checkpoint_bytes: u64,
    /// The approximate bytes of the messages removed since the last checkpoint.
    pub removed_bytes: u64,
    /// Bytes of the last checkpoint's state image; 0 if checkpoints must not be spaced out for it.
    pub image_bytes: u64,
    /// The stream's limit on the bytes that a restart replays. A checkpoint starts at half of it, which leaves the
    /// other half for what is applied while the checkpoint runs.
    pub max_replay_bytes: Option<u64>,
    /// Applied index.
    pub applied: LogIndex,
    /// Stored index.
    pub stored: LogIndex,
    /// Persisted index.
    pub persisted: LogIndex,
    /// A caller, such as recovery, a durability change or a shutdown, waits until `persisted` reaches this index.
    pub barrier: Option<LogIndex>,
    /// An acknowledgement waits until `stored` reaches this index; see [`crate::replica::ack_gate::Need`].
    pub wait_stored: Option<LogIndex>,
    /// An acknowledgement waits until the store is fsynced up to this index. Pass `None` once it is, because an fsync
    /// without a checkpoint does not advance `persisted`.
    pub wait_stored_synced: Option<LogIndex>,
    /// The flush mode is `Sync`, so applied entries are written at once, also on a follower.
    pub flush_sync: bool,
    /// The WAL needs to recycle segments that this group pins.
    pub log_pressure: bool,
    /// Time since the oldest unpersisted entry was applied.
    pub oldest_unpersisted_ns: u64,
    /// Another checkpoint would compact blocks or erase deleted messages from them, even if nothing new was applied.
    pub sparse: bool,
    /// No job can start now. A node always passes false, because it asks only when one can.
    pub busy: bool,
}

/// What the flusher should do with a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FlushWant {
    /// Nothing now.
    Nothing,
    /// Write the applied entries to the files, which advances `stored`.
    Write,
    /// Write them and sync the files, without a checkpoint.
    Sync,
    /// Write, sync, then a checkpoint, which advances `persisted`.
    Checkpoint,
}

/// Chooses a store's next flush job. The caller limits how many run at once: a write may overlap a checkpoint.
pub fn decide(facts: &FlushFacts) -> FlushWant {
    if facts.busy {
        return FlushWant::Nothing;
    }
    if facts.sparse {
        return FlushWant::Checkpoint;
    }
    if facts.applied == facts.persisted {
        return FlushWant::Nothing;
    }
    let waits_for = |wanted: Option<LogIndex>, reached: LogIndex| {
        wanted.is_some_and(|wanted| wanted > reached && wanted <= facts.applied)
    };
    let age = if facts.flush_sync { CHECKPOINT_AGE_SYNC_NS } else { CHECKPOINT_AGE_NS };
    let spacing = facts.image_bytes.saturating_mul(BYTES_PER_IMAGE_BYTE).clamp(CHECKPOINT_BYTES, CHECKPOINT_BYTES_MAX);
    let spacing = facts.max_replay_bytes.map_or(spacing, |limit| spacing.min(limit / 2).max(1));
    let checkpoint = facts.log_pressure
        || facts.since_checkpoint_bytes >= spacing
        || facts.removed_bytes >= REMOVED_BYTES
        || facts.oldest_unpersisted_ns >= age
        || facts.barrier.is_some_and(|barrier| barrier > facts.persisted);
    if checkpoint {
        return FlushWant::Checkpoint;
    }
    if waits_for(facts.wait_stored_synced, facts.persisted) {
        return FlushWant::Sync;
    }
    let at_once = facts.flush_sync && facts.unwritten_bytes > 0;
    if at_once || facts.unwritten_bytes >= WRITE_BYTES || waits_for(facts.wait_stored, facts.stored) {
        return FlushWant::Write;
    }
    FlushWant::Nothing
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_is_surveyed_when_it_becomes_idle_and_rarely_afterwards() {
        let mut watch = IdleWatch::default();
        assert!(watch.poll(), "after a start");
        watch.applied(IDLE_BYTES);
        assert_eq!([watch.poll(), watch.poll(), watch.poll()], [false, true, false]);
        watch.applied(100);
        assert!(watch.poll(), "a small entry can remove much");
        assert_eq!((0..2 * RESURVEY_POLLS).filter(|_| watch.poll()).count(), 2);
    }

    #[test]
    fn a_replay_limit_brings_checkpoints_forward_and_never_delays_them() {
        let is_due = |since_checkpoint_bytes, image_bytes, limit| {
            let facts = FlushFacts {
                applied: LogIndex::new(9),
                since_checkpoint_bytes,
                image_bytes,
                max_replay_bytes: Some(limit),
                ..FlushFacts::default()
            };
            decide(&facts) == FlushWant::Checkpoint
        };
        assert!(is_due(1 << 20, 0, 2 << 20) && !is_due((1 << 20) - 1, 0, 2 << 20));
        assert!(is_due(16 << 20, 1 << 30, 32 << 20), "whatever the image costs");
        assert!(is_due(CHECKPOINT_BYTES, 0, 1 << 40));
    }

    #[test]
    fn decision_table() {
        let at = LogIndex::new;
        let idle = FlushFacts { applied: at(9), stored: at(5), persisted: at(3), ..FlushFacts::default() };
        let cases = [
            ("a little is left alone", idle, FlushWant::Nothing),
            (
                "everything is persisted",
                FlushFacts { persisted: at(9), log_pressure: true, ..idle },
                FlushWant::Nothing,
            ),
            ("disk space can be freed", FlushFacts { persisted: at(9), sparse: true, ..idle }, FlushWant::Checkpoint),
            ("an extent is full", FlushFacts { unwritten_bytes: WRITE_BYTES, ..idle }, FlushWant::Write),
            ("an acknowledgement waits", FlushFacts { wait_stored: Some(at(6)), ..idle }, FlushWant::Write),
            ("its bytes are there", FlushFacts { wait_stored: Some(at(5)), ..idle }, FlushWant::Nothing),
            ("it waits for more than is applied", FlushFacts { wait_stored: Some(at(10)), ..idle }, FlushWant::Nothing),
            (
                "an acknowledgement waits for a sync",
                FlushFacts { wait_stored_synced: Some(at(4)), ..idle },
                FlushWant::Sync,
            ),
            (
                "much since the checkpoint",
                FlushFacts { since_checkpoint_bytes: CHECKPOINT_BYTES, ..idle },
                FlushWant::Checkpoint,
            ),
            (
                "a large image spaces checkpoints out",
                FlushFacts { since_checkpoint_bytes: CHECKPOINT_BYTES, image_bytes: 1 << 20, ..idle },
                FlushWant::Nothing,
            ),
            (
                "but replay stays bounded",
                FlushFacts { since_checkpoint_bytes: CHECKPOINT_BYTES_MAX, image_bytes: 1 << 30, ..idle },
                FlushWant::Checkpoint,
            ),
            ("much was removed", FlushFacts { removed_bytes: REMOVED_BYTES, ..idle }, FlushWant::Checkpoint),
            ("the WAL needs space", FlushFacts { log_pressure: true, ..idle }, FlushWant::Checkpoint),
            ("a barrier is ahead", FlushFacts { barrier: Some(at(4)), ..idle }, FlushWant::Checkpoint),
            ("a barrier is behind", FlushFacts { barrier: Some(at(3)), ..idle }, FlushWant::Nothing),
            ("old enough", FlushFacts { oldest_unpersisted_ns: CHECKPOINT_AGE_NS, ..idle }, FlushWant::Checkpoint),
            (
                "a synchronous store writes at once",
                FlushFacts { flush_sync: true, unwritten_bytes: 1, ..idle },
                FlushWant::Write,
            ),
            (
                "and checkpoints soon",
                FlushFacts { flush_sync: true, oldest_unpersisted_ns: CHECKPOINT_AGE_SYNC_NS, ..idle },
                FlushWant::Checkpoint,
            ),
            ("one job at a time", FlushFacts { log_pressure: true, busy: true, ..idle }, FlushWant::Nothing),
        ];
        for (name, facts, want) in cases {
            assert_eq!(decide(&facts), want, "{name}");
        }
    }
}
