//! Queries over cold messages, in *steps*. A step uses the cheapest source that gets it ahead: what the subject index
//! knows, the summary of many blocks, or the index of one block.

use std::cmp::Reverse;
use std::ops::RangeInclusive;
use std::sync::Arc;

use roaring::RoaringTreemap;

use super::{ClosedBlock, Load, Unavailable};
use crate::budget::Budget;
use crate::ids::StreamSeq;
use crate::stream::{BlockSummary, Live, StreamState};
use crate::subject_index::{Matcher, Selection, Survey};

/// The most subjects that a step visits to avoid loading an index, and to avoid scanning one that is in memory.
const SURVEY_MAX: usize = Budget::SLICE_UNITS as usize / 2;
const SURVEY_MAX_IF_LOADED: usize = 64;
/// Scanning this many entries of an index costs one budget unit.
const ENTRIES_PER_UNIT: u64 = 32;

/// A summary, and the sequences that it covers.
type Summarized = (Arc<BlockSummary>, RangeInclusive<StreamSeq>);

/// Why a query has no result yet.
#[derive(Clone, Copy, Debug, derive_more::From)]
pub(in crate::stream) enum Halt {
    /// The budget is spent.
    Yield,
    #[from]
    Index(Unavailable),
}

/// Where a forward step starts.
struct Start {
    /// A live cold message.
    from: StreamSeq,
    /// Its block, if that is in memory.
    block: Option<ClosedBlock>,
    survey: Option<Survey>,
}

impl StreamState {
    /// Whether a search or count from `from` on needs the history. It should then use [`find_cold`](Self::find_cold)
    /// or [`count_cold`](Self::count_cold), because the other queries would wait for the disk.
    #[doc(hidden)]
    #[inline]
    pub fn is_cold<F: AsRef<[u8]>>(&self, filters: &[F], from: StreamSeq) -> bool {
        self.cold_end().is_some_and(|end| from < end) && !self.is_covered_by(filters)
    }

    /// Up to `max` cold matches from `from` on, and the sequence at which the search continues. There may be none
    /// although more follow. `None` until the store has finished a read.
    #[doc(hidden)]
    pub fn find_cold<F: AsRef<[u8]>>(
        &self,
        filters: &[F],
        from: StreamSeq,
        max: usize,
        budget: &mut Budget,
    ) -> Option<(Vec<StreamSeq>, StreamSeq)> {
        let (mut found, mut next) = (Vec::new(), from);
        while let Ok(later) = self.collect_step(filters, next, Load::Start, budget, (&mut found, max)) {
            next = later;
            if !found.is_empty() || budget.is_spent() || self.cold_end().is_none_or(|end| next >= end) {
                return Some((found, next));
            }
        }
        (next > from).then_some((found, next))
    }

    /// Adds the cold matches from `next` on to `count`, and moves `next` past them. Returns false if it has to be called
    /// again: after a read of the store, unless the budget is spent.
    #[doc(hidden)]
    pub fn count_cold<F: AsRef<[u8]>>(
        &self,
        filters: &[F],
        (count, next): (&mut u64, &mut StreamSeq),
        budget: &mut Budget,
    ) -> bool {
        while self.is_cold(filters, *next) {
            let step = (!budget.is_spent()).then(|| self.count_step(filters, *next, Load::Start, budget));
            let Some(Ok((more, later))) = step else { return false };
            (*count, *next) = (*count + more, later);
        }
        true
    }

    /// As [`matching_from`](Self::matching_from), waiting for the disk. It ends at a block that cannot be read.
    pub(in crate::stream) fn matching_now<F: AsRef<[u8]>>(
        &self,
        filters: &[F],
        mut from: StreamSeq,
        max: usize,
    ) -> Vec<StreamSeq> {
        let mut found = Vec::new();
        while found.len() < max && self.is_cold(filters, from) {
            match self.collect_step(filters, from, Load::Wait, &mut Budget::unlimited(), (&mut found, max)) {
                Ok(next) => from = next,
                Err(_) => return found,
            }
        }
        if found.is_empty() {
            return self.subjects.matching_from(filters, from, max);
        }
        if found.len() < max {
            found.extend(self.subjects.matching_from(filters, from, max - found.len()));
        }
        found
    }

    /// As [`count_matching`](Self::count_matching), waiting for the disk. From a block that cannot be read on, every
    /// message counts.
    pub(in crate::stream) fn count_now<F: AsRef<[u8]>>(&self, filters: &[F], mut from: StreamSeq) -> u64 {
        let mut count = 0;
        while self.is_cold(filters, from) {
            match self.count_step(filters, from, Load::Wait, &mut Budget::unlimited()) {
                Ok((more, next)) => (count, from) = (count + more, next),
                Err(_) => return count + self.live_count_from(from),
            }
        }
        count + self.subjects.count_matching(filters, from)
    }

    /// The last match at or below the cold sequence `up_to`, waiting for the disk.
    pub(in crate::stream) fn last_now<F: AsRef<[u8]>>(&self, filters: &[F], up_to: StreamSeq) -> Option<StreamSeq> {
        let (mut matcher, mut found, mut rest) = (Matcher::new(filters), None, Some(up_to));
        while let Some(up_to) = rest {
            let (wants, take) =
                (|subject: &[u8]| matcher.covers(subject), |last, _: &[u8]| found.replace(last).is_some());
            rest = self.lasts_step(up_to, Load::Wait, &mut Budget::unlimited(), wants, take).ok()?;
        }
        found
    }

    /// Runs one slice of a selection. The last one returns the messages that `accept` approved, some of which may have
    /// been removed since.
    pub(in crate::stream) fn advance_selection(
        &self,
        selection: &mut Selection,
        load: Load,
        budget: &mut Budget,
        accept: impl Fn(StreamSeq, &[u8], &mut Budget) -> bool,
    ) -> Result<RoaringTreemap, Halt> {
        let check = |budget: &Budget| if budget.is_spent() { Err(Halt::Yield) } else { Ok(()) };
        while let Some((filters, seqs, found)) = selection.cold_part(&self.subjects) {
            check(budget)?;
            let next = self.find_step(filters, StreamSeq::new(seqs.start), load, budget, |seq, subject, budget| {
                budget.spend(2);
                if seq.get() < seqs.end && accept(seq, subject, budget) {
                    found.insert(seq.get());
                }
                seq.get() < seqs.end && !budget.is_spent()
            })?;
            selection.skip_to(next);
        }
        if !selection.advance(&self.subjects, budget, &accept) {
            return Err(Halt::Yield);
        }
        while let Some(up_to) = selection.unresolved_up_to(&self.subjects) {
            check(budget)?;
            let mut lasts = Vec::new();
            let wants = |subject: &[u8]| selection.is_unresolved(&self.subjects, subject);
            let rest = self.lasts_step(up_to, load, budget, wants, |seq, subject| {
                lasts.push((seq, Box::<[u8]>::from(subject)));
                true
            })?;
            for (seq, subject) in lasts {
                selection.resolve(&self.subjects, &subject, accept(seq, &subject, budget).then_some(seq));
            }
            selection.resolved_above(rest);
        }
        Ok(selection.take_found())
    }

    /// The first live cold message from `from` on, or else the sequence at which the query continues.
    fn start<F: AsRef<[u8]>>(&self, filters: &[F], from: StreamSeq, budget: &mut Budget) -> Result<Start, StreamSeq> {
        budget.spend(1);
        let end = self.cold_end().unwrap_or_default();
        let from = self.next_live(from).filter(|first| *first < end).ok_or(end.max(from))?;
        let block = self.history().and_then(|history| history.block(from, Load::Never)).ok();
        let subjects_max = if block.is_some() { SURVEY_MAX_IF_LOADED } else { SURVEY_MAX };
        let survey = self.subjects.survey(filters, (from, from == self.first_seq), subjects_max, budget);
        Ok(Start { from, block, survey })
    }

    /// The current summary that has message `seq`, if none of its live messages lies outside `seqs`.
    fn summary_within(
        &self,
        seq: StreamSeq,
        seqs: RangeInclusive<StreamSeq>,
        load: Load,
        budget: &mut Budget,
    ) -> Result<Option<Summarized>, Unavailable> {
        let is_wanted = |own: RangeInclusive<StreamSeq>, messages| {
            let common = *own.start().max(seqs.start())..=*own.end().min(seqs.end());
            self.live_count(common) == messages
        };
        let summary = self.history()?.summary(seq, &is_wanted, load)?;
        budget.spend(summary.as_ref().map_or(0, |summary| summary.subject_count() as u64 / 2));
        Ok(summary.and_then(|summary| summary.seqs().map(|seqs| (summary, seqs))))
    }

    fn collect_step<F: AsRef<[u8]>>(
        &self,
        filters: &[F],
        from: StreamSeq,
        load: Load,
        budget: &mut Budget,
        (found, max): (&mut Vec<StreamSeq>, usize),
    ) -> Result<StreamSeq, Unavailable> {
        self.find_step(filters, from, load, budget, |seq, _, _| {
            found.push(seq);
            found.len() < max
        })
    }

    /// Passes matches from `from` on to `each` while it returns true. Returns the sequence at which to continue.
    fn find_step<F: AsRef<[u8]>>(
        &self,
        filters: &[F],
        from: StreamSeq,
        load: Load,
        budget: &mut Budget,
        each: impl FnMut(StreamSeq, &[u8], &mut Budget) -> bool,
    ) -> Result<StreamSeq, Unavailable> {
        let (from, block) = match self.start(filters, from, budget) {
            Ok(Start { from, survey: Some(Survey { next, .. }), .. }) if next > from => return Ok(next),
            Ok(Start { from, block, .. }) => (from, block),
            Err(next) => return Ok(next),
        };
        let mut matcher = Matcher::new(filters);
        if let Some((summary, seqs)) = self.summary_within(from, from..=self.last_seq, load, budget)? {
            let firsts = summary.subjects().filter(|(subject, _)| matcher.covers(subject)).map(|(_, span)| span.first);
            let next = firsts.min().unwrap_or(seqs.end().next());
            if next > from {
                return Ok(next);
            }
        }
        let block = block.map_or_else(|| self.history()?.block(from, load), Ok)?;
        Ok(self.scan(&block, from, budget, |subject| matcher.covers(subject), each))
    }

    /// Counts matches from `from` on. Returns their number, and the sequence at which to continue.
    fn count_step<F: AsRef<[u8]>>(
        &self,
        filters: &[F],
        from: StreamSeq,
        load: Load,
        budget: &mut Budget,
    ) -> Result<(u64, StreamSeq), Unavailable> {
        let end = self.cold_end().unwrap_or_default();
        let (from, block) = match self.start(filters, from, budget) {
            Ok(Start { survey: Some(Survey { count: Some(count), .. }), .. }) => return Ok((count, end)),
            Ok(Start { from, block, .. }) => (from, block),
            Err(next) => return Ok((0, next)),
        };
        let mut matcher = Matcher::new(filters);
        if let Some((summary, seqs)) = self.summary_within(from, from..=self.last_seq, load, budget)? {
            let counts = summary.subjects().filter(|(subject, _)| matcher.covers(subject)).map(|(_, span)| span.count);
            return Ok((counts.sum(), seqs.end().next()));
        }
        let (block, mut count) = (block.map_or_else(|| self.history()?.block(from, load), Ok)?, 0);
        let add = |_, _: &[u8], _: &mut Budget| {
            count += 1;
            true
        };
        let next = self.scan(&block, from, budget, |subject| matcher.covers(subject), add);
        Ok((count, next))
    }

    /// Passes a block's live messages from `from` on to `each` while it returns true, if `wants` accepts their subject.
    /// Returns the sequence at which to continue.
    pub(super) fn scan(
        &self,
        ClosedBlock { index, seqs }: &ClosedBlock,
        from: StreamSeq,
        budget: &mut Budget,
        mut wants: impl FnMut(&[u8]) -> bool,
        mut each: impl FnMut(StreamSeq, &[u8], &mut Budget) -> bool,
    ) -> StreamSeq {
        let (mut verdicts, mut work) = (vec![None; index.subject_count()], 0);
        let stopped = index.records_from(from).find(|(seq, record)| {
            work += 1;
            let is_wanted = *verdicts[record.subject as usize].get_or_insert_with(|| {
                work += ENTRIES_PER_UNIT / 2;
                wants(index.subject(record.subject))
            });
            is_wanted && self.is_live(*seq) && !each(*seq, index.subject(record.subject), budget)
        });
        budget.spend(work / ENTRIES_PER_UNIT);
        stopped.map_or(*seqs.end(), |(seq, _)| seq).next()
    }

    /// Searches backward from the cold sequence `up_to`. For each subject that `wants` accepts, passes its last message
    /// within this step to `each`, newest first. Returns the sequence at which to continue, or `None` if no older
    /// message is live or `each` has returned false.
    pub(super) fn lasts_step(
        &self,
        up_to: StreamSeq,
        load: Load,
        budget: &mut Budget,
        mut wants: impl FnMut(&[u8]) -> bool,
        mut each: impl FnMut(StreamSeq, &[u8]) -> bool,
    ) -> Result<Option<StreamSeq>, Unavailable> {
        budget.spend(1);
        let Some(up_to) = self.last_live_up_to(up_to) else { return Ok(None) };
        let before = |seqs: &RangeInclusive<StreamSeq>| StreamSeq::new(seqs.start().get() - 1);
        if let Some((summary, seqs)) = self.summary_within(up_to, StreamSeq::FIRST..=up_to, load, budget)? {
            let mut lasts: Vec<_> = summary.subjects().filter(|(subject, _)| wants(subject)).collect();
            lasts.sort_unstable_by_key(|(_, span)| Reverse(span.last));
            return Ok(lasts.into_iter().all(|(subject, span)| each(span.last, subject)).then(|| before(&seqs)));
        }
        let ClosedBlock { index, seqs } = self.history()?.block(up_to, load)?;
        let (mut verdicts, mut work) = (vec![None; index.subject_count()], 0);
        let continues = index.records_up_to(up_to).all(|(seq, record)| {
            work += 1;
            let subject = || index.subject(record.subject);
            let is_wanted = verdicts[record.subject as usize].get_or_insert_with(|| {
                work += ENTRIES_PER_UNIT;
                wants(subject())
            });
            !(*is_wanted && self.is_live(seq) && std::mem::take(is_wanted)) || each(seq, subject())
        });
        budget.spend(work / ENTRIES_PER_UNIT);
        Ok(continues.then(|| before(&seqs)))
    }
}
