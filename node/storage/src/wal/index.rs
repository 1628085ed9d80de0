//! The WAL's in-memory index of one group: live entries, vote, purge marker and commit index.
//!
//! A record is *live* while its group needs it: an entry until it is truncated or purged, a vote or purge marker until
//! a newer one replaces it. The *purge marker* is the record that says up to which entry the Raft log is purged.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use headwater_core::ids::{LogIndex, LogPosition, Term};

use super::interval::Deadlines;
use super::link::Location;
use super::segment::SegmentSeq;
use super::withheld::Withheld;

/// A log sequence number: a record's position among all that this process has enqueued. Records found at open have
/// zero, so they count as written and synced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct Lsn(pub(crate) u64);

/// A record's location on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Place {
    pub(crate) segment: SegmentSeq,
    pub(crate) offset: u64,
}

/// A live entry.
#[derive(Debug, Clone)]
pub(crate) struct Slot {
    pub(crate) term: Term,
    pub(crate) kind: u8,
    /// Payload length in bytes.
    pub(crate) len: u32,
    /// Compared with the WAL's watermarks, this says whether the entry is written or synced.
    pub(crate) lsn: Lsn,
    /// `None` until written.
    pub(crate) place: Option<Place>,
    /// Where the payload is, if the record at `place` is only a reference.
    pub(crate) sideloaded: Option<Location>,
    /// Held until the entry is written, and after that while it is cached.
    pub(crate) payload: Option<Bytes>,
}

/// Tracks a vote or a purge marker, of which only the newest record is live.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct StateRecord {
    /// The newest one enqueued.
    pub(crate) lsn: Lsn,
    /// Segment of the newest one written.
    pub(crate) segment: Option<SegmentSeq>,
}

/// One group's Raft log and vote.
#[derive(Debug, Default)]
pub(crate) struct GroupLog {
    /// Index of `slots[0]`; meaningless while empty.
    first: LogIndex,
    slots: VecDeque<Slot>,
    /// The entries that this process's stubs among `slots` stand for.
    pub(super) withheld: Withheld,
    pub(crate) purged: Option<LogPosition>,
    pub(crate) purge_record: StateRecord,
    pub(crate) vote: Option<Bytes>,
    pub(crate) vote_record: StateRecord,
    pub(crate) committed: Option<LogPosition>,
    /// The segment of the newest `Committed` record. That record does not pin the segment: it is written again when the
    /// segment is retired.
    pub(crate) committed_segment: Option<SegmentSeq>,
    /// `committed` is to be included in the next write.
    pub(crate) committed_dirty: bool,
    /// The longest time that the group's written records may stay unsynced.
    pub(crate) interval: Option<Duration>,
    pub(super) deadlines: Deadlines,
    pub(super) sync_waits: crate::sync_waits::SyncWaits,
    /// The group's last enqueued record, which may be written by now.
    pub(crate) newest: Lsn,
}

impl GroupLog {
    /// First live entry.
    pub(crate) fn first(&self) -> Option<LogIndex> {
        (!self.slots.is_empty()).then_some(self.first)
    }

    /// Last live entry.
    pub(crate) fn last(&self) -> Option<LogPosition> {
        let slot = self.slots.back()?;
        Some(LogPosition { index: self.nth(self.slots.len() - 1), term: slot.term })
    }

    /// Index the next entry must have; `None` if any will do.
    pub(crate) fn expected_next(&self) -> Option<LogIndex> {
        let last = self.last().or(self.purged)?;
        Some(last.index.next())
    }

    fn nth(&self, nth: usize) -> LogIndex {
        LogIndex::new(self.first.get() + nth as u64)
    }

    fn offset_of(&self, index: LogIndex) -> Option<usize> {
        let nth = usize::try_from(index.get().checked_sub(self.first.get())?).ok()?;
        (nth < self.slots.len()).then_some(nth)
    }

    pub(crate) fn slot(&self, index: LogIndex) -> Option<&Slot> {
        self.slots.get(self.offset_of(index)?)
    }

    pub(crate) fn slot_mut(&mut self, index: LogIndex) -> Option<&mut Slot> {
        let nth = self.offset_of(index)?;
        self.slots.get_mut(nth)
    }

    /// Appends; the caller has checked the index.
    pub(crate) fn push(&mut self, index: LogIndex, slot: Slot) {
        if self.slots.is_empty() {
            self.first = index;
        }
        assert_eq!(self.nth(self.slots.len()), index, "entries of a group are contiguous");
        debug_assert!(self.slots.back().is_none_or(|last| last.lsn <= slot.lsn), "entries are in queue order");
        self.slots.push_back(slot);
    }

    /// Removes everything after `index` (`None`: everything).
    pub(crate) fn truncate_after(&mut self, index: Option<LogIndex>) -> Vec<Slot> {
        self.withheld.truncate_after(index);
        let keep = match index {
            None => 0,
            Some(index) if self.slots.is_empty() || index < self.first => 0,
            Some(index) => usize::try_from(index.get() - self.first.get() + 1).unwrap_or(usize::MAX),
        };
        if keep >= self.slots.len() {
            return Vec::new();
        }
        self.slots.drain(keep..).collect()
    }

    /// Removes everything up to and including `upto`.
    pub(crate) fn purge(&mut self, upto: LogIndex) -> Vec<Slot> {
        self.withheld.purge(upto);
        if self.slots.is_empty() || upto < self.first {
            return Vec::new();
        }
        let count = usize::try_from(upto.get() - self.first.get() + 1).unwrap_or(usize::MAX).min(self.slots.len());
        let gone = self.slots.drain(..count).collect();
        self.slots.shrink_to(2 * self.slots.len());
        self.first = LogIndex::new(self.first.get() + count as u64);
        gone
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = (LogIndex, &Slot)> {
        self.slots.iter().enumerate().map(|(nth, slot)| (self.nth(nth), slot))
    }

    /// Entries from `from` on.
    pub(crate) fn entries_from(&self, from: LogIndex) -> impl Iterator<Item = (LogIndex, &Slot)> {
        let skip = usize::try_from(from.get().saturating_sub(self.first.get())).unwrap_or(usize::MAX);
        self.slots.range(skip.min(self.slots.len())..).enumerate().map(move |(nth, slot)| (self.nth(skip + nth), slot))
    }

    /// The number of entries whose record is at or before the watermark `reached`.
    pub(crate) fn count_reached(&self, reached: Lsn) -> usize {
        self.slots.partition_point(|slot| slot.lsn <= reached)
    }

    /// The highest index whose record is at or before the watermark `reached`.
    pub(crate) fn reached(&self, reached: Lsn) -> Option<LogIndex> {
        let count = self.count_reached(reached);
        if count > 0 {
            return Some(self.nth(count - 1));
        }
        // Entries are purged only after a checkpoint covers them, so they count as synced.
        Some(self.purged?.index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(from: u64, to: u64) -> GroupLog {
        let mut log = GroupLog::default();
        for index in from..=to {
            let (term, lsn) = (Term::new(1), Lsn(index));
            let slot = Slot { term, kind: 0, len: 0, lsn, place: None, sideloaded: None, payload: None };
            log.push(LogIndex::new(index), slot);
        }
        log
    }

    #[test]
    fn truncate_removes_a_suffix_and_purge_a_prefix() {
        let mut five = log(3, 7);
        assert_eq!(five.truncate_after(Some(LogIndex::new(9))).len(), 0);
        assert_eq!(five.truncate_after(Some(LogIndex::new(5))).len(), 2);
        assert_eq!(five.last().map(|last| last.index), Some(LogIndex::new(5)));
        assert_eq!(five.purge(LogIndex::new(2)).len(), 0);
        assert_eq!(five.purge(LogIndex::new(3)).len(), 1);
        assert_eq!(five.first(), Some(LogIndex::new(4)));
        assert_eq!(five.purge(LogIndex::new(100)).len(), 2);
        assert_eq!(five.first(), None);
        assert_eq!(log(3, 7).truncate_after(None).len(), 5);
        assert_eq!(log(3, 7).truncate_after(Some(LogIndex::new(1))).len(), 5);
    }

    #[test]
    fn a_watermark_is_a_prefix() {
        let log = log(3, 7);
        assert_eq!(log.reached(Lsn(2)), None);
        assert_eq!(log.reached(Lsn(5)), Some(LogIndex::new(5)));
        assert_eq!(log.reached(Lsn(50)), Some(LogIndex::new(7)));
        assert_eq!(log.entries_from(LogIndex::new(6)).count(), 2);
        assert_eq!(log.entries_from(LogIndex::new(8)).count(), 0);
        assert_eq!(log.entries().count(), 5);
    }
}
