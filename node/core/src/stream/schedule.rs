//! Schedules in the replicated state.
//!
//! The record that a schedule produces also advances or removes that schedule, so each occurrence is stored exactly
//! once. Due times only tell the leader when to act: no entry's effect depends on them, so replicas with different time
//! zone databases still agree.

mod cron;
mod pattern;
mod replay;

use std::collections::{BTreeMap, BTreeSet};

pub(super) use pattern::Pattern;
pub(super) use replay::{Replay, can_fire};

use super::headers::FeatureHeaders;
use super::remove::Removals;
use super::slice::{Source, Stop};
use super::state::StreamState;
use crate::codec::{DecodeError, Reader};
use crate::frame::{Record, RecordFlags};
use crate::ids::{StreamSeq, Timestamp};

/// The value of `Nats-Schedule-Next` that removes a schedule.
pub(super) const PURGE: &[u8] = b"purge";
/// Due time of a schedule that is stored and no longer fires.
const NEVER: Timestamp = Timestamp::new(u64::MAX);

/// When each live schedule is due.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Schedules {
    due: BTreeMap<StreamSeq, Timestamp>,
    queue: BTreeSet<(Timestamp, StreamSeq)>,
    /// Due times set by later messages. The image stores these; the others are rebuilt from blocks.
    moved: BTreeMap<StreamSeq, Timestamp>,
}

impl Schedules {
    pub(super) fn insert(&mut self, seq: StreamSeq, first_due: Timestamp) {
        let due = self.moved.get(&seq).copied().unwrap_or(first_due);
        self.due.insert(seq, due);
        self.queue.insert((due, seq));
    }

    /// Returns whether the message was a schedule.
    pub(super) fn remove(&mut self, seq: StreamSeq) -> bool {
        let Some(due) = self.due.remove(&seq) else { return false };
        self.moved.remove(&seq);
        self.queue.remove(&(due, seq))
    }

    fn move_to(&mut self, seq: StreamSeq, due: Timestamp) {
        if self.remove(seq) {
            self.moved.insert(seq, due);
            self.insert(seq, due);
        }
    }

    pub(super) fn contains(&self, seq: StreamSeq) -> bool {
        self.due.contains_key(&seq)
    }

    /// The schedules due at `now`, earliest first.
    pub(super) fn due_at(&self, now: Timestamp) -> impl Iterator<Item = (Timestamp, StreamSeq)> + '_ {
        self.queue.iter().copied().take_while(move |(due, _)| *due <= now)
    }

    /// The due times that an image stores.
    pub(super) fn moved(&self) -> Vec<(StreamSeq, Timestamp)> {
        self.moved.iter().map(|(seq, due)| (*seq, *due)).collect()
    }

    pub(super) fn read(read: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let mut schedules = Self::default();
        for _ in 0..read.count()? {
            schedules.moved.insert(StreamSeq::new(read.varint()?), Timestamp::new(read.varint()?));
        }
        Ok(schedules)
    }

    /// Drops the due times of schedules that were lost with a corrupt block.
    pub(super) fn finish_rebuild(&mut self) {
        self.moved.retain(|seq, _| self.due.contains_key(seq));
    }
}

/// When a record first fires, if it is a schedule.
pub(super) fn first_due(record: &Record<'_>) -> Option<Timestamp> {
    record.flags.has(RecordFlags::SCHEDULE).then(|| {
        let pattern = Pattern::of(&FeatureHeaders::scan(record.headers())).ok().flatten();
        pattern.and_then(|pattern| pattern.first(record.ts)).unwrap_or(NEVER)
    })
}

impl StreamState {
    /// Advances, stops or removes the earlier schedule that a message affects. Call this before the message is stored.
    pub(super) fn update_schedules(
        &mut self,
        record: &Record<'_>,
        source: &Source<'_>,
        removals: &mut Removals,
    ) -> Result<(), Stop> {
        // A schedule rolls up its subject, so it is the oldest message there.
        let oldest = |state: &Self, subject: &[u8]| state.subjects.get(subject)?.first();
        if !record.flags.has(RecordFlags::UPDATES_SCHEDULE) {
            if let Some(superseded) = oldest(self, record.subject()) {
                self.schedules.move_to(superseded, NEVER);
            }
            return Ok(());
        }
        let found = FeatureHeaders::scan(record.headers());
        let (Some(scheduler), Some(next)) = (found.scheduler, found.schedule_next) else { return Ok(()) };
        let Some(seq) = oldest(self, scheduler).filter(|seq| self.schedules.contains(*seq)) else { return Ok(()) };
        if next == PURGE {
            self.remove_one(seq, source, removals)?;
        } else {
            self.schedules.move_to(seq, pattern::parse_time(next).unwrap_or(NEVER));
        }
        Ok(())
    }
}
