//! Subjects by slot, in pieces of fixed size, so that growing never copies more than one piece.

use super::timeline::Columns;
use super::{PIECE, count_step};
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
pub(super) struct Piece {
    entries: Vec<Entry>,
    text: Vec<u8>,
    /// Bytes of `text` that belong to removed subjects.
    garbage: usize,
}

impl Piece {
    pub(super) fn len(&self) -> usize {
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
pub(super) struct Slab(pub(super) Vec<Piece>);

impl Slab {
    /// `None` for a slot without a subject.
    pub(super) fn get(&self, slot: u32) -> Option<&Entry> {
        count_step();
        self.0.get(slot as usize / PIECE)?.entries.get(slot as usize % PIECE).filter(|entry| entry.offset != VACANT)
    }

    pub(super) fn get_mut(&mut self, slot: u32) -> Option<&mut Entry> {
        count_step();
        let piece = self.0.get_mut(slot as usize / PIECE)?;
        piece.entries.get_mut(slot as usize % PIECE).filter(|entry| entry.offset != VACANT)
    }

    pub(super) fn item(&self, slot: u32) -> Option<(&[u8], &SeqSet)> {
        let entry = self.get(slot)?;
        Some((&entry.stored(&self.0[slot as usize / PIECE].text)?[PREFIX..], &entry.seqs))
    }

    pub(super) fn subject(&self, slot: u32) -> Option<&[u8]> {
        self.item(slot).map(|(subject, _)| subject)
    }

    pub(super) fn columns(&self, slot: u32) -> Columns {
        self.get(slot).map_or(0, |entry| entry.columns)
    }

    /// Number of slots, vacant ones included.
    pub(super) fn slots(&self) -> u32 {
        let slots = self.0.last().map_or(0, |last| (self.0.len() - 1) * PIECE + last.len());
        u32::try_from(slots).expect("fewer than 2^32 subjects fit in memory")
    }

    /// Stores a subject in a new slot.
    pub(super) fn push(&mut self, subject: &[u8]) -> u32 {
        let slot = self.slots();
        match self.0.last_mut() {
            // The first piece grows on demand, because most streams have few subjects.
            None => self.0.push(Piece::default()),
            Some(full) if full.len() == PIECE => {
                if full.text.capacity() > full.text.len() {
                    full.compact(0);
                }
                let text = Vec::with_capacity(full.text.len());
                self.0.push(Piece { entries: Vec::with_capacity(PIECE), text, garbage: 0 });
            }
            Some(_) => {}
        }
        self.0[slot as usize / PIECE].entries.push(Entry::NONE);
        self.occupy(slot, subject);
        slot
    }

    /// Stores a subject in a vacant slot.
    pub(super) fn occupy(&mut self, slot: u32, subject: &[u8]) {
        self.0[slot as usize / PIECE].set(slot as usize % PIECE, subject);
    }

    /// Removes a subject and returns its messages.
    pub(super) fn vacate(&mut self, slot: u32) -> SeqSet {
        let piece = &mut self.0[slot as usize / PIECE];
        let entry = std::mem::replace(&mut piece.entries[slot as usize % PIECE], Entry::NONE);
        piece.garbage += entry.stored(&piece.text).map_or(0, <[u8]>::len);
        if piece.garbage == piece.text.len() {
            piece.garbage = 0;
            piece.text.clear();
            piece.text.shrink_to(8 * PIECE);
        }
        entry.seqs
    }

    #[cfg(test)]
    pub(super) fn heap_bytes(&self) -> usize {
        let own = self.0.iter().map(|piece| piece.entries.capacity() * size_of::<Entry>() + piece.text.capacity());
        own.chain(self.0.iter().flat_map(|piece| &piece.entries).map(|entry| entry.seqs.heap_bytes())).sum()
    }
}
