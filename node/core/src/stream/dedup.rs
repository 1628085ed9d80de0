//! The duplicate window: the ids of recently stored messages. They expire by the log's time, so all replicas agree.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::budget::Budget;
use crate::ids::{StreamSeq, Timestamp};
use crate::memory::ORDINARY_ID_BYTES;
use crate::table::{KeyHash, Numbers};

/// Ids in a full chunk.
const CHUNK: usize = 1024;
/// Ids for which an empty window keeps capacity.
const CAPACITY_KEPT: usize = 64;

/// Ids in the order they were stored, with a table that finds the newest of each.
#[derive(Clone, Debug, Default)]
pub struct DedupWindow {
    ids: IdQueue,
    /// Maps each id to the number of its newest entry. Entries are numbered consecutively, and the numbers wrap around.
    table: Numbers,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Entry {
    pub(super) seq: StreamSeq,
    pub(super) ts: Timestamp,
    hash: KeyHash,
    /// Where the id ends in the text of its chunk.
    end: u32,
}

#[derive(Clone, Debug, Default)]
struct Chunk {
    entries: Vec<Entry>,
    text: Vec<u8>,
}

/// A queue of ids. Clones share its full chunks.
#[derive(Clone, Debug, Default)]
pub(super) struct IdQueue {
    full: VecDeque<Arc<Chunk>>,
    tail: Chunk,
    /// Entries that have left the first chunk.
    popped: usize,
    /// The number of the front in the table.
    first: u32,
    /// The sum of what each id has beyond the ordinary size.
    excess: u64,
    /// The most that one id had beyond that size since `excess` was 0.
    excess_max: u64,
}

fn excess_of(id: &[u8]) -> u64 {
    id.len().saturating_sub(ORDINARY_ID_BYTES) as u64
}

impl IdQueue {
    fn len(&self) -> usize {
        self.full.len() * CHUNK + self.tail.entries.len() - self.popped
    }

    fn get(&self, position: usize) -> (&[u8], Entry) {
        let position = position + self.popped;
        let (chunk, at) = (self.full.get(position / CHUNK).map_or(&self.tail, |chunk| &**chunk), position % CHUNK);
        let start = at.checked_sub(1).map_or(0, |before| chunk.entries[before].end);
        (&chunk.text[start as usize..chunk.entries[at].end as usize], chunk.entries[at])
    }

    fn by_number(&self, number: u32) -> (&[u8], Entry) {
        self.get(number.wrapping_sub(self.first) as usize)
    }

    fn entry(&self, position: usize) -> Option<Entry> {
        (position < self.len()).then(|| self.get(position).1)
    }

    /// The number of entries at the front for which `is_before` holds.
    fn partition_point(&self, is_before: impl Fn(Entry) -> bool) -> usize {
        let (mut low, mut high) = (0, self.len());
        while low < high {
            let middle = low.midpoint(high);
            if is_before(self.get(middle).1) { low = middle + 1 } else { high = middle }
        }
        low
    }

    /// The ids of the messages below `end`.
    pub(super) fn below(&self, end: StreamSeq) -> impl DoubleEndedIterator<Item = (&[u8], Entry)> {
        (0..self.partition_point(|entry| entry.seq < end)).map(|position| self.get(position))
    }

    fn push_back(&mut self, id: &[u8], seq: StreamSeq, ts: Timestamp, hash: KeyHash) {
        if self.tail.entries.len() == CHUNK {
            self.tail.text.shrink_to_fit();
            let next = Chunk { entries: Vec::with_capacity(CHUNK), text: Vec::with_capacity(self.tail.text.len()) };
            self.full.push_back(Arc::new(std::mem::replace(&mut self.tail, next)));
        }
        if let excess @ 1.. = excess_of(id) {
            self.excess_max = if self.excess == 0 { excess } else { self.excess_max.max(excess) };
            self.excess += excess;
        }
        self.tail.text.extend_from_slice(id);
        let end =
            u32::try_from(self.tail.text.len()).expect("an id is part of a header block, which is at most 64 KiB");
        self.tail.entries.push(Entry { seq, ts, hash, end });
    }

    /// Takes an id that is about to leave out of `excess`.
    fn uncount(&mut self, position: usize) {
        if self.excess > 0 {
            self.excess -= excess_of(self.get(position).0);
        }
    }

    fn pop_front(&mut self) {
        self.uncount(0);
        self.first = self.first.wrapping_add(1);
        self.popped += 1;
        if self.len() == 0 {
            (self.full, self.popped) = (VecDeque::new(), 0);
            self.tail.entries.clear();
            self.tail.entries.shrink_to(CAPACITY_KEPT);
            self.tail.text.clear();
            self.tail.text.shrink_to(32 * CAPACITY_KEPT);
        } else if self.popped == CHUNK {
            self.full.pop_front();
            self.popped = 0;
        }
    }

    fn pop_back(&mut self) {
        self.uncount(self.len() - 1);
        if self.tail.entries.is_empty() {
            self.tail = self.full.pop_back().map(Arc::unwrap_or_clone).unwrap_or_default();
        }
        self.tail.entries.pop();
        self.tail.text.truncate(self.tail.entries.last().map_or(0, |entry| entry.end as usize));
    }
}

impl DedupWindow {
    /// An estimate of its memory. It takes one step for each chunk.
    pub(super) fn estimated_bytes(&self) -> usize {
        const TABLE_BYTES_PER_ID: usize = 8;
        let text: usize = self.ids.full.iter().map(|chunk| chunk.text.capacity()).sum();
        text + self.ids.tail.text.len() + self.ids.len() * (size_of::<Entry>() + TABLE_BYTES_PER_ID)
    }

    /// An upper bound on what any `count` of the ids have beyond the ordinary size.
    pub(super) fn excess_bytes(&self, count: usize) -> u64 {
        self.ids.excess.min(self.ids.excess_max.saturating_mul(count as u64))
    }

    /// The sequence of the message with this id, if it was stored less than `window_ns` before `now`.
    pub fn lookup(&self, id: &[u8], now: Timestamp, window_ns: u64) -> Option<StreamSeq> {
        let number = self.table.find(KeyHash::of(id), |number| self.ids.by_number(number).0 == id)?;
        let (_, entry) = self.ids.by_number(number);
        (now.since_ns(entry.ts) < window_ns).then_some(entry.seq)
    }

    /// Records a stored message's id, which replaces an older entry with the same id. Sequences and times must not
    /// decrease.
    pub fn insert(&mut self, id: &[u8], seq: StreamSeq, ts: Timestamp) {
        let (hash, new) = (KeyHash::of(id), self.ids.first.wrapping_add(self.ids.len() as u32));
        self.ids.push_back(id, seq, ts, hash);
        match self.table.find_mut(hash, |number| self.ids.by_number(number).0 == id) {
            Some(newest) => *newest = new,
            None => self.table.insert(hash, new),
        }
    }

    /// Removes an entry from the table, unless a newer message of the same id has taken its place.
    fn unlink(&mut self, position: usize, entry: Entry) {
        self.table.remove(entry.hash, self.ids.first.wrapping_add(position as u32));
    }

    /// Removes the ids that are at least `window_ns` old.
    pub fn expire(&mut self, now: Timestamp, window_ns: u64) {
        self.expire_within(now, window_ns, &mut Budget::unlimited());
    }

    /// As [`expire`](Self::expire), and returns whether the budget sufficed.
    pub(super) fn expire_within(&mut self, now: Timestamp, window_ns: u64, budget: &mut Budget) -> bool {
        while let Some(entry) = self.ids.entry(0).filter(|entry| now.since_ns(entry.ts) >= window_ns) {
            if budget.is_spent() {
                return false;
            }
            budget.spend(2);
            self.unlink(0, entry);
            self.ids.pop_front();
        }
        true
    }

    /// Lowers every timestamp after `to` to `to`.
    pub(super) fn rewind(&mut self, to: Timestamp) {
        let is_ahead = |chunk: &Chunk| chunk.entries.last().is_some_and(|entry| entry.ts > to);
        let full = self.ids.full.iter_mut().rev().take_while(|chunk| is_ahead(chunk)).map(Arc::make_mut);
        for entry in full.chain([&mut self.ids.tail]).flat_map(|chunk| &mut chunk.entries) {
            entry.ts = entry.ts.min(to);
        }
    }

    /// Removes the ids of messages up to `seq`.
    pub(super) fn pop_through(&mut self, seq: StreamSeq) {
        while let Some(entry) = self.ids.entry(0).filter(|entry| entry.seq <= seq) {
            self.unlink(0, entry);
            self.ids.pop_front();
        }
    }

    /// Removes the ids of messages after `seq`. An older message with one of those ids is no longer found either.
    pub(super) fn pop_after(&mut self, seq: StreamSeq) {
        while let Some(last) = self.ids.len().checked_sub(1)
            && let Some(entry) = self.ids.entry(last).filter(|entry| entry.seq > seq)
        {
            self.unlink(last, entry);
            self.ids.pop_back();
        }
    }

    /// Removes every id.
    pub fn clear(&mut self) {
        *self = Self::default();
    }

    /// The number of distinct ids in the window.
    pub fn len(&self) -> usize {
        self.table.len()
    }

    /// Whether the window is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(super) fn entries(&self) -> impl DoubleEndedIterator<Item = Entry> {
        (0..self.ids.len()).map(|position| self.ids.get(position).1)
    }

    pub(super) fn ids(&self) -> &IdQueue {
        &self.ids
    }
}

#[cfg(test)]
mod tests {
    use super::DedupWindow;
    use crate::ids::{StreamSeq, Timestamp};

    #[test]
    fn ids_expire_by_log_time() {
        let mut window = DedupWindow::default();
        let (seq, at) = (StreamSeq::new, Timestamp::new);
        window.insert(b"a", seq(1), at(100));
        window.insert(b"b", seq(2), at(150));
        assert_eq!(window.lookup(b"a", at(199), 100), Some(seq(1)));
        assert_eq!(window.lookup(b"a", at(200), 100), None);
        window.expire(at(200), 100);
        assert_eq!(window.len(), 1);
        assert_eq!(window.lookup(b"b", at(200), 100), Some(seq(2)));
    }

    #[test]
    fn the_newest_message_of_an_id_counts_and_outlives_the_older() {
        let mut window = DedupWindow::default();
        let (seq, at) = (StreamSeq::new, Timestamp::new);
        window.insert(b"a", seq(1), at(100));
        window.insert(b"a", seq(2), at(250));
        assert_eq!(window.len(), 1);
        window.expire(at(260), 100);
        assert_eq!(window.lookup(b"a", at(260), 100), Some(seq(2)));
        window.pop_through(seq(2));
        assert!(window.is_empty());
    }

    #[test]
    fn ids_roll_back_across_chunks_and_their_memory_is_freed() {
        let mut window = DedupWindow::default();
        window.ids.first = u32::MAX - 1_500;
        let (seq, at) = (StreamSeq::new, Timestamp::new);
        for (from, kept) in [(1, 1_024), (1_025, 3_000), (3_001, 9_000)] {
            (from..10_000).for_each(|n| window.insert(n.to_string().as_bytes(), seq(n), at(n)));
            window.pop_after(seq(kept));
            for n in 1..10_000u64 {
                assert_eq!(window.lookup(n.to_string().as_bytes(), at(n), 1), (n <= kept).then_some(seq(n)));
            }
        }
        assert_eq!(window.len(), 9_000);
        window.expire(at(10_000), 1);
        assert!(window.is_empty() && window.ids.full.is_empty());
        assert!(window.table.allocation_size() + window.ids.tail.text.capacity() < 12_000);
    }

    #[test]
    fn the_window_slides_over_many_ids() {
        let mut window = DedupWindow::default();
        for i in 0..10_000u64 {
            window.insert(format!("id-{i}").as_bytes(), StreamSeq::new(i + 1), Timestamp::new(i));
            window.expire(Timestamp::new(i), 1_000);
        }
        assert_eq!(window.len(), 1_000);
        assert_eq!(window.lookup(b"id-9500", Timestamp::new(9_999), 1_000), Some(StreamSeq::new(9_501)));
        assert_eq!(window.lookup(b"id-8999", Timestamp::new(9_999), 1_000), None);
    }

    #[test]
    fn only_long_ids_count_as_excess_and_only_while_they_are_in_the_window() {
        let mut window = DedupWindow::default();
        let (seq, at) = (StreamSeq::new, Timestamp::new);
        for n in 1..=3_000u64 {
            let width = if n % 2 == 0 { 164 } else { 40 };
            window.insert(format!("{n:0width$}").as_bytes(), seq(n), at(n));
        }
        assert_eq!([10, 3_000].map(|count| window.excess_bytes(count)), [1_000, 150_000]);
        window.pop_after(seq(2_000));
        window.pop_through(seq(1_500));
        assert_eq!(window.excess_bytes(3_000), 25_000);
        window.expire(at(5_000), 1);
        assert_eq!(window.excess_bytes(3_000), 0);
    }
}
