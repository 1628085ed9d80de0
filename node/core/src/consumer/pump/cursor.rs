//! Finds the next message to deliver for the first time, and counts how many remain.

use std::collections::VecDeque;

use roaring::RoaringTreemap;

use super::super::config::Filters;
use super::super::state::{ConsumerState, before};
use super::super::view::MessageView;
use crate::budget::Budget;
use crate::ids::StreamSeq;
use crate::memory::trim;
use crate::stream::StreamState;
use crate::subject_index::{PerSubject, Selection};

/// Matches that one index query asks for: few at first, and twice as many whenever a query finds all of them.
const AHEAD_MIN: usize = 64;
const AHEAD_MAX: usize = 4096;

/// How much of the stream is counted: matching messages in `cursor..through`.
#[derive(Clone, Copy, Debug)]
struct Counted {
    count: u64,
    through: StreamSeq,
}

/// A precomputed list of the next messages: the last of each subject, then matches that are expensive to search for.
/// Removed messages are dropped from it.
#[derive(Debug)]
struct Initial {
    seqs: RoaringTreemap,
    /// Those of `seqs` at or after the cursor.
    left: u64,
}

impl Initial {
    fn from(&self, seq: StreamSeq) -> impl Iterator<Item = StreamSeq> {
        let mut seqs = self.seqs.iter();
        seqs.advance_to(seq.get());
        seqs.map(StreamSeq::new).skip_while(move |found| *found < seq)
    }
}

/// Why a cursor in cold messages has not found the next match yet.
#[derive(Clone, Copy, Debug)]
pub(super) enum Stall {
    /// It needs another turn.
    Yield,
    /// The store has to finish a read first.
    Read,
    /// A block on the way cannot be read for now.
    Unreadable,
}

/// Walks forward over matching messages. Up to `initial_through`, it walks a list instead.
#[derive(Debug, Default)]
pub(super) struct Cursor {
    next: StreamSeq,
    /// The next matches; some may have been removed since.
    ahead: VecDeque<StreamSeq>,
    ahead_max: usize,
    /// Built on first use.
    initial: Option<Initial>,
    initial_through: Option<StreamSeq>,
    /// The end of the "last per subject" part.
    lasts_through: Option<StreamSeq>,
    /// Extends the list up to this sequence. The cursor does not move meanwhile.
    listing: Option<Box<(Selection, StreamSeq)>>,
    counted: Option<Counted>,
    /// The last message reported to [`Self::message_stored`].
    last_stored: Option<StreamSeq>,
    /// The consumer's backfill is delivered first. Its messages before this sequence are already assigned.
    backfill_next: StreamSeq,
    /// Set if [`Self::peek`] has returned `None` although there are matches.
    pub(super) stall: Option<Stall>,
    /// Whether the last [`Self::prepare`] has ended at a block that cannot be read.
    pub(super) cannot_count: bool,
}

impl Cursor {
    /// A cursor just after the last delivery in `state`.
    pub(super) fn at(state: &ConsumerState) -> Self {
        let next = state.delivered().stream.next();
        Self {
            next,
            ahead_max: AHEAD_MIN,
            initial_through: state.last_per_subject_through().filter(|through| next <= *through),
            lasts_through: state.last_per_subject_through(),
            backfill_next: StreamSeq::FIRST,
            ..Self::default()
        }
    }

    /// The first sequence that the cursor has not passed.
    pub(super) fn position(&self) -> StreamSeq {
        self.next
    }

    /// Whether the cursor is past a message whose first delivery the state does not have yet.
    pub(super) fn is_ahead_of_log(&self, seq: StreamSeq, state: &ConsumerState) -> bool {
        if seq > state.delivered().stream {
            seq < self.next
        } else {
            seq < self.backfill_next && state.is_backfill(seq)
        }
    }

    /// Does a slice of the work that makes [`Self::peek`] and [`Self::pending`] cheap, and returns whether they are.
    /// If not, and the budget is not spent, the store has to finish a read first.
    pub(super) fn prepare(&mut self, state: &ConsumerState, view: &dyn MessageView, budget: &mut Budget) -> bool {
        let Some(stream) = view.stream() else { return true };
        let failures = stream.failed_searches();
        let is_prepared = self.list_and_count(state, view, stream, budget);
        self.cannot_count = !is_prepared && stream.failed_searches() > failures;
        is_prepared
    }

    fn list_and_count(
        &mut self,
        state: &ConsumerState,
        view: &dyn MessageView,
        stream: &StreamState,
        budget: &mut Budget,
    ) -> bool {
        loop {
            if self.listing.is_none() {
                self.listing = self.next_listing(state, stream, view.next_seq(), budget).map(Box::new);
            }
            let Some((selection, through)) = self.listing.as_deref_mut() else {
                let through = self.tail_start();
                let Counted { count, through } = self.counted.get_or_insert(Counted { count: 0, through });
                return stream.count_cold(state.config().filters.as_slice(), (count, through), budget);
            };
            self.counted = None;
            let Some(mut seqs) = stream.select(selection, budget) else { return false };
            if let Some(earlier) = self.initial.take() {
                seqs |= earlier.seqs;
            }
            seqs.remove_range(..self.next.get());
            drop_superseded(&mut seqs, state, view);
            self.initial = Some(Initial { left: seqs.len(), seqs });
            self.initial_through = Some(*through);
            self.listing = None;
            self.ahead.clear();
        }
    }

    fn next_listing(
        &self,
        state: &ConsumerState,
        stream: &StreamState,
        visible_end: StreamSeq,
        budget: &mut Budget,
    ) -> Option<(Selection, StreamSeq)> {
        let (filters, last) = (state.config().filters.as_slice(), before(visible_end));
        if let Some(through) = self.initial_through.filter(|_| self.initial.is_none()) {
            // Later messages do not count, so that the list is the same whenever, and on whichever replica, it is built.
            let lasts = || Selection::new(filters, self.next..=through, PerSubject::LastUpTo(through));
            return (through <= last).then(|| (lasts(), through));
        }
        let from = self.tail_start();
        if stream.is_cold(filters, from) {
            return None;
        }
        let cost = stream.query_cost(filters, from);
        if budget.fits(cost) || last < from {
            budget.spend(cost);
            return None;
        }
        Some((Selection::new(filters, from..=last, PerSubject::All), last))
    }

    /// The next message to deliver for the first time.
    pub(super) fn peek(&mut self, state: &ConsumerState, view: &dyn MessageView) -> Option<StreamSeq> {
        if let left @ 1.. = self.backfill_left(state) {
            return state.backfill.select(state.backfill.len() - left).map(StreamSeq::new);
        }
        while self.ahead.pop_front_if(|seq| !view.contains(*seq)).is_some() {}
        if self.ahead.is_empty() {
            self.look_ahead(state, view);
        }
        self.ahead.front().copied()
    }

    #[inline]
    fn backfill_left(&self, state: &ConsumerState) -> u64 {
        let backfill = &state.backfill;
        if backfill.is_empty() { 0 } else { backfill.len() - backfill.rank(before(self.backfill_next).get()) }
    }

    fn look_ahead(&mut self, state: &ConsumerState, view: &dyn MessageView) {
        self.load_initial(state, view);
        if self.initial_through.is_some() {
            let Some(initial) = &self.initial else { return };
            self.ahead.extend(initial.from(self.next).filter(|seq| view.contains(*seq)).take(AHEAD_MAX));
            if !self.ahead.is_empty() {
                return;
            }
            self.end_initial();
        }
        // The count saves a search to the end of the stream for matches that do not exist.
        let left = usize::try_from(self.count_tail(state, view)).unwrap_or(usize::MAX);
        if left == 0 {
            self.next = self.next.max(view.next_seq());
            return;
        }
        let (filters, max) = (&state.config().filters, left.min(self.ahead_max));
        if let Some(stream) = view.stream().filter(|stream| stream.is_cold(filters.as_slice(), self.next)) {
            let failures = stream.failed_searches();
            match stream.find_cold(filters.as_slice(), self.next, max, &mut Budget::slice()) {
                Some((found, next)) if found.is_empty() => (self.next, self.stall) = (next, Some(Stall::Yield)),
                Some((found, _)) => self.ahead = found.into(),
                None if stream.failed_searches() > failures => self.stall = Some(Stall::Unreadable),
                None => self.stall = Some(Stall::Read),
            }
        } else {
            self.ahead = view.matching_from(filters, self.next, max).into();
        }
        self.ahead_max = (self.ahead.len() * 2).clamp(AHEAD_MIN, AHEAD_MAX);
    }

    /// Moves past the peeked message.
    pub(super) fn advance(&mut self, seq: StreamSeq) {
        // Only the backfill lies behind the cursor.
        if seq < self.next {
            self.backfill_next = seq.next();
            return;
        }
        let peeked = self.ahead.pop_front();
        debug_assert_eq!(peeked, Some(seq), "the cursor passes only the message that it has peeked");
        self.next = seq.next();
        if let Some(initial) = &mut self.initial {
            initial.left = initial.left.saturating_sub(1);
            if initial.left == 0 {
                self.end_initial();
            }
        } else if let Some(counted) = &mut self.counted {
            // The count may end before the messages that are already in `ahead`.
            (counted.count, counted.through) = (counted.count.saturating_sub(1), counted.through.max(self.next));
        }
    }

    /// As [`Self::advance`], for a consumer that may defer the message. That adds it to the backfill, where the cursor
    /// must not find it again.
    pub(super) fn advance_in_order(&mut self, seq: StreamSeq) {
        self.advance(seq);
        self.backfill_next = seq.next();
    }

    /// Matching messages never delivered. While they [cannot be counted](Self::cannot_count), every message matches.
    pub(super) fn pending(&mut self, state: &ConsumerState, view: &dyn MessageView) -> u64 {
        if self.cannot_count {
            return self.backfill_left(state) + view.count_matching(&Filters::default(), self.next);
        }
        self.load_initial(state, view);
        let backfill = self.backfill_left(state);
        let pending = backfill + self.count_tail(state, view) + self.initial.as_ref().map_or(0, |initial| initial.left);
        // Zero tells a watcher that it has every key, so a value that replaced another and is not durable yet counts.
        if pending == 0 && state.last_per_subject_through().is_some() {
            return view.count_withheld(&state.config().filters);
        }
        pending
    }

    fn count_tail(&mut self, state: &ConsumerState, view: &dyn MessageView) -> u64 {
        let through = self.tail_start();
        let counted = self.counted.get_or_insert(Counted { count: 0, through });
        let next_seq = view.next_seq();
        if counted.through < next_seq {
            counted.count += view.count_matching(&state.config().filters, counted.through);
            counted.through = next_seq;
        }
        counted.count
    }

    /// A matching message was stored. If every one is reported, the messages between them are never searched.
    pub(super) fn message_stored(&mut self, seq: StreamSeq) {
        if let Some(previous) = self.last_stored.replace(seq)
            && let Some(counted) = self.counted.as_mut().filter(|counted| previous < counted.through)
        {
            counted.through = counted.through.max(seq);
            if counted.count == 0 && self.initial_through.is_none() && self.listing.is_none() {
                self.next = self.next.max(seq);
            }
        }
    }

    /// A matching message was removed.
    pub(super) fn message_removed(&mut self, seq: StreamSeq) {
        if seq < self.tail_start() {
            self.messages_removed(seq, seq);
        } else if let Some(counted) = self.counted.as_mut().filter(|counted| seq < counted.through) {
            counted.count = counted.count.saturating_sub(1);
        }
    }

    /// Messages `first..=last` were removed, matching or not.
    pub(super) fn messages_removed(&mut self, first: StreamSeq, last: StreamSeq) {
        if last >= self.tail_start() {
            self.counted = None;
        }
        if let Some(initial) = self.initial.as_mut().filter(|_| last >= self.next) {
            initial.left -= initial.seqs.remove_range(first.max(self.next).get()..=last.get());
        }
    }

    /// Any messages may have been removed.
    pub(super) fn recount(&mut self) {
        self.counted = None;
        self.initial = None;
        self.listing = None;
        self.initial_through = self.lasts_through.filter(|through| self.next <= *through);
        self.ahead.clear();
    }

    /// The first message of the "last per subject" part, while it lasts and once it was looked up.
    pub(super) fn first_initial(&self) -> Option<StreamSeq> {
        self.initial.as_ref()?.from(self.next).next().filter(|first| Some(*first) <= self.lasts_through)
    }

    fn tail_start(&self) -> StreamSeq {
        self.initial_through.map_or(self.next, StreamSeq::next)
    }

    /// Waits until all of the initial part is visible: a subject whose last message is withheld would be missed.
    fn load_initial(&mut self, state: &ConsumerState, view: &dyn MessageView) {
        let Some(through) = self.initial_through.filter(|through| self.initial.is_none() && *through < view.next_seq())
        else {
            return;
        };
        let lasts = view.last_per_subject_up_to(&state.config().filters, through).into_iter();
        let mut seqs: RoaringTreemap = lasts.filter(|seq| self.next <= *seq).map(StreamSeq::get).collect();
        drop_superseded(&mut seqs, state, view);
        self.initial = Some(Initial { left: seqs.len(), seqs });
    }

    /// The matches that are dropped because memory `is_short` are searched for again.
    pub(super) fn trim(&mut self, is_short: bool) {
        if is_short && self.ahead.len() > AHEAD_MIN {
            self.ahead.truncate(AHEAD_MIN);
            // The next search doubles it again, so only a consumer that uses its matches keeps finding many.
            self.ahead_max = (self.ahead_max / 4).max(AHEAD_MIN);
        }
        trim!(self.ahead);
    }

    fn end_initial(&mut self) {
        self.next = self.next.max(self.tail_start());
        self.initial_through = None;
        self.initial = None;
        self.ahead = VecDeque::new();
    }
}

/// It asks the stream, because the `state` of a local consumer is a copy that no entry updates.
fn drop_superseded(seqs: &mut RoaringTreemap, state: &ConsumerState, view: &dyn MessageView) {
    if let Some(consumers) = view.stream().map(StreamState::consumers)
        && let Some(id) = consumers.id_of(&state.config().name)
    {
        consumers.drop_superseded(id, seqs);
    }
}
