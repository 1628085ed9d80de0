//! A sealed part of the timeline: packed rows, with one bitmap for liveness and one for each column.

use std::ops::Range;

use super::count_step;
use super::packed::Packed;
use super::slab::Slab;
use super::timeline::{Columns, Row};

/// Most rows in a chunk.
pub(super) const ROWS: usize = 2048;

/// One bit for each row.
type Bits = [u64; ROWS / 64];
const NO_BITS: Bits = [0; ROWS / 64];

/// The part of word number `word` that stands for rows below `end`.
fn below(end: usize, word: usize) -> u64 {
    !u64::MAX.unbounded_shl(end.saturating_sub(word * 64) as u32)
}

/// The positions of the set bits of a word.
struct Ones(u64);

impl Iterator for Ones {
    type Item = usize;

    fn next(&mut self) -> Option<usize> {
        let bit = self.0.trailing_zeros();
        self.0 &= self.0.checked_sub(1)?;
        Some(bit as usize)
    }
}

impl DoubleEndedIterator for Ones {
    fn next_back(&mut self) -> Option<usize> {
        let bit = self.0.checked_ilog2()?;
        self.0 ^= 1 << bit;
        Some(bit as usize)
    }
}

#[derive(Clone, Debug)]
pub(super) struct Chunk {
    /// Each row's sequence minus its position, so that consecutive sequences take no space.
    seqs: Packed,
    slots: Packed,
    len: usize,
    live_len: usize,
    live: Bits,
    /// Columns that every row has. They need no bitmap.
    uniform: Columns,
    /// Columns that have a bitmap in `bitmaps`, which is in the order of these bits.
    mixed: Columns,
    bitmaps: Vec<Bits>,
}

impl Chunk {
    /// Packs between one and [`ROWS`] live rows, given in ascending order.
    pub(super) fn new(rows: &[Row], slab: &Slab) -> Self {
        let columns: Vec<Columns> = rows.iter().map(|row| slab.columns(row.slot)).collect();
        let uniform = columns.iter().fold(Columns::MAX, |all, columns| all & columns);
        let mixed = columns.iter().fold(0, |any, columns| any | columns) & !uniform;
        let mut chunk = Self {
            seqs: Packed::new(rows.iter().enumerate().map(|(at, row)| row.seq - at as u64)),
            slots: Packed::new(rows.iter().map(|row| u64::from(row.slot))),
            len: rows.len(),
            live_len: rows.len(),
            live: std::array::from_fn(|word| below(rows.len(), word)),
            uniform,
            mixed,
            bitmaps: vec![NO_BITS; mixed.count_ones() as usize],
        };
        for (at, columns) in columns.into_iter().enumerate() {
            for bit in Ones(u64::from(columns & mixed)) {
                let bitmap = chunk.bitmap_of(1 << bit);
                chunk.bitmaps[bitmap][at / 64] |= 1 << (at % 64);
            }
        }
        chunk
    }

    pub(super) fn live_len(&self) -> usize {
        self.live_len
    }

    pub(super) fn is_mostly_removed(&self) -> bool {
        self.live_len * 2 < self.len
    }

    fn bitmap_of(&self, column: Columns) -> usize {
        (self.mixed & (column - 1)).count_ones() as usize
    }

    fn seq(&self, at: usize) -> u64 {
        self.seqs.get(at) + at as u64
    }

    /// How many rows, live or not, are below `seq`.
    fn position(&self, seq: u64) -> usize {
        if let Some(first) = self.seqs.constant() {
            return seq.saturating_sub(first).min(self.len as u64) as usize;
        }
        let (mut low, mut high) = (0, self.len);
        while low < high {
            let middle = low.midpoint(high);
            if self.seq(middle) < seq { low = middle + 1 } else { high = middle }
        }
        low
    }

    fn find(&self, seq: u64) -> Option<usize> {
        let at = self.position(seq);
        (at < self.len && self.seq(at) == seq && self.live[at / 64] & (1 << (at % 64)) != 0).then_some(at)
    }

    pub(super) fn remove(&mut self, seq: u64) {
        if let Some(at) = self.find(seq) {
            self.live[at / 64] &= !(1 << (at % 64));
            self.live_len -= 1;
        }
    }

    /// Adds a row to a column that was assigned after the chunk was sealed.
    pub(super) fn mark(&mut self, seq: u64, column: Columns) {
        let Some(at) = self.find(seq) else { return };
        let bitmap = self.bitmap_of(column);
        if self.mixed & column == 0 {
            self.mixed |= column;
            self.bitmaps.reserve_exact(1);
            self.bitmaps.insert(bitmap, NO_BITS);
        }
        self.bitmaps[bitmap][at / 64] |= 1 << (at % 64);
    }

    pub(super) fn clear_column(&mut self, column: Columns) {
        if self.mixed & column != 0 {
            self.bitmaps.remove(self.bitmap_of(column));
        }
        self.mixed &= !column;
        self.uniform &= !column;
    }

    /// The live rows that have all columns of one of `any_of`, within `seqs` if given. `None` stands for no rows.
    fn select(&self, any_of: &[Columns], seqs: Option<Range<u64>>) -> Option<Bits> {
        count_step();
        let mut selected = None;
        for columns in any_of.iter().filter(|&&columns| columns & !(self.uniform | self.mixed) == 0) {
            let mut rows = self.live;
            for bit in Ones(u64::from(columns & self.mixed)) {
                rows.iter_mut().zip(&self.bitmaps[self.bitmap_of(1 << bit)]).for_each(|(word, other)| *word &= other);
            }
            selected.get_or_insert(NO_BITS).iter_mut().zip(rows).for_each(|(word, other)| *word |= other);
        }
        let mut selected = selected?;
        if let Some(seqs) = seqs {
            let (start, end) = (self.position(seqs.start), self.position(seqs.end));
            selected.iter_mut().enumerate().for_each(|(at, word)| *word &= below(end, at) & !below(start, at));
        }
        Some(selected)
    }

    pub(super) fn count(&self, any_of: &[Columns], seqs: Option<Range<u64>>) -> u64 {
        self.select(any_of, seqs).map_or(0, |bits| bits.iter().map(|word| u64::from(word.count_ones())).sum())
    }

    /// The rows that [`count`](Self::count) counts. `None` stands for no rows.
    pub(super) fn rows<'a>(
        &'a self,
        any_of: &[Columns],
        seqs: Option<Range<u64>>,
    ) -> Option<impl DoubleEndedIterator<Item = Row> + use<'a>> {
        let words = self.select(any_of, seqs)?.into_iter().enumerate();
        let positions = words.flat_map(|(at, word)| Ones(word).map(move |bit| at * 64 + bit));
        Some(positions.map(|at| {
            count_step();
            Row { seq: self.seq(at), slot: self.slots.get(at) as u32 }
        }))
    }

    #[cfg(test)]
    pub(super) fn heap_bytes(&self) -> usize {
        size_of::<Self>() + self.seqs.heap_bytes() + self.slots.heap_bytes() + self.bitmaps.capacity() * ROWS / 8
    }
}
