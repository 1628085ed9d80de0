//! The inverted index: which subjects have each term, and which terms have a timeline column.
//!
//! A subject's *depth* is its number of tokens, and a *term* is a token at one position in subjects of one depth. A
//! *frequent* term has many subjects and keeps them in a bitmap. All other terms are *rare*, and share one multimap.

use std::collections::BTreeMap;

use headwater_protocol::subject;
use roaring::RoaringBitmap;

use super::postings::Postings;
use super::slab::Slab;
use super::timeline::{Columns, Timeline};
use crate::hash;
use crate::table::Table;

/// A term becomes frequent when it has this many subjects.
const FREQUENT_FROM: u32 = 512;
/// A frequent term becomes rare again below this many subjects.
const RARE_BELOW: u32 = FREQUENT_FROM / 4;
/// Only this many leading tokens of a subject are terms. A term that becomes frequent reads all of its subjects, so
/// indexing every token would take time in proportion to the square of a subject's length.
pub(super) const POSITIONS_MAX: usize = 32;
/// Most existing messages that are added to a new column, which bounds the pause.
pub(super) const BACKFILL_MAX: u64 = 1 << 16;

/// A token at a position, in subjects of `depth` tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Term<'a> {
    pub(super) depth: usize,
    pub(super) position: usize,
    pub(super) token: &'a [u8],
}

impl Term<'_> {
    /// The term that all subjects of a depth have: nothing follows their last token.
    pub(super) fn end(depth: usize) -> Self {
        Self { depth, position: depth, token: b"" }
    }

    pub(super) fn hash(self) -> u64 {
        hash::mix64(hash::seeded(self.token), ((self.depth as u64) << 32) | self.position as u64)
    }
}

pub(super) fn depth_of(subject: &[u8]) -> usize {
    1 + subject.iter().filter(|byte| **byte == b'.').count()
}

fn terms_of(subject: &[u8], depth: usize) -> impl Iterator<Item = Term<'_>> {
    let tokens = subject::tokens(subject).take(POSITIONS_MAX).enumerate();
    tokens.map(move |(position, token)| Term { depth, position, token }).chain([Term::end(depth)])
}

/// A term that many subjects have.
#[derive(Clone, Debug)]
pub(super) struct Frequent {
    depth: usize,
    position: usize,
    token: Box<[u8]>,
    pub(super) slots: RoaringBitmap,
    /// The size of `slots`.
    pub(super) len: u32,
    /// Its column, or 0.
    column: Columns,
    /// The column may lack messages below this sequence.
    complete_from: u64,
}

impl Frequent {
    fn term(&self) -> Term<'_> {
        Term { depth: self.depth, position: self.position, token: &self.token }
    }

    /// Its column, if that has all of its messages from `seq` on.
    pub(super) fn column_from(&self, seq: u64) -> Option<Columns> {
        (self.column != 0 && self.complete_from <= seq).then_some(self.column)
    }

    fn take_column(&mut self, column: Columns, slab: &mut Slab, timeline: &mut Timeline) {
        (self.column, self.complete_from) = (column, 0);
        let mut budget = BACKFILL_MAX;
        for slot in &self.slots {
            let Some(entry) = slab.get_mut(slot) else { continue };
            entry.columns |= column;
            if let Some(left) = budget.checked_sub(entry.seqs.len()) {
                budget = left;
                entry.seqs.iter().for_each(|seq| timeline.mark(seq.get(), column));
            } else if let Some(last) = entry.seqs.last() {
                self.complete_from = self.complete_from.max(last.get() + 1);
            }
        }
    }

    fn release_column(&mut self, slab: &mut Slab, timeline: &mut Timeline) {
        let column = std::mem::take(&mut self.column);
        if column == 0 {
            return;
        }
        timeline.clear_column(column);
        for slot in &self.slots {
            if let Some(entry) = slab.get_mut(slot) {
                entry.columns &= !column;
            }
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Terms {
    /// Number of subjects by depth.
    depths: BTreeMap<usize, u32>,
    frequent: Table<Frequent>,
    /// The subjects of all other terms.
    rare: Postings,
    /// For each column, the hash of the term that took it last.
    owners: [u64; Columns::BITS as usize],
}

impl Terms {
    pub(super) fn depths(&self) -> &BTreeMap<usize, u32> {
        &self.depths
    }

    pub(super) fn frequent(&self, term: Term<'_>) -> Option<&Frequent> {
        self.frequent.find(term.hash(), |frequent| frequent.term() == term)
    }

    /// The subjects of a term that is not frequent, and those of other terms with the same hash.
    pub(super) fn rare(&self, term: Term<'_>) -> impl Iterator<Item = u32> {
        self.rare.get(term.hash() as u32)
    }

    /// Adds the subject in `slot`, which has no rows in the timeline yet.
    pub(super) fn add(&mut self, subject: &[u8], slot: u32, slab: &mut Slab, timeline: &mut Timeline) {
        let depth = depth_of(subject);
        *self.depths.entry(depth).or_default() += 1;
        for term in terms_of(subject, depth) {
            let hash = term.hash();
            if let Some(frequent) = self.frequent.find_mut(hash, |frequent| frequent.term() == term) {
                frequent.slots.insert(slot);
                frequent.len += 1;
                if let Some(entry) = slab.get_mut(slot) {
                    entry.columns |= frequent.column;
                }
                if frequent.column == 0 && frequent.len.is_multiple_of(FREQUENT_FROM) {
                    self.offer_column(term, slab, timeline);
                }
            } else {
                self.rare.insert(hash as u32, slot);
                if self.rare.has_at_least(hash as u32, FREQUENT_FROM as usize) {
                    self.promote(term, slab);
                    self.offer_column(term, slab, timeline);
                }
            }
        }
    }

    pub(super) fn remove(&mut self, subject: &[u8], slot: u32, slab: &mut Slab, timeline: &mut Timeline) {
        let depth = depth_of(subject);
        match self.depths.get_mut(&depth) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = self.depths.remove(&depth),
        }
        for term in terms_of(subject, depth) {
            let hash = term.hash();
            let Some(frequent) = self.frequent.find_mut(hash, |frequent| frequent.term() == term) else {
                self.rare.remove(hash as u32, slot);
                continue;
            };
            frequent.slots.remove(slot);
            frequent.len -= 1;
            if frequent.len < RARE_BELOW {
                frequent.release_column(slab, timeline);
                frequent.slots.iter().for_each(|slot| self.rare.insert(hash as u32, slot));
                self.frequent.remove(hash, |frequent| frequent.term() == term, |frequent| frequent.term().hash());
            }
        }
    }

    fn promote(&mut self, term: Term<'_>, slab: &Slab) {
        let Term { depth, position, token } = term;
        let hash = term.hash();
        let has_term = |subject: &[u8]| terms_of(subject, depth_of(subject)).any(|its| its == term);
        let slots: RoaringBitmap = self.rare(term).filter(|&slot| slab.subject(slot).is_some_and(has_term)).collect();
        slots.iter().for_each(|slot| self.rare.remove(hash as u32, slot));
        let len = slots.len() as u32;
        let frequent = Frequent { depth, position, token: token.into(), slots, len, column: 0, complete_from: 0 };
        self.frequent.insert_unique(hash, frequent, |frequent| frequent.term().hash());
    }

    fn owner(&mut self, bit: usize) -> Option<&mut Frequent> {
        self.frequent.find_mut(self.owners[bit], |frequent| frequent.column == 1 << bit)
    }

    /// Gives a term a free column, or else that of the least frequent owner if that has under half as many subjects.
    fn offer_column(&mut self, term: Term<'_>, slab: &mut Slab, timeline: &mut Timeline) {
        let len = self.frequent(term).map_or(0, |frequent| frequent.len);
        let least = (0..self.owners.len()).map(|bit| (self.owner(bit).map_or(0, |owner| owner.len), bit)).min();
        let Some((_, bit)) = least.filter(|(owner_len, _)| *owner_len < len / 2) else { return };
        if let Some(owner) = self.owner(bit) {
            owner.release_column(slab, timeline);
        }
        self.owners[bit] = term.hash();
        if let Some(frequent) = self.frequent.find_mut(term.hash(), |frequent| frequent.term() == term) {
            frequent.take_column(1 << bit, slab, timeline);
        }
    }

    #[cfg(test)]
    pub(super) fn heap_bytes(&self) -> usize {
        let each = self.frequent.iter().map(|term| term.token.len() + crate::seq_set::bitmap_bytes(&term.slots));
        each.sum::<usize>() + self.frequent.allocation_size() + self.rare.heap_bytes()
    }
}
