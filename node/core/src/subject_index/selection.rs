//! Collects the messages that filters cover, a slice at a time.

use std::ops::{Range, RangeInclusive};

use roaring::{RoaringBitmap, RoaringTreemap};

use super::SubjectIndex;
use super::matcher::Matcher;
use super::plan::Plan;
use super::timeline::{EVERY_ROW, Timeline};
use super::walk::Walk;
use crate::budget::Budget;
use crate::ids::StreamSeq;
use crate::seq_set::SeqSet;

/// Which messages of each subject are selected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PerSubject {
    /// All of them.
    All,
    /// The last one at or below this sequence.
    LastUpTo(StreamSeq),
    /// All except this many of the newest.
    AllButNewest(u64),
}

impl PerSubject {
    fn bounds(self, seqs: &SeqSet) -> Option<Range<u64>> {
        match self {
            Self::All => Some(0..u64::MAX),
            Self::LastUpTo(up_to) => seqs.last_up_to(up_to).map(|last| last.get()..last.get() + 1),
            Self::AllButNewest(kept) => Some(0..seqs.nth(seqs.len().checked_sub(kept)?.checked_sub(1)?)?.get() + 1),
        }
    }
}

/// A resumable query. Messages may be stored and removed between its slices.
#[derive(Debug)]
pub struct Selection {
    filters: Vec<Box<[u8]>>,
    /// The part of the range that remains. Only a scan of the timeline moves its start.
    seqs: Range<u64>,
    per_subject: PerSubject,
    walk: Option<Walk>,
    /// The slot and sequence at which the last slice ended, if that was within a subject.
    paused_at: Option<(u32, u64)>,
    found: RoaringTreemap,
    /// The slots whose selected message, if they have one, the index omits.
    unresolved: RoaringBitmap,
    /// The sequence at which the backward search for those continues, once it has begun.
    searched_to: Option<StreamSeq>,
}

/// The filters, the remaining range and the result of a selection.
type ColdPart<'a> = (&'a [Box<[u8]>], Range<u64>, &'a mut RoaringTreemap);

impl Selection {
    /// Selects among `seqs`, which must not reach beyond the stream's last sequence. An empty list of filters covers
    /// every subject.
    pub fn new<F: AsRef<[u8]>>(filters: &[F], seqs: RangeInclusive<StreamSeq>, per_subject: PerSubject) -> Self {
        let mut filters: Vec<Box<[u8]>> = filters.iter().map(|filter| filter.as_ref().into()).collect();
        if filters.is_empty() {
            filters.push(b">".as_slice().into());
        }
        let seqs = seqs.start().get()..seqs.end().get().saturating_add(1);
        let (found, unresolved) = (RoaringTreemap::new(), RoaringBitmap::new());
        Self { filters, seqs, per_subject, walk: None, paused_at: None, found, unresolved, searched_to: None }
    }

    /// How many messages the slices so far have selected.
    pub fn found_count(&self) -> u64 {
        self.found.len()
    }

    pub(crate) fn reaches(&self, seq: StreamSeq) -> bool {
        seq.get() < self.seqs.end
    }

    /// Continues a complete selection, whose result was `found`, with the newer messages up to `last`.
    pub(crate) fn extend(&mut self, found: RoaringTreemap, last: StreamSeq) {
        self.seqs = self.seqs.end.max(self.seqs.start)..last.get() + 1;
        (self.found, self.walk, self.paused_at) = (found, None, None);
    }

    /// What the caller needs to scan the start of the range itself, if that is cold. It then calls
    /// [`skip_to`](Self::skip_to).
    pub(crate) fn cold_part(&mut self, index: &SubjectIndex) -> Option<ColdPart<'_>> {
        let end = index.cold_end().filter(|_| self.per_subject == PerSubject::All)?;
        (self.seqs.start < self.seqs.end.min(end.get()))
            .then(|| (&self.filters[..], self.seqs.clone(), &mut self.found))
    }

    pub(crate) fn skip_to(&mut self, next: StreamSeq) {
        (self.seqs.start, self.walk, self.paused_at) = (next.get().min(self.seqs.end), None, None);
    }

    /// Selects the listed messages that `accept` approves, and returns whether that is complete.
    pub(crate) fn advance(
        &mut self,
        index: &SubjectIndex,
        budget: &mut Budget,
        accept: impl Fn(StreamSeq, &[u8], &mut Budget) -> bool,
    ) -> bool {
        if self.walk.take_if(|walk| walk.is_stale(index)).is_some() {
            (self.paused_at, self.unresolved, self.searched_to) = (None, RoaringBitmap::new(), None);
        }
        match self.timeline_to_scan(index) {
            _ if self.seqs.is_empty() => true,
            Some(timeline) => self.scan(index, timeline, budget, accept),
            None => self.visit_subjects(index, budget, accept),
        }
    }

    /// The cold sequence from which the caller has to search backward for the last messages of some subjects.
    pub(crate) fn unresolved_up_to(&self, index: &SubjectIndex) -> Option<StreamSeq> {
        let PerSubject::LastUpTo(up_to) = self.per_subject else { return None };
        let up_to = self.searched_to.unwrap_or(up_to).min(StreamSeq::new(index.cold_end()?.get() - 1));
        (!self.unresolved.is_empty() && up_to.get() >= self.seqs.start).then_some(up_to)
    }

    pub(crate) fn is_unresolved(&self, index: &SubjectIndex, subject: &[u8]) -> bool {
        index.slot_of(subject).is_some_and(|slot| self.unresolved.contains(slot))
    }

    /// The search has found a subject's last message, which is selected if `accepted` is set.
    pub(crate) fn resolve(&mut self, index: &SubjectIndex, subject: &[u8], accepted: Option<StreamSeq>) {
        if index.slot_of(subject).is_some_and(|slot| self.unresolved.remove(slot)) {
            self.found.extend(accepted.map(StreamSeq::get).filter(|seq| self.seqs.contains(seq)));
        }
    }

    /// The search continues at `rest`, or has ended.
    pub(crate) fn resolved_above(&mut self, rest: Option<StreamSeq>) {
        self.searched_to = rest;
        if rest.is_none() {
            self.unresolved.clear();
        }
    }

    pub(crate) fn take_found(&mut self) -> RoaringTreemap {
        std::mem::take(&mut self.found)
    }

    /// The timeline, if it has the whole range in fewer rows than a walk would cost.
    fn timeline_to_scan<'a>(&self, index: &'a SubjectIndex) -> Option<&'a Timeline> {
        let may_scan = self.walk.is_none() && self.per_subject == PerSubject::All;
        let wildcards = index.wildcards.as_deref().filter(|_| may_scan)?;
        let timeline = &wildcards.timeline;
        let candidates = || Plan::new(index, &wildcards.terms, &self.filters).candidates() as u64;
        (timeline.span().start <= self.seqs.start && timeline.rows_at_most(&self.seqs) < 2 * candidates())
            .then_some(timeline)
    }

    fn scan(
        &mut self,
        index: &SubjectIndex,
        timeline: &Timeline,
        budget: &mut Budget,
        accept: impl Fn(StreamSeq, &[u8], &mut Budget) -> bool,
    ) -> bool {
        let mut matcher = Matcher::new(&self.filters);
        for row in timeline.rows(EVERY_ROW, self.seqs.clone(), &index.slab) {
            if budget.is_spent() {
                return false;
            }
            budget.spend(1);
            let subject = index.slab.subject(row.slot).filter(|subject| matcher.covers(subject));
            if subject.is_some_and(|subject| accept(StreamSeq::new(row.seq), subject, budget)) {
                self.found.insert(row.seq);
            }
            self.seqs.start = row.seq + 1;
        }
        true
    }

    fn visit_subjects(
        &mut self,
        index: &SubjectIndex,
        budget: &mut Budget,
        accept: impl Fn(StreamSeq, &[u8], &mut Budget) -> bool,
    ) -> bool {
        let Self { filters, seqs, per_subject, walk, paused_at, found, unresolved, searched_to: _ } = self;
        // A subject that was added since the start has no message in the range.
        walk.get_or_insert_default().advance(index, filters, budget, |slot, subject, set, budget| {
            let Some(bounds) = per_subject.bounds(set) else {
                if matches!(*per_subject, PerSubject::LastUpTo(up_to) if index.may_omit_up_to(slot, up_to)) {
                    unresolved.insert(slot);
                }
                return true;
            };
            let resumed = paused_at.take().filter(|(paused, _)| *paused == slot).map_or(0, |(_, seq)| seq);
            let first = set.next_from(StreamSeq::new(bounds.start.max(seqs.start).max(resumed)));
            let end = bounds.end.min(seqs.end);
            for seq in std::iter::successors(first, |seq| set.next_after(*seq)).take_while(|seq| seq.get() < end) {
                if budget.is_spent() {
                    *paused_at = Some((slot, seq.get()));
                    return false;
                }
                budget.spend(2);
                if accept(seq, subject, budget) {
                    found.insert(seq.get());
                }
            }
            true
        })
    }
}

impl SubjectIndex {
    /// An estimate, in [`Budget`] units, of the most that one search or count in `seqs` costs.
    pub(crate) fn query_cost<F: AsRef<[u8]>>(&self, filters: &[F], seqs: Range<u64>) -> u64 {
        // A subject's bitmap has a container for each 65 536 sequences, and 64 of those cost a unit.
        let per_subject = 1 + (seqs.end.saturating_sub(seqs.start) >> 22).min(16);
        let Some(wildcards) = &self.wildcards else { return u64::from(self.len) * per_subject };
        let seqs = wildcards.timeline.clamp(&seqs);
        let mut plan = Plan::new(self, &wildcards.terms, filters);
        if plan.covers_everything() {
            return per_subject;
        }
        let chunks = wildcards.timeline.chunks_in(&seqs).len();
        let by_columns = (plan.take_columns(seqs.start, chunks).len() * chunks) as u64;
        by_columns + (plan.candidates() as u64).min(4 * wildcards.timeline.rows_at_most(&seqs)) * per_subject
    }

    /// The first or last match in `seqs`, if it is among the `rows` messages at that end.
    pub(crate) fn probe<F: AsRef<[u8]>>(
        &self,
        filters: &[F],
        seqs: Range<u64>,
        wants_last: bool,
        rows: usize,
    ) -> Option<StreamSeq> {
        let timeline = &self.wildcards.as_ref()?.timeline;
        if !wants_last && seqs.start < timeline.span().start {
            return None;
        }
        let (mut all, mut matcher) = (timeline.rows(EVERY_ROW, seqs, &self.slab), Matcher::new(filters));
        let mut near = std::iter::from_fn(|| if wants_last { all.next_back() } else { all.next() }).take(rows);
        let found = near.find(|row| self.slab.subject(row.slot).is_some_and(|subject| matcher.covers(subject)))?;
        Some(StreamSeq::new(found.seq))
    }
}
