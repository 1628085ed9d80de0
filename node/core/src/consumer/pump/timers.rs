//! The redelivery timers of pending messages.
//!
//! All messages have the same ack wait, so most due times arrive in order and go to a queue. Those that arrive out of
//! order (nak delays, backoff, progress) go to a heap. Timers are never searched or cancelled: one whose message is
//! settled or has a new due time is dropped when it reaches the front.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use super::super::state::ConsumerState;
use crate::ids::{StreamSeq, Timestamp};
use crate::memory::trim;

type Entry = (Timestamp, StreamSeq);

/// Stale entries tolerated beside the live ones before a sweep.
const STALE_MAX: usize = 1024;
/// The most entries that one turn loads, and the most that it takes or drops.
const TURN_MAX: usize = 8192;

#[derive(Debug, Default)]
pub(super) struct Timers {
    in_order: VecDeque<Entry>,
    others: BinaryHeap<Reverse<Entry>>,
    /// Pending messages from this one on have no entry yet.
    unloaded: Option<StreamSeq>,
    /// Entries taken or dropped in this turn.
    popped: usize,
}

impl Timers {
    /// A timer for every pending message. The next turns load them.
    pub(super) fn of(state: &ConsumerState) -> Self {
        Self { unloaded: state.iter_pending().next().map(|entry| entry.seq), ..Self::default() }
    }

    /// Starts a turn, and returns how many entries it loaded.
    pub(super) fn begin_turn(&mut self, state: &ConsumerState) -> usize {
        self.popped = 0;
        let Some(from) = self.unloaded.take() else { return 0 };
        let mut entries = state.pending.iter_from(from).map(|entry| (entry.due, entry.seq));
        let mut loaded: Vec<Entry> = entries.by_ref().take(TURN_MAX).collect();
        loaded.sort_unstable();
        loaded.iter().for_each(|&(due, seq)| self.push(due, seq));
        self.unloaded = entries.next().map(|(_, seq)| seq);
        loaded.len()
    }

    pub(super) fn push(&mut self, due: Timestamp, seq: StreamSeq) {
        if self.unloaded.is_some_and(|from| from <= seq) {
            return;
        }
        if self.in_order.back().is_none_or(|(last, _)| *last <= due) {
            self.in_order.push_back((due, seq));
        } else {
            self.others.push(Reverse((due, seq)));
        }
    }

    /// Takes a message that is due.
    pub(super) fn pop_due(&mut self, state: &ConsumerState, now: Timestamp) -> Option<StreamSeq> {
        self.drop_stale(state);
        let (due, seq) = self.head()?;
        if due > now || self.popped >= TURN_MAX {
            return None;
        }
        self.popped += 1;
        if self.in_order.front() == Some(&(due, seq)) {
            self.in_order.pop_front();
        } else {
            self.others.pop();
        }
        Some(seq)
    }

    /// Whether this turn may have left messages that are due to the next.
    pub(super) fn is_behind(&self) -> bool {
        self.unloaded.is_some() || self.popped >= TURN_MAX
    }

    /// The earliest due time; may be that of a message settled meanwhile.
    pub(super) fn next(&self, state: &ConsumerState) -> Option<Timestamp> {
        if self.is_behind() {
            return Some(Timestamp::ZERO);
        }
        if state.pending_count() == 0 {
            return None;
        }
        self.head().map(|(due, _)| due)
    }

    fn head(&self) -> Option<Entry> {
        let queued = self.in_order.front().copied();
        let heaped = self.others.peek().map(|Reverse(entry)| *entry);
        match (queued, heaped) {
            (Some(a), Some(b)) => Some(a.min(b)),
            (a, b) => a.or(b),
        }
    }

    fn drop_stale(&mut self, state: &ConsumerState) {
        let live = |(due, seq): &Entry| state.pending(*seq).is_some_and(|entry| entry.due == *due);
        // A message that stays unacknowledged at the front would let stale entries pile up behind it, so it moves to
        // the heap.
        let most = state.pending_count() * 2 + STALE_MAX;
        while self.popped < TURN_MAX {
            let is_crowded = self.in_order.len() > most;
            if let Some(entry) = self.in_order.pop_front_if(|entry| is_crowded || !live(entry)) {
                self.others.extend((is_crowded && live(&entry)).then_some(Reverse(entry)));
            } else if self.others.peek().is_some_and(|Reverse(entry)| !live(entry)) {
                self.others.pop();
            } else {
                break;
            }
            self.popped += 1;
        }
        if self.popped < TURN_MAX && self.others.len() > most {
            self.others.retain(|Reverse(entry)| live(entry));
        }
    }

    pub(super) fn trim(&mut self) {
        trim!(self.in_order, self.others);
    }
}
