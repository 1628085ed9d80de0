//! One bounded segment of a consumer's pending messages.
//!
//! New deliveries come in stream order, so the entries are a sorted ring: appended at the back, mostly removed at the
//! front. An entry removed in the middle leaves a tombstone that goes when it reaches an end, or when tombstones
//! outnumber entries. Lookup first guesses that sequences are consecutive, then falls back to a binary search.

use std::collections::VecDeque;

use super::Pending;
use crate::ids::StreamSeq;

const TOMBSTONE: u32 = 0;
/// Below this many slots tombstones are not worth a compaction.
const COMPACT_MIN: usize = 64;
/// A ring that empties keeps this many slots, so that single deliveries allocate nothing.
const SLOTS_KEPT: usize = 4;

/// Pending messages in sequence order. The first and last slots are never tombstones.
#[derive(Clone, Debug, Default)]
pub(super) struct Ring {
    slots: VecDeque<Pending>,
    live: usize,
    redelivered: usize,
}

impl Ring {
    pub(super) fn with_capacity(capacity: usize) -> Self {
        Self { slots: VecDeque::with_capacity(capacity), ..Self::default() }
    }

    pub(super) fn len(&self) -> usize {
        self.live
    }

    /// Entries that were delivered more than once.
    pub(super) fn redelivered(&self) -> usize {
        self.redelivered
    }

    pub(super) fn first(&self) -> Option<&Pending> {
        self.slots.front()
    }

    pub(super) fn last(&self) -> Option<&Pending> {
        self.slots.back()
    }

    pub(super) fn get(&self, seq: StreamSeq) -> Option<&Pending> {
        let at = self.find(seq).ok()?;
        Some(&self.slots[at]).filter(|slot| slot.deliveries != TOMBSTONE)
    }

    /// The entries at or after `seq`.
    pub(super) fn iter_from(&self, seq: StreamSeq) -> impl Iterator<Item = &Pending> {
        let (Ok(at) | Err(at)) = self.find(seq);
        self.slots.range(at..).filter(|slot| slot.deliveries != TOMBSTONE)
    }

    /// Adds an entry; one for the same message is replaced.
    pub(super) fn insert(&mut self, entry: Pending) {
        assert!(entry.deliveries != TOMBSTONE, "an entry of {} has no delivery", entry.seq);
        match self.find(entry.seq) {
            Ok(at) => {
                self.forget(at);
                self.slots[at] = entry;
            }
            Err(at) => self.slots.insert(at, entry),
        }
        self.live += 1;
        self.redelivered += usize::from(entry.deliveries > 1);
    }

    /// Changes the entries from `first` through `last`. `change` must leave `seq` and `cseq` alone.
    pub(super) fn update_range(&mut self, first: StreamSeq, last: StreamSeq, mut change: impl FnMut(&mut Pending)) {
        let (Ok(mut at) | Err(mut at)) = self.find(first);
        while let Some(slot) = self.slots.get_mut(at).filter(|slot| slot.seq <= last) {
            if slot.deliveries != TOMBSTONE {
                let (seq, before) = (slot.seq, slot.deliveries > 1);
                change(slot);
                debug_assert!(slot.seq == seq && slot.deliveries != TOMBSTONE, "a changed entry keeps its place");
                self.redelivered += usize::from(slot.deliveries > 1);
                self.redelivered -= usize::from(before);
            }
            at += 1;
        }
    }

    /// Removes the entries from `first` through `last`, and calls `removed` with each.
    pub(super) fn remove_range(&mut self, first: StreamSeq, last: StreamSeq, mut removed: impl FnMut(&Pending)) {
        let (Ok(mut at) | Err(mut at)) = self.find(first);
        while let Some(slot) = self.slots.get(at).filter(|slot| slot.seq <= last) {
            if slot.deliveries != TOMBSTONE {
                removed(slot);
                self.forget(at);
            }
            at += 1;
        }
        self.tidy();
        debug_assert_eq!(self.live == 0, self.slots.is_empty(), "a ring without entries has no slots");
    }

    fn forget(&mut self, at: usize) {
        let slot = &mut self.slots[at];
        if slot.deliveries == TOMBSTONE {
            return;
        }
        self.live -= 1;
        self.redelivered -= usize::from(slot.deliveries > 1);
        slot.deliveries = TOMBSTONE;
    }

    fn tidy(&mut self) {
        while self.slots.front().is_some_and(|slot| slot.deliveries == TOMBSTONE) {
            self.slots.pop_front();
        }
        while self.slots.back().is_some_and(|slot| slot.deliveries == TOMBSTONE) {
            self.slots.pop_back();
        }
        if self.slots.len() >= COMPACT_MIN && self.live * 2 < self.slots.len() {
            self.slots.retain(|slot| slot.deliveries != TOMBSTONE);
        }
        let needed = self.slots.len().max(SLOTS_KEPT);
        if self.slots.capacity() > 4 * needed {
            self.slots.shrink_to(needed);
        }
    }

    fn find(&self, seq: StreamSeq) -> Result<usize, usize> {
        let Some(first) = self.slots.front() else {
            return Err(0);
        };
        if self.slots.back().is_some_and(|last| last.seq < seq) {
            return Err(self.slots.len());
        }
        let guess = usize::try_from(seq.get().wrapping_sub(first.seq.get())).unwrap_or(usize::MAX);
        if self.slots.get(guess).is_some_and(|slot| slot.seq == seq) {
            return Ok(guess);
        }
        self.slots.binary_search_by_key(&seq, |slot| slot.seq)
    }
}
