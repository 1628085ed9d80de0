//! *Withholds* payloads from the disk, for streams that are kept in memory.
//!
//! A withholding handle logs a *stub* in place of an entry: its index and term, its kind with [`STUB_FLAG`], and no
//! payload. The entry itself stays in the group's index until it is truncated or purged, and reads return it. The
//! writer and the keeper see only stubs, so they cannot write a payload (I-16). Votes are saved as through any handle.
//!
//! The next process finds the stubs without their entries. To the WAL they are ordinary entries without a payload, and
//! reads return them as they are.

use std::collections::VecDeque;

use bytes::Bytes;
use headwater_core::ids::{GroupId, LogIndex};

use super::{PinnedGroup, Wal, WalEntry};

/// Set in the kind of a stub.
pub(crate) const STUB_FLAG: u8 = 0x80;
/// A smaller payload is copied. It may be a part of a much larger buffer, which it would keep until it is purged.
const COPY_BELOW_BYTES: usize = 1 << 20;

pub(super) const fn is_stub(kind: u8, payload_len: usize) -> bool {
    kind & STUB_FLAG != 0 && payload_len == 0
}

impl WalEntry {
    /// Whether this stands for an entry that an earlier process kept in memory. It must not be applied or replicated.
    #[doc(hidden)]
    #[must_use]
    pub fn is_stub(&self) -> bool {
        is_stub(self.kind, self.payload.len())
    }
}

/// Returns the entries that it has replaced.
pub(super) fn replace_with_stubs(entries: &mut [WalEntry], except_kind: u8) -> Vec<WalEntry> {
    let replace = |entry: &mut WalEntry| {
        let payload = std::mem::take(&mut entry.payload);
        let payload = if payload.len() < COPY_BELOW_BYTES { Bytes::copy_from_slice(&payload) } else { payload };
        let kept = WalEntry { index: entry.index, term: entry.term, kind: entry.kind, payload };
        entry.kind |= STUB_FLAG;
        kept
    };
    entries.iter_mut().filter(|entry| entry.kind != except_kind && !entry.payload.is_empty()).map(replace).collect()
}

/// One group's withheld entries, by ascending index.
#[derive(Debug, Default)]
pub(super) struct Withheld(VecDeque<Held>);

#[derive(Debug)]
struct Held {
    /// A running total of the payload bytes before this entry.
    offset: u64,
    entry: WalEntry,
}

impl Withheld {
    fn end(&self) -> u64 {
        self.0.back().map_or(0, |last| last.offset + last.entry.payload.len() as u64)
    }

    fn bytes(&self) -> u64 {
        self.0.front().map_or(0, |first| self.end() - first.offset)
    }

    fn count_upto(&self, index: LogIndex) -> usize {
        self.0.partition_point(|held| held.entry.index <= index)
    }

    pub(super) fn add(&mut self, entries: Vec<WalEntry>) {
        for entry in entries {
            debug_assert!(self.0.back().is_none_or(|last| last.entry.index < entry.index), "indexes ascend");
            let offset = self.end();
            self.0.push_back(Held { offset, entry });
        }
    }

    pub(super) fn get(&self, index: LogIndex) -> Option<&WalEntry> {
        let nth = self.0.binary_search_by_key(&index, |held| held.entry.index).ok()?;
        Some(&self.0[nth].entry)
    }

    /// Removes everything after `index` (`None`: everything).
    pub(super) fn truncate_after(&mut self, index: Option<LogIndex>) {
        let kept = index.map_or(0, |index| self.count_upto(index));
        self.0.truncate(kept);
    }

    /// Removes everything up to and including `upto`.
    pub(super) fn purge(&mut self, upto: LogIndex) {
        let count = self.count_upto(upto);
        self.0.drain(..count);
        self.0.shrink_to(2 * self.0.len());
    }

    /// The lowest index whose purge leaves at most `bytes`. `None` if there are no more than that.
    fn release_index(&self, bytes: u64) -> Option<LogIndex> {
        let end = self.end();
        let count = self.0.partition_point(|held| end - held.offset > bytes);
        Some(self.0[count.checked_sub(1)?].entry.index)
    }
}

/// The size to which the largest groups must shrink so that all fit in `total`. Groups are given largest first.
fn fair_share(sizes: &[(GroupId, u64)], mut total: u64) -> u64 {
    for (larger, (_, bytes)) in sizes.iter().enumerate().rev() {
        let share = total / (larger as u64 + 1);
        if *bytes > share {
            return share;
        }
        total -= bytes;
    }
    u64::MAX
}

impl Wal {
    /// A handle to the same WAL that keeps the payloads of its appends in memory, except those of one kind. Any handle
    /// reads them, until the process ends. The cluster must be at format level 4.
    #[doc(hidden)]
    #[must_use]
    pub fn withholding(&self, except_kind: u8) -> Self {
        Self { except_kind: Some(except_kind), ..self.clone() }
    }

    /// Whether this handle comes from [`withholding`](Self::withholding).
    #[doc(hidden)]
    #[must_use]
    pub fn withholds(&self) -> bool {
        self.except_kind.is_some()
    }

    /// If the withheld payloads of all groups exceed `bytes_max`: the groups that hold more than a fair share, largest
    /// first, with the bytes that they hold. Purging each to its `release_index` leaves a quarter of `bytes_max` free,
    /// so that the next purge is not due at once (I-14).
    #[doc(hidden)]
    #[must_use]
    pub fn withheld_beyond(&self, bytes_max: usize) -> Vec<PinnedGroup> {
        let (segment, bytes_max) = (self.newest_segment(), bytes_max as u64);
        let state = self.shared.state.lock();
        let sizes = state.groups.iter().map(|(group, log)| (*group, log.withheld.bytes()));
        let mut sizes: Vec<(GroupId, u64)> = sizes.filter(|(_, bytes)| *bytes > 0).collect();
        if sizes.iter().map(|(_, bytes)| bytes).sum::<u64>() <= bytes_max {
            return Vec::new();
        }
        sizes.sort_unstable_by(|a, b| b.1.cmp(&a.1).then(a.0.cmp(&b.0)));
        let share = fair_share(&sizes, bytes_max / 4 * 3);
        let pinned = |(group, bytes): (GroupId, u64)| {
            let upto = state.groups.get(&group)?.withheld.release_index(share)?;
            Some(PinnedGroup { group, bytes, segment, release_index: Some(upto) })
        };
        sizes.into_iter().map_while(pinned).collect()
    }
}
