//! The index from each subject to its live messages.
//!
//! Subjects live in a slab and a hash table points into it, so iteration order does not depend on hashing. An index of
//! many subjects also keeps an inverted index of their tokens and a timeline of their messages, which answer wildcard
//! filters (ADR 0013). Every part grows in small steps. The index is derived: it is rebuilt from the blocks and never
//! stored. In a long history, it only counts most of the old messages (`cold.rs`).

mod chunk;
mod cold;
#[cfg(test)]
mod cost_tests;
mod excess;
mod listing;
mod matcher;
#[cfg(test)]
mod model_tests;
mod packed;
mod plan;
mod postings;
mod queries;
mod selection;
mod slab;
mod terms;
mod timeline;
mod walk;

use headwater_protocol::subject;

use self::cold::Cold;
pub(crate) use self::cold::{HotCopy, Survey};
#[cfg(test)]
pub(crate) use self::cost_tests::steps;
pub(crate) use self::excess::Excess;
pub use self::listing::SubjectListing;
pub(crate) use self::matcher::Matcher;
pub use self::selection::{PerSubject, Selection};
use self::slab::Slab;
use self::terms::Terms;
use self::timeline::{Row, Timeline};
use self::walk::Layout;
use crate::hash;
use crate::ids::StreamSeq;
use crate::seq_set::SeqSet;
use crate::table::Table;

/// Entries in one piece of the slab.
const PIECE: usize = 4096;
/// Up to this many subjects, a wildcard filter is tested against each of them.
const SMALL_MAX: u32 = 256;
/// At this many subjects, an index that was large drops its wildcard index and its vacant slots.
const SHRINK_AT: u32 = SMALL_MAX / 4;

/// Counts a unit of work for the tests that bound the cost of queries.
#[inline]
fn count_step() {
    #[cfg(test)]
    cost_tests::STEPS.with(|steps| steps.set(steps.get() + 1));
}

/// Answers wildcard filters once there are more than [`SMALL_MAX`] subjects.
#[derive(Clone, Debug)]
struct WildcardIndex {
    terms: Terms,
    timeline: Timeline,
}

/// The live messages of each subject of a stream.
#[derive(Clone, Debug, Default)]
pub struct SubjectIndex {
    slab: Slab,
    layout: Layout,
    table: Table<u32>,
    /// Slot of the latest push: publishers send runs of one subject.
    latest: Option<u32>,
    /// Number of subjects.
    len: u32,
    wildcards: Option<Box<WildcardIndex>>,
    cold: Option<Box<Cold>>,
    /// Whether `wildcards` is never built.
    is_for_literals: bool,
}

/// A subject's position in the index, valid until a subject is removed.
#[derive(Clone, Copy, Debug)]
pub struct SubjectSlot(u32);

impl SubjectIndex {
    /// An empty index.
    pub fn new() -> Self {
        Self::default()
    }

    /// An estimate of its memory, if each subject has one message.
    #[doc(hidden)]
    pub fn estimated_bytes(&self) -> usize {
        const BYTES_PER_SUBJECT: usize = 56;
        self.slab.text_bytes() + self.len as usize * BYTES_PER_SUBJECT
    }

    /// An empty index that is cheaper to update, but tests every subject to answer a wildcard filter.
    pub fn for_literals() -> Self {
        Self { is_for_literals: true, ..Self::default() }
    }

    /// Whether it was created with [`for_literals`](Self::for_literals).
    pub fn is_for_literals(&self) -> bool {
        self.is_for_literals
    }

    fn slot_of(&self, subject: &[u8]) -> Option<u32> {
        self.table.find(hash::seeded(subject), |&slot| self.is(slot, subject)).copied()
    }

    fn is(&self, slot: u32, subject: &[u8]) -> bool {
        self.slab.subject(slot) == Some(subject)
    }

    /// As `slot_of`, without hashing if the subject is that of the latest push.
    fn recent_slot_of(&self, subject: &[u8]) -> Option<u32> {
        self.latest.filter(|&slot| self.is(slot, subject)).or_else(|| self.slot_of(subject))
    }

    /// Adds a message whose sequence is above all others.
    pub fn push_back(&mut self, subject: &[u8], seq: StreamSeq) -> SubjectSlot {
        // Not done in `remove`, because callers hold the slot of a new message while limits remove other subjects.
        if self.wildcards.is_some() && self.len <= SHRINK_AT && self.cold.is_none() {
            self.shrink();
        }
        let slot = self.slot_for(subject, seq);
        self.latest = Some(slot);
        self.push_at(SubjectSlot(slot), seq);
        SubjectSlot(slot)
    }

    /// The slot of a subject, which is added if it is new. No message that needs a row lies below `next`.
    #[inline]
    fn slot_for(&mut self, subject: &[u8], next: StreamSeq) -> u32 {
        self.recent_slot_of(subject).unwrap_or_else(|| {
            if self.len == SMALL_MAX && self.wildcards.is_none() && !self.is_for_literals {
                self.index_wildcards(next);
            }
            self.add(subject)
        })
    }

    /// As [`push_back`](Self::push_back), for the slot that an earlier push returned. No subject may have been removed
    /// since.
    pub fn push_at(&mut self, slot: SubjectSlot, seq: StreamSeq) {
        let Some(entry) = self.slab.get_mut(slot.0) else { return };
        entry.seqs.push_back(seq);
        if let Some(wildcards) = &mut self.wildcards {
            wildcards.timeline.push(Row { seq: seq.get(), slot: slot.0 }, &self.slab);
        }
    }

    /// Builds the wildcard index. Messages below `next` get no rows, because there may be millions of them.
    #[cold]
    fn index_wildcards(&mut self, next: StreamSeq) {
        let (mut terms, mut timeline) = (Terms::default(), Timeline::starting_at(next.get()));
        for slot in self.slab.allocated().collect::<Vec<_>>() {
            if let Some(subject) = self.slab.subject(slot).map(<[u8]>::to_vec) {
                terms.add(&subject, slot, &mut self.slab, &mut timeline);
            }
        }
        self.wildcards = Some(Box::new(WildcardIndex { terms, timeline }));
    }

    /// Moves the remaining subjects into a small index.
    #[cold]
    fn shrink(&mut self) {
        let mut large = std::mem::take(self);
        for old in large.slab.allocated().collect::<Vec<_>>() {
            let Some(subject) = large.slab.subject(old) else { continue };
            let new = self.add(subject);
            if let Some(entry) = self.slab.get_mut(new) {
                entry.seqs = large.slab.vacate(old);
            }
        }
    }

    fn add(&mut self, subject: &[u8]) -> u32 {
        let slot = self.slab.insert(subject);
        self.len += 1;
        if let Some(WildcardIndex { terms, timeline }) = self.wildcards.as_deref_mut() {
            terms.add(subject, slot, &mut self.slab, timeline);
        }
        self.table.insert_unique(hash::seeded(subject), slot, |&slot| self.slab.hash(slot));
        slot
    }

    /// The messages of the subject that was just pushed.
    pub fn at(&self, slot: SubjectSlot) -> &SeqSet {
        const NONE: &SeqSet = &SeqSet::Empty;
        self.slab.get(slot.0).map_or(NONE, |entry| &entry.seqs)
    }

    /// Removes a message, and returns whether it was indexed. Removing a subject's last message also removes the
    /// subject.
    pub fn remove(&mut self, subject: &[u8], seq: StreamSeq) -> bool {
        let Some(slot) = self.recent_slot_of(subject) else { return false };
        let Some(entry) = self.slab.get_mut(slot) else { return false };
        if !entry.seqs.remove(seq) {
            return self.cold.as_mut().is_some_and(|cold| cold.take_one(slot));
        }
        let was_last = entry.seqs.is_empty();
        if let Some(wildcards) = &mut self.wildcards {
            wildcards.timeline.remove(seq.get(), &self.slab);
        }
        if was_last {
            self.remove_subject(subject, slot);
        }
        true
    }

    fn remove_subject(&mut self, subject: &[u8], slot: u32) {
        self.len -= 1;
        if let Some(WildcardIndex { terms, timeline }) = self.wildcards.as_deref_mut() {
            if self.len == 0 {
                self.clear();
                return;
            }
            terms.remove(subject, slot, &mut self.slab, timeline);
        }
        // Omitted messages outlast the listed ones only if corruption has made them unknown.
        self.relist(subject, None);
        self.table.remove(hash::seeded(subject), |&at| at == slot, |&slot| self.slab.hash(slot));
        self.slab.vacate(slot);
    }

    /// Removes every subject.
    pub fn clear(&mut self) {
        *self = Self { is_for_literals: self.is_for_literals, ..Self::default() };
    }

    /// The messages of one subject.
    pub fn get(&self, subject: &[u8]) -> Option<&SeqSet> {
        let slot = self.slot_of(subject)?;
        self.slab.get(slot).map(|entry| &entry.seqs)
    }

    /// Number of subjects that have messages.
    pub fn subject_count(&self) -> u64 {
        u64::from(self.len)
    }

    /// Every subject with its messages, in unspecified order.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &SeqSet)> {
        self.slab.allocated().filter_map(|slot| self.slab.item(slot))
    }

    /// The last message of a literal subject.
    pub fn last_by_subject(&self, subject: &[u8]) -> Option<StreamSeq> {
        self.get(subject)?.last()
    }
}

/// Whether any of the filters covers the subject. An empty list covers every subject.
pub fn covers_any<F: AsRef<[u8]>>(filters: &[F], subject: &[u8]) -> bool {
    filters.is_empty()
        || filters.iter().any(|filter| {
            count_step();
            is_everything(filter.as_ref()) || subject::matches(filter.as_ref(), subject)
        })
}

/// Whether a filter covers every subject.
pub(crate) fn is_everything(filter: &[u8]) -> bool {
    filter.is_empty() || filter == b">"
}

#[cfg(test)]
mod tests {
    use super::{PIECE, SubjectIndex};
    use crate::ids::StreamSeq;

    fn index() -> SubjectIndex {
        let mut index = SubjectIndex::new();
        for (i, subject) in ["a.x", "a.y", "b", "a.x", "b", "a.z"].iter().enumerate() {
            index.push_back(subject.as_bytes(), StreamSeq::new(i as u64 + 1));
        }
        index
    }

    #[test]
    fn filters_find_next_last_and_count() {
        let index = index();
        let seq = StreamSeq::new;
        assert_eq!(index.next_matching(&["a.*"], seq(3)), Some(seq(4)));
        assert_eq!(index.next_matching(&["b"], seq(6)), None);
        assert_eq!(index.next_matching::<&str>(&[], seq(3)), Some(seq(3)));
        assert_eq!(index.next_matching(&["b", "a.z"], seq(4)), Some(seq(5)));
        assert_eq!(index.count_matching(&["a.*"], seq(2)), 3);
        assert_eq!(index.count_matching(&["b", "b"], seq(0)), 2);
        assert_eq!(index.count_matching(&["b", ">"], seq(0)), 6);
        assert_eq!(index.last_matching(&["a.*"], seq(5)), Some(seq(4)));
        assert_eq!(index.last_by_subject(b"a.x"), Some(seq(4)));
        assert_eq!(index.last_per_subject(&["a.>"], seq(5)), [seq(2), seq(4)]);
        let counts = index.subjects_matching(b"a.>");
        let counts: Vec<_> = counts.iter().map(|(s, n)| (std::str::from_utf8(s).unwrap(), *n)).collect();
        assert_eq!(counts, [("a.x", 2), ("a.y", 1), ("a.z", 1)]);
    }

    #[test]
    fn a_subject_without_messages_is_removed_and_its_slot_reused() {
        let mut index = index();
        assert!(index.remove(b"a.z", StreamSeq::new(6)));
        assert!(!index.remove(b"a.z", StreamSeq::new(6)));
        assert_eq!(index.subject_count(), 3);
        assert!(index.get(b"a.z").is_none());
        index.push_back(b"new", StreamSeq::new(7));
        assert_eq!(index.slab.allocated().count(), 4);
        assert_eq!(index.last_by_subject(b"new"), Some(StreamSeq::new(7)));
    }

    #[test]
    fn many_subjects_survive_growth() {
        let mut index = SubjectIndex::new();
        let subjects = (5 * PIECE) as u64 + 7;
        for i in 0..5 * subjects {
            index.push_back(format!("s.{}", i % subjects).as_bytes(), StreamSeq::new(i + 1));
        }
        assert_eq!(index.subject_count(), subjects);
        for i in 0..subjects {
            assert_eq!(index.get(format!("s.{i}").as_bytes()).unwrap().len(), 5);
        }
        assert_eq!(index.iter().count() as u64, subjects);
    }
}
