//! The *cold* messages of an index: those below a sequence, most of which it counts but does not list (ADR 66).
//!
//! A subject's *omitted* messages are older than all that its set lists. Its newest cold message, the *anchor*, is
//! always listed, so the index still knows every subject and its last message. Cold messages have no timeline rows.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use super::SubjectIndex;
use crate::budget::Budget;
use crate::ids::StreamSeq;
use crate::seq_set::SeqSet;

#[derive(Clone, Debug, Default)]
pub(super) struct Cold {
    /// Messages below this sequence are cold.
    end: StreamSeq,
    /// By slot, for the subjects that have any.
    omitted: BTreeMap<u32, Omitted>,
    /// The slots from here on may list cold messages besides their anchor.
    unswept: u32,
}

#[derive(Clone, Copy, Debug)]
struct Omitted {
    count: u64,
    /// At or below the first of them.
    first: StreamSeq,
}

impl Cold {
    fn omit(&mut self, slot: u32, count: u64, first: StreamSeq) {
        if count > 0 {
            self.omitted.entry(slot).or_insert(Omitted { count: 0, first }).count += count;
        }
    }

    /// Counts one omitted message less. False if the subject has none.
    pub(super) fn take_one(&mut self, slot: u32) -> bool {
        let Some(omitted) = self.omitted.get_mut(&slot) else { return false };
        omitted.count -= 1;
        if omitted.count == 0 {
            self.omitted.remove(&slot);
        }
        true
    }
}

/// What the index knows of the cold messages that match some filters, from a sequence on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Survey {
    /// No match lies below this sequence. It is the end of the cold messages if there is none.
    pub(crate) next: StreamSeq,
    /// Their number, unless a subject may have omitted messages on both sides of the start.
    pub(crate) count: Option<u64>,
}

/// The progress of [`SubjectIndex::copy_hot`].
#[derive(Debug, Default)]
pub(crate) struct HotCopy {
    /// The slots below this one are in `heads`.
    seen: u32,
    /// The next message of each subject.
    heads: BinaryHeap<Reverse<(StreamSeq, u32)>>,
}

impl SubjectIndex {
    /// The sequence below which messages are cold, if any are.
    #[inline]
    pub(crate) fn cold_end(&self) -> Option<StreamSeq> {
        self.cold.as_ref().map(|cold| cold.end)
    }

    /// Makes the messages below `end` cold. [`sweep`](Self::sweep) then frees their memory.
    pub(crate) fn cool(&mut self, end: StreamSeq) {
        let cold = self.cold.get_or_insert_default();
        (cold.end, cold.unswept) = (cold.end.max(end), 0);
        if let Some(wildcards) = &mut self.wildcards {
            wildcards.timeline.remove_below(end.get());
        }
    }

    /// Omits the listed cold messages that are not anchors, as far as the budget allows.
    pub(crate) fn sweep(&mut self, budget: &mut Budget) {
        let Some(cold) = &mut self.cold else { return };
        while cold.unswept < self.slab.end() && !budget.is_spent() {
            let slot = cold.unswept;
            cold.unswept += 1;
            budget.spend(1);
            let Some(entry) = self.slab.get_mut(slot) else { continue };
            let anchor = entry.seqs.last_up_to(StreamSeq::new(cold.end.get() - 1));
            if let Some((first, anchor)) = entry.seqs.first().zip(anchor).filter(|(first, anchor)| first < anchor) {
                let count = entry.seqs.remove_below(anchor);
                cold.omit(slot, count, first);
                budget.spend(4 + count / 128);
            }
        }
    }

    /// Adds `count` messages of a subject, from `first` to `last`. They are above all others, and already cold.
    pub(crate) fn push_cold(&mut self, subject: &[u8], count: u64, first: StreamSeq, last: StreamSeq) {
        let Some(end) = self.cold_end() else { return };
        let slot = self.slot_for(subject, end);
        let (Some(entry), Some(cold)) = (self.slab.get_mut(slot), &mut self.cold) else { return };
        let older = std::mem::replace(&mut entry.seqs, SeqSet::Range(last.get(), last.get()));
        cold.omit(slot, older.len() + count - 1, older.first().unwrap_or(first));
    }

    /// The stream now starts at `first`.
    #[inline]
    pub(crate) fn starts_at(&mut self, first: StreamSeq) {
        self.cold.take_if(|cold| cold.end <= first);
    }

    /// How many messages of a subject its set does not list.
    pub(crate) fn omitted(&self, subject: &[u8]) -> u64 {
        self.cold.as_ref().and_then(|_| self.slot_of(subject)).map_or(0, |slot| self.omitted_at(slot))
    }

    pub(super) fn omitted_at(&self, slot: u32) -> u64 {
        self.omitted_entry(slot).map_or(0, |omitted| omitted.count)
    }

    /// Whether the subject may have an omitted message at or below `seq`.
    pub(super) fn may_omit_up_to(&self, slot: u32, seq: StreamSeq) -> bool {
        self.omitted_entry(slot).is_some_and(|omitted| omitted.first <= seq)
    }

    fn omitted_entry(&self, slot: u32) -> Option<&Omitted> {
        self.cold.as_ref()?.omitted.get(&slot)
    }

    /// Whether removing this message would leave the subject's omitted messages without an anchor.
    pub(crate) fn is_needed_anchor(&self, subject: &[u8], seq: StreamSeq) -> bool {
        let (Some(end), Some(seqs)) = (self.cold_end(), self.get(subject)) else { return false };
        seqs.first() == Some(seq) && seqs.next_after(seq).is_none_or(|next| next >= end) && self.omitted(subject) > 0
    }

    /// Lists the newest omitted message of a subject. `None` says that they are all lost.
    pub(crate) fn relist(&mut self, subject: &[u8], newest: Option<StreamSeq>) {
        let slot = self.cold.as_ref().and_then(|_| self.slot_of(subject));
        let (Some(slot), Some(cold)) = (slot, &mut self.cold) else { return };
        match (newest, self.slab.get_mut(slot)) {
            (Some(seq), Some(entry)) if cold.take_one(slot) => entry.seqs.push_front(seq),
            _ => _ = cold.omitted.remove(&slot),
        }
    }

    /// Surveys the cold matches from `from` on, unless that would visit more than `subjects_max` subjects. `is_first`
    /// says that no live message precedes `from`.
    pub(crate) fn survey<F: AsRef<[u8]>>(
        &self,
        filters: &[F],
        (from, is_first): (StreamSeq, bool),
        subjects_max: usize,
        budget: &mut Budget,
    ) -> Option<Survey> {
        let end = self.cold_end()?;
        let mut survey = Survey { next: end, count: Some(0) };
        for slot in self.matching_slots(filters, subjects_max)? {
            budget.spend(2);
            let Some((_, seqs)) = self.slab.item(slot) else { continue };
            let listed = seqs.count_in(from.get()..end.get());
            let (next, omitted) = match self.omitted_entry(slot).filter(|_| Some(from) < seqs.first()) {
                Some(omitted) => {
                    (omitted.first.max(from), (is_first || from <= omitted.first).then_some(omitted.count))
                }
                None => (seqs.next_from(from).unwrap_or(end), Some(0)),
            };
            survey.next = survey.next.min(next);
            survey.count = survey.count.zip(omitted).map(|(count, omitted)| count + omitted + listed);
        }
        Some(survey)
    }

    /// Appends the messages that are not cold to `other`, and returns whether all are copied. This index must not
    /// change between the calls.
    pub(crate) fn copy_hot(&self, copy: &mut HotCopy, other: &mut Self, budget: &mut Budget) -> bool {
        let start = self.cold_end().unwrap_or_default();
        while !budget.is_spent() {
            budget.spend(4);
            if copy.seen < self.slab.end() {
                let first = self.slab.item(copy.seen).and_then(|(_, seqs)| seqs.next_from(start));
                copy.heads.extend(first.map(|seq| Reverse((seq, copy.seen))));
                copy.seen += 1;
                continue;
            }
            let Some(Reverse((seq, slot))) = copy.heads.pop() else { return true };
            if let Some((subject, seqs)) = self.slab.item(slot) {
                other.push_back(subject, seq);
                copy.heads.extend(seqs.next_after(seq).map(|next| Reverse((next, slot))));
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_match_is_the_same_wherever_the_cold_messages_end() {
        let frequent = (0..3_000).map(|nth| format!("a.{}", nth % 600));
        let subjects =
            frequent.chain(["a.x.y".into(), "a.7".into()]).chain((0..9_000).map(|nth| format!("b.{}", nth % 600)));
        let mut whole = SubjectIndex::default();
        (1..).zip(subjects).for_each(|(seq, subject)| _ = whole.push_back(subject.as_bytes(), StreamSeq::new(seq)));
        for end in (2_990..3_010).chain([1, 2_048, 4_096, 12_003]) {
            let mut index = whole.clone();
            index.cool(StreamSeq::new(end));
            index.sweep(&mut Budget::unlimited());
            for filters in [&["a.>"][..], &["a.*", "a.x.y"]] {
                let last = index.last_matching(filters, StreamSeq::new(12_002));
                assert_eq!(last, Some(StreamSeq::new(3_002)), "{filters:?}, cold below {end}");
            }
        }
    }
}
