//! Subjects by slot, in pieces of fixed size, so that growing never copies more than one piece.

use std::collections::BTreeSet;

use super::timeline::Columns;
use super::{PIECE, SMALL_MAX, count_step};
use crate::hash;
use crate::seq_set::SeqSet;

/// The `offset` of a slot without a subject.
const VACANT: u32 = u32::MAX;
/// Bytes of the length in front of each subject.
const PREFIX: usize = size_of::<u32>();

#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) seqs: SeqSet,
    /// The timeline columns of the subject's terms.
    pub(super) columns: Columns,
    /// Where the subject starts in the text of its piece.
    offset: u32,
}

impl Entry {
    const NONE: Self = Self { seqs: SeqSet::Empty, columns: 0, offset: VACANT };

    /// The subject with its length prefix.
    fn stored<'a>(&self, text: &'a [u8]) -> Option<&'a [u8]> {
        let rest = text.get(self.offset as usize..)?;
        rest.get(..PREFIX + u32::from_le_bytes(*rest.first_chunk()?) as usize)
    }
}

/// Up to [`PIECE`] entries, whose subjects share one allocation.
#[derive(Clone, Debug, Default)]
struct Piece {
    entries: Vec<Entry>,
    text: Vec<u8>,
    /// Bytes of `text` that belong to removed subjects.
    garbage: usize,
    /// Entries without a subject.
    vacant: Vec<u16>,
}

impl Piece {
    fn len(&self) -> usize {
        self.entries.len()
    }

    fn set(&mut self, at: usize, subject: &[u8]) {
        let needed = PREFIX + subject.len();
        if self.text.len() + needed > self.text.capacity() {
            let live = self.text.len() - self.garbage;
            // Compacting visits every entry, so the spare capacity must grow with their number too.
            self.compact(needed + if self.len() < PIECE { live } else { live / 4 } + 4 * self.len());
        }
        assert!(self.text.len() + needed < VACANT as usize, "a subject is shorter than 1 MiB");
        self.entries[at].offset = self.text.len() as u32;
        self.text.extend_from_slice(&(subject.len() as u32).to_le_bytes());
        self.text.extend_from_slice(subject);
    }

    fn compact(&mut self, spare: usize) {
        let mut text = Vec::with_capacity(self.text.len() - self.garbage + spare);
        if self.garbage == 0 {
            text.extend_from_slice(&self.text);
        } else {
            for entry in &mut self.entries {
                if let Some(stored) = entry.stored(&self.text) {
                    entry.offset = text.len() as u32;
                    text.extend_from_slice(stored);
                }
            }
        }
        (self.text, self.garbage) = (text, 0);
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Slab {
    pieces: Vec<Piece>,
    /// The pieces that are not full. The lowest is filled first, so that the others can become empty.
    open: BTreeSet<usize>,
}

impl Slab {
    /// The bytes of all subjects. It takes one step for each piece.
    pub(super) fn text_bytes(&self) -> usize {
        self.pieces.iter().map(|piece| piece.text.capacity()).sum()
    }

    /// `None` for a slot without a subject.
    pub(super) fn get(&self, slot: u32) -> Option<&Entry> {
        count_step();
        self.pieces
            .get(slot as usize / PIECE)?
            .entries
            .get(slot as usize % PIECE)
            .filter(|entry| entry.offset != VACANT)
    }

    pub(super) fn get_mut(&mut self, slot: u32) -> Option<&mut Entry> {
        count_step();
        let piece = self.pieces.get_mut(slot as usize / PIECE)?;
        piece.entries.get_mut(slot as usize % PIECE).filter(|entry| entry.offset != VACANT)
    }

    pub(super) fn item(&self, slot: u32) -> Option<(&[u8], &SeqSet)> {
        let entry = self.get(slot)?;
        Some((&entry.stored(&self.pieces[slot as usize / PIECE].text)?[PREFIX..], &entry.seqs))
    }

    pub(super) fn subject(&self, slot: u32) -> Option<&[u8]> {
        self.item(slot).map(|(subject, _)| subject)
    }

    pub(super) fn columns(&self, slot: u32) -> Columns {
        self.get(slot).map_or(0, |entry| entry.columns)
    }

    pub(super) fn hash(&self, slot: u32) -> u64 {
        self.subject(slot).map_or(0, hash::seeded)
    }

    /// No slot from this one on has a subject.
    pub(super) fn end(&self) -> u32 {
        self.pieces.last().map_or(0, |last| ((self.pieces.len() - 1) * PIECE + last.len()) as u32)
    }

    /// The slots that may have a subject, ascending.
    pub(super) fn allocated(&self) -> impl Iterator<Item = u32> {
        self.pieces.iter().enumerate().flat_map(|(at, piece)| (at * PIECE) as u32..(at * PIECE + piece.len()) as u32)
    }

    /// Stores a subject and returns its slot.
    pub(super) fn insert(&mut self, subject: &[u8]) -> u32 {
        let number = self.open.first().copied().unwrap_or_else(|| self.add_piece());
        let piece = &mut self.pieces[number];
        let at = piece.vacant.pop().map_or(piece.len(), usize::from);
        if at == piece.len() {
            piece.entries.push(Entry::NONE);
        }
        piece.set(at, subject);
        if piece.vacant.is_empty() && piece.len() == PIECE {
            self.open.remove(&number);
        }
        u32::try_from(number * PIECE + at).expect("fewer than 2^32 subjects fit in memory")
    }

    fn add_piece(&mut self) -> usize {
        // The first piece grows on demand, because most streams have few subjects.
        let mut piece = Piece::default();
        if let Some(full) = self.pieces.last_mut() {
            if full.text.capacity() > full.text.len() {
                full.compact(0);
            }
            (piece.entries, piece.text) = (Vec::with_capacity(PIECE), Vec::with_capacity(full.text.len()));
        }
        self.open.insert(self.pieces.len());
        self.pieces.push(piece);
        self.pieces.len() - 1
    }

    /// Removes a subject and returns its messages.
    pub(super) fn vacate(&mut self, slot: u32) -> SeqSet {
        let piece = &mut self.pieces[slot as usize / PIECE];
        let entry = std::mem::replace(&mut piece.entries[slot as usize % PIECE], Entry::NONE);
        piece.garbage += entry.stored(&piece.text).map_or(0, <[u8]>::len);
        if piece.vacant.is_empty() {
            self.open.insert(slot as usize / PIECE);
        }
        piece.vacant.push((slot as usize % PIECE) as u16);
        let live_bytes = piece.text.len() - piece.garbage;
        if live_bytes == 0 && piece.entries.capacity() > SMALL_MAX as usize {
            *piece = Piece::default();
        } else if piece.garbage > live_bytes + 4 * PIECE {
            piece.compact(0);
        } else if live_bytes == 0 {
            piece.garbage = 0;
            piece.text.clear();
        }
        entry.seqs
    }

    #[cfg(test)]
    pub(super) fn heap_bytes(&self) -> usize {
        let own = self.pieces.iter().map(|piece| piece.entries.capacity() * size_of::<Entry>() + piece.text.capacity());
        own.chain(self.pieces.iter().flat_map(|piece| &piece.entries).map(|entry| entry.seqs.heap_bytes())).sum()
    }
}
