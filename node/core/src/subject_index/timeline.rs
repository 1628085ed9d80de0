//! The timeline: one row for each live message, in sequence order, with the slot of its subject.

use std::collections::VecDeque;
use std::ops::Range;

use super::chunk::{Chunk, ROWS};
use super::slab::Slab;

/// A set of columns, one bit each. A column marks the rows whose subject has a certain frequent term.
pub(super) type Columns = u32;

/// Selects every row, because it requires no column.
pub(super) const EVERY_ROW: &[Columns] = &[0];

/// The slot of a removed row that is not in a chunk yet.
const REMOVED: u32 = u32::MAX;

/// Whether `columns` has all columns of one of `any_of`.
pub(super) fn selects(any_of: &[Columns], columns: Columns) -> bool {
    any_of.iter().any(|required| required & !columns == 0)
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Row {
    pub(super) seq: u64,
    pub(super) slot: u32,
}

#[derive(Clone, Debug)]
pub(super) struct Timeline {
    /// The sequences that were pushed. Earlier messages have no row.
    span: Range<u64>,
    /// Each chunk with the sequence of its first row.
    chunks: VecDeque<(u64, Box<Chunk>)>,
    /// The newest rows.
    tail: Vec<Row>,
}

impl Timeline {
    pub(super) fn starting_at(seq: u64) -> Self {
        Self { span: seq..seq, chunks: VecDeque::new(), tail: Vec::new() }
    }

    pub(super) fn span(&self) -> Range<u64> {
        self.span.clone()
    }

    /// The part of `seqs` that can have rows.
    pub(super) fn clamp(&self, seqs: &Range<u64>) -> Range<u64> {
        let first = self.chunks.front().map_or(0, |(first, _)| *first).max(self.span.start);
        seqs.start.max(first)..seqs.end.min(self.span.end)
    }

    /// Appends a row. It is ignored unless its sequence is above all others.
    pub(super) fn push(&mut self, row: Row, slab: &Slab) {
        if row.seq < self.span.end {
            return;
        }
        self.span.end = row.seq.saturating_add(1);
        self.tail.push(row);
        if self.tail.len() == ROWS {
            self.tail.retain(|row| row.slot != REMOVED);
            if self.tail.len() > ROWS / 2 {
                self.chunks.push_back((self.tail[0].seq, Box::new(Chunk::new(&self.tail, slab))));
                self.tail.clear();
            }
        }
    }

    fn chunk_of(&self, seq: u64) -> Option<usize> {
        self.chunks.partition_point(|(first, _)| *first <= seq).checked_sub(1)
    }

    pub(super) fn remove(&mut self, seq: u64, slab: &Slab) {
        if self.tail.first().is_some_and(|first| first.seq <= seq) {
            if let Ok(at) = self.tail.binary_search_by_key(&seq, |row| row.seq) {
                self.tail[at].slot = REMOVED;
            }
        } else if let Some(at) = self.chunk_of(seq) {
            let chunk = &mut self.chunks[at].1;
            chunk.remove(seq);
            if chunk.live_len() == 0 {
                self.chunks.remove(at);
            } else if at > 0 && chunk.is_mostly_removed() {
                // Limits usually empty the first chunk soon, so compacting that one would be wasted work.
                self.compact(at, slab);
            }
        }
    }

    /// Removes the rows below `end`, and starts the timeline there.
    pub(super) fn remove_below(&mut self, end: u64) {
        self.span = self.span.start.max(end)..self.span.end.max(end);
        self.tail.retain(|row| row.seq >= end);
        self.chunks.drain(..self.chunk_of(end).unwrap_or(0));
        let Some((_, chunk)) = self.chunks.front_mut() else { return };
        let below: Vec<Row> = chunk.rows(EVERY_ROW, Some(0..end)).into_iter().flatten().collect();
        below.iter().for_each(|row| chunk.remove(row.seq));
        if chunk.live_len() == 0 {
            self.chunks.pop_front();
        }
    }

    /// Repacks a chunk without its removed rows, together with the neighbours that fit.
    fn compact(&mut self, at: usize, slab: &Slab) {
        let mut len = self.chunks[at].1.live_len();
        let mut merged = at..at + 1;
        for neighbour in [at - 1, at + 1] {
            if let Some((_, chunk)) = self.chunks.get(neighbour)
                && len + chunk.live_len() <= ROWS
            {
                len += chunk.live_len();
                merged = merged.start.min(neighbour)..merged.end.max(neighbour + 1);
            }
        }
        let mut rows = Vec::with_capacity(len);
        for live in self.chunks.range(merged.clone()).filter_map(|(_, chunk)| chunk.rows(EVERY_ROW, None)) {
            rows.extend(live);
        }
        self.chunks[merged.start] = (rows[0].seq, Box::new(Chunk::new(&rows, slab)));
        self.chunks.drain(merged.start + 1..merged.end);
    }

    /// Adds a message to a newly assigned column. Rows of the tail take their columns from the slab.
    pub(super) fn mark(&mut self, seq: u64, column: Columns) {
        if let Some(at) = self.chunk_of(seq) {
            self.chunks[at].1.mark(seq, column);
        }
    }

    pub(super) fn clear_column(&mut self, column: Columns) {
        self.chunks.iter_mut().for_each(|(_, chunk)| chunk.clear_column(column));
    }

    /// The positions of the chunks that can have rows in `seqs`.
    pub(super) fn chunks_in(&self, seqs: &Range<u64>) -> Range<usize> {
        if seqs.is_empty() || self.tail.first().is_some_and(|first| first.seq <= seqs.start) {
            return 0..0;
        }
        self.chunk_of(seqs.start).unwrap_or(0)..self.chunk_of(seqs.end - 1).map_or(0, |last| last + 1)
    }

    /// An upper bound on the number of rows in `seqs`.
    pub(super) fn rows_at_most(&self, seqs: &Range<u64>) -> u64 {
        seqs.end.saturating_sub(seqs.start).min((self.chunks_in(seqs).len() * ROWS + self.tail.len()) as u64)
    }

    /// The chunks for `seqs`. The first and the last come with `seqs`, because they can reach beyond it.
    fn parts(&self, seqs: Range<u64>) -> impl DoubleEndedIterator<Item = (&Chunk, Option<Range<u64>>)> {
        let Range { start, end } = self.chunks_in(&seqs);
        (start..end).map(move |at| (&*self.chunks[at].1, (at == start || at + 1 == end).then(|| seqs.clone())))
    }

    fn tail_rows(&self, any_of: &[Columns], seqs: Range<u64>, slab: &Slab) -> impl DoubleEndedIterator<Item = Row> {
        let rows = &self.tail[self.tail.partition_point(|row| row.seq < seqs.start)..];
        let rows = &rows[..rows.partition_point(|row| row.seq < seqs.end)];
        let is_every_row = any_of == EVERY_ROW;
        rows.iter()
            .copied()
            .filter(move |row| row.slot != REMOVED && (is_every_row || selects(any_of, slab.columns(row.slot))))
    }

    /// The live rows in `seqs` that `any_of` [selects], ascending.
    pub(super) fn rows(
        &self,
        any_of: &[Columns],
        seqs: Range<u64>,
        slab: &Slab,
    ) -> impl DoubleEndedIterator<Item = Row> {
        let sealed = self.parts(seqs.clone()).filter_map(move |(chunk, seqs)| chunk.rows(any_of, seqs)).flatten();
        sealed.chain(self.tail_rows(any_of, seqs, slab))
    }

    /// The number of [`rows`](Self::rows).
    pub(super) fn count(&self, any_of: &[Columns], seqs: Range<u64>, slab: &Slab) -> u64 {
        let sealed: u64 = self.parts(seqs.clone()).map(|(chunk, seqs)| chunk.count(any_of, seqs)).sum();
        sealed + self.tail_rows(any_of, seqs, slab).count() as u64
    }

    #[cfg(test)]
    pub(super) fn heap_bytes(&self) -> usize {
        let chunks: usize = self.chunks.iter().map(|(_, chunk)| chunk.heap_bytes()).sum();
        chunks + self.chunks.capacity() * size_of::<(u64, Box<Chunk>)>() + self.tail.capacity() * size_of::<Row>()
    }
}
