//! Queries by filter. Each takes the cheapest of three routes: visit the matching subjects, combine timeline columns,
//! or scan timeline rows.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Range;

use headwater_protocol::subject;
use roaring::RoaringBitmap;
use smallvec::SmallVec;

use super::matcher::{LINEAR_MAX, Matcher};
use super::plan::Plan;
use super::timeline::{Columns, EVERY_ROW, Row, selects};
use super::{SMALL_MAX, SubjectIndex, WildcardIndex};
use crate::ids::StreamSeq;
use crate::seq_set::SeqSet;

/// Sequences in the order of the search. A single result needs no allocation.
type Found = SmallVec<[StreamSeq; 1]>;

type Subjects<'a> = Box<dyn Iterator<Item = (&'a [u8], &'a SeqSet)> + 'a>;

/// Which matches a search returns.
#[derive(Clone, Copy, Debug)]
enum Wanted {
    /// The lowest, up to this many.
    First(usize),
    Last,
}

impl Wanted {
    fn count(self) -> usize {
        match self {
            Self::First(max) => max,
            Self::Last => 1,
        }
    }

    /// Iterates from the end at which the wanted items are.
    fn walk<T>(self, mut ascending: impl DoubleEndedIterator<Item = T>) -> impl Iterator<Item = T> {
        std::iter::from_fn(move || match self {
            Self::First(_) => ascending.next(),
            Self::Last => ascending.next_back(),
        })
    }

    /// Picks from the sequences in `seqs` of disjoint sets.
    fn merge<'a>(self, sets: impl Iterator<Item = &'a SeqSet>, seqs: &Range<u64>) -> Found {
        let (first, last) = (StreamSeq::new(seqs.start), StreamSeq::new(seqs.end.saturating_sub(1)));
        let inside = |seq: &StreamSeq| seqs.contains(&seq.get());
        match self {
            _ if seqs.is_empty() => Found::new(),
            Self::Last => sets.filter_map(|set| set.last_up_to(last)).max().into_iter().filter(inside).collect(),
            Self::First(1) => sets.filter_map(|set| set.next_from(first)).min().into_iter().filter(inside).collect(),
            Self::First(max) => {
                let sets: Vec<&SeqSet> = sets.collect();
                let mut heads: BinaryHeap<_> = sets
                    .iter()
                    .enumerate()
                    .filter_map(|(at, set)| Some(Reverse((set.next_from(first)?, at))))
                    .collect();
                let ascending = std::iter::from_fn(|| {
                    let Reverse((seq, at)) = heads.pop()?;
                    heads.extend(sets[at].next_after(seq).map(|next| Reverse((next, at))));
                    Some(seq)
                });
                ascending.take_while(inside).take(max).collect()
            }
        }
    }
}

fn are_literal<F: AsRef<[u8]>>(filters: &[F]) -> bool {
    !filters.is_empty() && filters.iter().all(|f| !f.as_ref().is_empty() && !subject::has_wildcards(f.as_ref()))
}

type SubjectCounts = Vec<(Box<[u8]>, u64)>;

impl SubjectIndex {
    /// Subjects a filter covers, in unspecified order.
    pub fn by_filter<'a>(&'a self, filter: &'a [u8]) -> Box<dyn Iterator<Item = (&'a [u8], &'a SeqSet)> + 'a> {
        self.look_up(&[filter])
            .unwrap_or_else(|| Box::new(self.iter().filter(move |(subject, _)| super::covers_any(&[filter], subject))))
    }

    /// Subjects that any of the filters covers, each once, in unspecified order. An empty list covers all.
    pub fn by_filters<'a, F: AsRef<[u8]>>(
        &'a self,
        filters: &'a [F],
    ) -> Box<dyn Iterator<Item = (&'a [u8], &'a SeqSet)> + 'a> {
        self.look_up(filters).unwrap_or_else(|| {
            let mut matcher = Matcher::new(filters);
            Box::new(self.iter().filter(move |(subject, _)| matcher.covers(subject)))
        })
    }

    /// The lowest message at or above `from` that a filter covers.
    pub fn next_matching<F: AsRef<[u8]>>(&self, filters: &[F], from: StreamSeq) -> Option<StreamSeq> {
        self.first_matches(filters, from, 1).pop()
    }

    /// The lowest `max` messages at or above `from` that a filter covers, ascending.
    pub fn matching_from<F: AsRef<[u8]>>(&self, filters: &[F], from: StreamSeq, max: usize) -> Vec<StreamSeq> {
        self.first_matches(filters, from, max).into_vec()
    }

    /// The highest message at or below `up_to` that a filter covers.
    pub fn last_matching<F: AsRef<[u8]>>(&self, filters: &[F], up_to: StreamSeq) -> Option<StreamSeq> {
        let seqs = 0..up_to.get().saturating_add(1);
        let Some(wildcards) = self.wildcards_for(filters) else {
            return Wanted::Last.merge(self.sets(filters), &seqs).pop();
        };
        let cold = 0..seqs.end.min(self.cold_end().map_or(0, StreamSeq::get));
        let early = cold.end..seqs.end.min(wildcards.timeline.span().start);
        let late = self.search(wildcards, filters, &seqs, Wanted::Last).pop();
        late.or_else(|| Wanted::Last.merge(self.early_sets(filters, early.clone()), &early).pop())
            .or_else(|| self.cold_end().and_then(|_| Wanted::Last.merge(self.sets(filters), &cold).pop()))
    }

    /// How many messages at or above `from` a filter covers.
    pub fn count_matching<F: AsRef<[u8]>>(&self, filters: &[F], from: StreamSeq) -> u64 {
        let Some(wildcards) = self.wildcards_for(filters) else {
            return self.sets(filters).map(|set| set.count_from(from)).sum();
        };
        let early = from.get()..wildcards.timeline.span().start;
        let counts = self.early_sets(filters, early.clone()).map(|set| set.count_in(early.clone()));
        counts.sum::<u64>() + self.count_rows(wildcards, filters, from)
    }

    /// The last message at or below `up_to` of every subject that a filter covers, in sequence order.
    pub fn last_per_subject<F: AsRef<[u8]>>(&self, filters: &[F], up_to: StreamSeq) -> Vec<StreamSeq> {
        let mut lasts: Vec<StreamSeq> = self.sets(filters).filter_map(|set| set.last_up_to(up_to)).collect();
        lasts.sort_unstable();
        lasts
    }

    /// Message count of every subject that the filter covers, sorted by subject.
    pub fn subjects_matching(&self, filter: &[u8]) -> Vec<(Box<[u8]>, u64)> {
        self.subjects_page(filter, 0, usize::MAX).1
    }

    /// The length of [`subjects_matching`](Self::subjects_matching), and up to `limit` of its items from `offset` on.
    /// Only those are sorted and copied.
    pub fn subjects_page(&self, filter: &[u8], offset: usize, limit: usize) -> (usize, SubjectCounts) {
        let counts = self.by_filter(filter).map(|(subject, seqs)| (subject, seqs.len() + self.omitted(subject)));
        let mut counts: Vec<_> = counts.collect();
        let total = counts.len();
        if (1..total).contains(&offset) {
            counts.select_nth_unstable(offset);
        }
        let rest = &mut counts[offset.min(total)..];
        let page = if limit < rest.len() { rest.select_nth_unstable(limit).0 } else { rest };
        page.sort_unstable();
        (total, page.iter().map(|&(subject, count)| (subject.into(), count)).collect())
    }

    /// Whether a quick check proves that the filters cover every subject.
    pub(crate) fn is_covered_by<F: AsRef<[u8]>>(&self, filters: &[F]) -> bool {
        filters.len() <= LINEAR_MAX
            && match &self.wildcards {
                Some(wildcards) => {
                    !are_literal(filters) && Plan::new(self, &wildcards.terms, filters).covers_everything()
                }
                None => self.iter().all(|(subject, _)| super::covers_any(filters, subject)),
            }
    }

    fn wildcards_for<F: AsRef<[u8]>>(&self, filters: &[F]) -> Option<&WildcardIndex> {
        self.wildcards.as_deref().filter(|_| !are_literal(filters))
    }

    /// The subjects that the filters cover, or `None` if every subject has to be tested.
    fn look_up<'a, F: AsRef<[u8]>>(&'a self, filters: &[F]) -> Option<Subjects<'a>> {
        if are_literal(filters) {
            let slots = filters.iter().filter_map(|filter| self.slot_of(filter.as_ref()));
            let mut slots: SmallVec<[u32; 4]> = slots.collect();
            slots.sort_unstable();
            slots.dedup();
            return Some(self.items(slots.into_iter()));
        }
        Some(self.items(Plan::new(self, &self.wildcards.as_ref()?.terms, filters).slots().into_iter()))
    }

    /// The slots of the subjects that the filters cover, unless finding them would visit more than `max`.
    pub(super) fn matching_slots<F: AsRef<[u8]>>(&self, filters: &[F], max: usize) -> Option<RoaringBitmap> {
        if are_literal(filters) {
            let slots = filters.iter().filter_map(|filter| self.slot_of(filter.as_ref()));
            return (filters.len() <= max).then(|| slots.collect());
        }
        let Some(wildcards) = &self.wildcards else {
            let mut matcher = Matcher::new(filters);
            let matches = |slot: &u32| self.slab.subject(*slot).is_some_and(|subject| matcher.covers(subject));
            return (self.len as usize <= max).then(|| self.slab.allocated().filter(matches).collect());
        };
        let plan = Plan::new(self, &wildcards.terms, filters);
        (plan.candidates() <= max).then(|| plan.slots())
    }

    fn items<'a>(&'a self, slots: impl Iterator<Item = u32> + 'a) -> Subjects<'a> {
        Box::new(slots.filter_map(|slot| self.slab.item(slot)))
    }

    fn sets<'a, F: AsRef<[u8]>>(&'a self, filters: &'a [F]) -> impl Iterator<Item = &'a SeqSet> {
        self.by_filters(filters).map(|(_, set)| set)
    }

    /// The matching subjects that can have messages in `early`, a range below the start of the timeline. The index
    /// was small then, so they are in the first slots.
    fn early_sets<F: AsRef<[u8]>>(&self, filters: &[F], early: Range<u64>) -> impl Iterator<Item = &SeqSet> {
        let mut matcher = Matcher::new(filters);
        (0..if early.is_empty() { 0 } else { SMALL_MAX })
            .filter_map(|slot| self.slab.item(slot))
            .filter(move |(subject, set)| {
                set.first().is_some_and(|seq| seq.get() < early.end) && matcher.covers(subject)
            })
            .map(|(_, set)| set)
    }

    /// The subjects of a plan, except those that `any_of` selects.
    fn other_sets(&self, plan: &Plan<'_>, any_of: &[Columns]) -> impl Iterator<Item = &SeqSet> {
        let entries = plan.slots().into_iter().filter_map(|slot| self.slab.get(slot));
        entries.filter(move |entry| !selects(any_of, entry.columns)).map(|entry| &entry.seqs)
    }

    fn row_matcher<F: AsRef<[u8]>>(&self, filters: &[F]) -> impl FnMut(&Row) -> bool {
        let mut matcher = Matcher::new(filters);
        move |row| self.slab.subject(row.slot).is_some_and(|subject| matcher.covers(subject))
    }

    fn first_matches<F: AsRef<[u8]>>(&self, filters: &[F], from: StreamSeq, max: usize) -> Found {
        let seqs = from.get()..u64::MAX;
        let Some(wildcards) = self.wildcards_for(filters) else {
            return Wanted::First(max).merge(self.sets(filters), &seqs);
        };
        let early = seqs.start..wildcards.timeline.span().start;
        let mut found = Wanted::First(max).merge(self.early_sets(filters, early.clone()), &early);
        if found.len() < max {
            found.extend(self.search(wildcards, filters, &seqs, Wanted::First(max - found.len())));
        }
        found
    }

    /// Searches the messages that have rows in the timeline.
    fn search<F: AsRef<[u8]>>(
        &self,
        wildcards: &WildcardIndex,
        filters: &[F],
        seqs: &Range<u64>,
        wanted: Wanted,
    ) -> Found {
        let WildcardIndex { terms, timeline } = wildcards;
        let seqs = timeline.clamp(seqs);
        let seq_of = |row: Row| StreamSeq::new(row.seq);
        // Gives up after `budget` rows.
        let scan = |budget: usize| {
            let mut rows = wanted.walk(timeline.rows(EVERY_ROW, seqs.clone(), &self.slab));
            let matching = rows.by_ref().take(budget).filter(self.row_matcher(filters));
            let found: Found = matching.map(seq_of).take(wanted.count()).collect();
            (found.len() == wanted.count() || rows.next().is_none()).then_some(found)
        };
        // A consumer that has caught up needs no plan.
        if timeline.rows_at_most(&seqs) <= LINEAR_MAX as u64
            && let Some(found) = scan(LINEAR_MAX)
        {
            return found;
        }
        let mut plan = Plan::new(self, terms, filters);
        let any_of = plan.take_columns(seqs.start, timeline.chunks_in(&seqs).len());
        // The density of matches is unknown, so scan until that has cost as much as visiting the subjects would.
        let candidates = plan.candidates();
        if candidates as u64 > timeline.rows_at_most(&seqs).min(wanted.count() as u64)
            && let Some(found) = scan(candidates)
        {
            return found;
        }
        let mut found = wanted.merge(self.other_sets(&plan, &any_of), &seqs);
        if any_of.is_empty() {
            return found;
        }
        found.extend(wanted.walk(timeline.rows(&any_of, seqs, &self.slab)).map(seq_of).take(wanted.count()));
        found.sort();
        wanted.walk(found.into_iter()).take(wanted.count()).collect()
    }

    /// Counts the messages that have rows in the timeline.
    fn count_rows<F: AsRef<[u8]>>(&self, wildcards: &WildcardIndex, filters: &[F], from: StreamSeq) -> u64 {
        let WildcardIndex { terms, timeline } = wildcards;
        let seqs = timeline.clamp(&(from.get()..u64::MAX));
        let scan =
            || timeline.rows(EVERY_ROW, seqs.clone(), &self.slab).filter(self.row_matcher(filters)).count() as u64;
        let rows = timeline.rows_at_most(&seqs);
        if rows <= LINEAR_MAX as u64 {
            return scan();
        }
        let mut plan = Plan::new(self, terms, filters);
        let any_of = plan.take_columns(seqs.start, timeline.chunks_in(&seqs).len());
        // Testing a row costs several times as much as counting a subject's messages.
        if rows * 4 < plan.candidates() as u64 {
            return scan();
        }
        let others: u64 = self.other_sets(&plan, &any_of).map(|set| set.count_from(StreamSeq::new(seqs.start))).sum();
        others + if any_of.is_empty() { 0 } else { timeline.count(&any_of, seqs, &self.slab) }
    }
}
