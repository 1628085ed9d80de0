//! All pumps of a stream's leader. A pump is polled only when it has input, a matching message or a deadline, so idle
//! consumers cost a publish nothing.

use std::collections::{BTreeMap, BTreeSet};

use super::super::op::{ConsumerId, ConsumerOp};
use super::super::set::{ConsumerSet, REMOVED_MAX};
use super::super::view::{LiveMessages, MessageView};
use super::permits::HeldPermits;
use super::{ConsumerPump, Listeners, Notice, PumpAction, Tracking};
use crate::budget::Budget;
use crate::ids::{StreamSeq, Timestamp};
use crate::memory::{GroupBudget, Pressure};

#[derive(Debug)]
struct Slot {
    pump: ConsumerPump,
    /// Its entry in `deadlines`.
    deadline: Option<Timestamp>,
    /// No message after this one matches.
    last_match: StreamSeq,
    /// Whether messages were unacknowledged at the last poll.
    had_pending: bool,
}

/// The pumps of all consumers of one stream, and which of them need a poll.
#[derive(Debug, Default)]
pub struct PumpSet {
    slots: BTreeMap<ConsumerId, Box<Slot>>,
    due: BTreeSet<ConsumerId>,
    deadlines: BTreeSet<(Timestamp, ConsumerId)>,
    /// Pumps that want a message that is stored and not yet durable enough to be seen.
    withheld: BTreeSet<ConsumerId>,
    /// Pumps whose next message is being loaded from disk.
    reading: BTreeSet<ConsumerId>,
    /// Where the visible messages ended at the last poll.
    visible_end: StreamSeq,
    /// The [`Listeners::generation`] of the last sweep.
    swept: u64,
    /// The pump at which an unfinished sweep continues.
    unswept: Option<ConsumerId>,
    /// The pump that was polled last: the next turn begins after it.
    polled: Option<ConsumerId>,
    /// The pumps that were polled since their buffers were last trimmed.
    untrimmed: BTreeSet<ConsumerId>,
    /// Whether the node was short of memory at that time.
    was_short: bool,
    parked: bool,
    budget: Option<GroupBudget>,
    permits: HeldPermits,
}

/// Actions after which a turn polls no further pump, so that other work on the thread gets its share.
const TURN_ACTIONS_MAX: usize = 4096;
/// The same for the bytes of deliveries.
const TURN_BYTES_MAX: usize = 4 << 20;
/// The work of a poll that finds nothing to do.
const POLL_UNITS: u64 = 16;
/// The work of looking up the subscribers of one request.
const LOOKUP_UNITS: u64 = 4;

impl PumpSet {
    /// Makes the pumps that are inserted from now on obey `budget`.
    pub fn set_budget(&mut self, budget: GroupBudget) {
        self.budget = Some(budget);
    }

    /// Whether there is no pump.
    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// Whether a poll may have something to do before the next deadline.
    pub fn has_work(&self) -> bool {
        !self.due.is_empty() || !self.withheld.is_empty()
    }

    /// Adds or replaces a pump. `last_seq` is the stream's.
    pub fn insert(&mut self, mut pump: ConsumerPump, last_seq: StreamSeq) {
        pump.set_budget(self.budget.clone());
        let id = pump.id();
        self.remove(id);
        self.slots.insert(id, Box::new(Slot { pump, deadline: None, last_match: last_seq, had_pending: false }));
        self.due.insert(id);
    }

    /// Takes a pump out.
    pub fn remove(&mut self, id: ConsumerId) -> Option<ConsumerPump> {
        let slot = self.slots.remove(&id)?;
        if let Some(deadline) = slot.deadline {
            self.deadlines.remove(&(deadline, id));
        }
        Some(slot.pump)
    }

    /// Takes all pumps out.
    pub fn into_pumps(self) -> impl Iterator<Item = ConsumerPump> {
        self.slots.into_values().map(|slot| slot.pump)
    }

    /// A pump, to read.
    pub fn get(&self, id: ConsumerId) -> Option<&ConsumerPump> {
        self.slots.get(&id).map(|slot| &slot.pump)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &ConsumerPump> {
        self.slots.values().map(|slot| &slot.pump)
    }

    /// A pump, for a change that needs no poll.
    pub fn get_mut(&mut self, id: ConsumerId) -> Option<&mut ConsumerPump> {
        self.slots.get_mut(&id).map(|slot| &mut slot.pump)
    }

    /// A pump, to give it input. The next turn polls it.
    pub fn wake(&mut self, id: ConsumerId) -> Option<&mut ConsumerPump> {
        let slot = self.slots.get_mut(&id)?;
        self.due.insert(id);
        Some(&mut slot.pump)
    }

    /// A read has finished, so the pumps that wait for one try again.
    pub fn wake_readers(&mut self) {
        self.due.append(&mut self.reading);
    }

    /// An entry stored these messages, up to `last`. Every such entry must be reported, before what it removed.
    pub fn messages_stored<'a>(
        &mut self,
        consumers: &ConsumerSet,
        messages: impl Iterator<Item = (StreamSeq, &'a [u8])>,
        last: StreamSeq,
    ) {
        let mut note = |id: ConsumerId, seq: StreamSeq, is_filtered: bool| {
            let Some(slot) = self.slots.get_mut(&id) else { return };
            slot.last_match = seq;
            if is_filtered {
                slot.pump.cursor.message_stored(seq);
            }
            if slot.pump.requests.wants() {
                self.due.insert(id);
            }
        };
        for id in &consumers.lookup.unfiltered {
            note(*id, last, false);
        }
        if consumers.lookup.has_filtered() {
            for (seq, subject) in messages {
                for id in consumers.lookup.matching(subject) {
                    note(id, seq, true);
                }
            }
        }
    }

    /// The entry that was just applied removed these ranges.
    pub fn messages_removed(
        &mut self,
        consumers: &ConsumerSet,
        live: &dyn LiveMessages,
        ranges: impl ExactSizeIterator<Item = (StreamSeq, StreamSeq)> + Clone,
    ) {
        let highest = ranges.clone().map(|(_, last)| last).max();
        let recount = |pump: &mut ConsumerPump| {
            // Counting cold messages again would read their indexes.
            if highest.is_none_or(|highest| highest >= pump.cursor.position()) {
                pump.cursor.recount();
            }
            pump.in_flight.settling.retain(|seq| live.contains(*seq));
            pump.keys_removed(StreamSeq::ZERO, highest.unwrap_or_default(), |seq| !live.contains(seq));
        };
        let Some(matches) = consumers.lookup.removed.as_ref().filter(|_| consumers.lookup.abandoned_unlisted == 0)
        else {
            for (id, _) in consumers.iter() {
                self.note_removal(id, recount);
            }
            return;
        };
        // An update may have taken the subject of a pending message out of its consumer's filters.
        for (id, entry) in &consumers.lookup.abandoned {
            self.note_removal(*id, |pump| pump.key_removed(entry.seq));
        }
        for (id, seq) in matches {
            self.note_removal(*id, |pump| {
                pump.cursor.message_removed(*seq);
                pump.in_flight.settling.remove(seq);
                pump.key_removed(*seq);
            });
        }
        let unfiltered = &consumers.lookup.unfiltered;
        for id in unfiltered {
            if ranges.len() * unfiltered.len() < REMOVED_MAX {
                self.note_removal(*id, |pump| {
                    ranges.clone().for_each(|(first, last)| pump.messages_removed(first, last))
                });
            } else {
                self.note_removal(*id, recount);
            }
        }
    }

    /// A removal can free capacity under `max_ack_pending` or start the inactivity timer. Pumps for which it does
    /// neither are not woken.
    fn note_removal(&mut self, id: ConsumerId, update: impl FnOnce(&mut ConsumerPump)) {
        let Some(slot) = self.slots.get_mut(&id) else { return };
        update(&mut slot.pump);
        let is_behind = slot.pump.cursor.position() <= slot.last_match;
        if slot.had_pending || (is_behind && slot.pump.requests.wants()) {
            self.due.insert(id);
        }
    }

    /// Stops delivery for a planned leadership transfer, and returns the operations that log the positions kept in
    /// memory. Without them, SDKs would resume a key listing by sequence, count old revisions as keys and end it early.
    pub fn park(&mut self, now: Timestamp) -> Vec<ConsumerOp> {
        self.parked = true;
        self.slots.values().filter_map(|slot| slot.pump.position_op(slot.pump.local.as_ref()?, now)).collect()
    }

    /// Resumes delivery after a transfer that failed.
    pub fn unpark(&mut self) {
        self.parked = false;
        self.wake_all();
    }

    /// Makes the next turn poll every pump.
    #[doc(hidden)]
    pub fn wake_all(&mut self) {
        self.due.extend(self.slots.keys());
    }

    /// Closes requests whose subscriber is gone, if any subscription has changed since the last call.
    pub fn sweep(&mut self, listeners: &dyn Listeners, now: Timestamp) {
        self.sweep_within(listeners, now, Budget::unlimited());
    }

    /// Begins or continues a [sweep](Self::sweep), and pauses it between two pumps once `work` is spent.
    #[doc(hidden)]
    pub fn sweep_within(&mut self, listeners: &dyn Listeners, now: Timestamp, mut work: Budget) {
        let generation = listeners.generation();
        let first = match self.unswept.take() {
            Some(id) => id,
            None if std::mem::replace(&mut self.swept, generation) == generation => return,
            None => ConsumerId::new(0),
        };
        for (id, slot) in self.slots.range_mut(first..) {
            if work.is_spent() {
                self.unswept = Some(*id);
                return;
            }
            let before = slot.pump.requests.len();
            work.spend(1 + LOOKUP_UNITS * before as u64);
            slot.pump.check_subscribers(listeners, now);
            if slot.pump.requests.len() != before {
                self.due.insert(*id);
            }
        }
    }

    /// Whether a sweep is unfinished.
    #[doc(hidden)]
    pub fn is_sweeping(&self) -> bool {
        self.unswept.is_some()
    }

    /// Frees what bursts have left in the pumps' buffers. Call it on each tick.
    #[doc(hidden)]
    pub fn trim(&mut self) {
        let is_short = self.budget.as_ref().is_some_and(|budget| budget.node().pressure() > Pressure::Normal);
        if !std::mem::replace(&mut self.was_short, is_short) && is_short {
            self.untrimmed = self.slots.keys().copied().collect();
        }
        for id in std::mem::take(&mut self.untrimmed) {
            if let Some(pump) = self.get_mut(id) {
                pump.trim(is_short);
            }
        }
        self.permits.trim();
    }

    /// Polls the pumps that have something to do. Each assigns at most `turn_max` messages.
    pub fn poll(
        &mut self,
        consumers: &ConsumerSet,
        view: &dyn MessageView,
        listeners: &dyn Listeners,
        turn_max: usize,
        now: Timestamp,
    ) -> Turn {
        self.release_permits(now);
        let visible_end = view.next_seq();
        if std::mem::replace(&mut self.visible_end, visible_end) != visible_end {
            self.due.append(&mut self.withheld);
        }
        while let Some(&(_, id)) = self.deadlines.first().filter(|(at, _)| *at <= now) {
            self.deadlines.pop_first();
            self.slots.entry(id).and_modify(|slot| slot.deadline = None);
            self.due.insert(id);
        }
        let (mut turn, mut actions) = (Turn::default(), Vec::new());
        let (mut work, mut bytes) = (Budget::slice(), 0);
        while turn.actions.len() < TURN_ACTIONS_MAX
            && bytes < TURN_BYTES_MAX
            && !work.is_spent()
            && let Some(id) = self.take_due()
        {
            let (Some(slot), Some(state)) = (self.slots.get_mut(&id), consumers.get(id)) else { continue };
            slot.pump.parked = self.parked;
            slot.pump.limit_turn(turn_max);
            slot.pump.poll_with(state, view, listeners, now, &mut actions);
            work.spend(POLL_UNITS + slot.pump.work + LOOKUP_UNITS * slot.pump.requests.len() as u64);
            bytes += slot.pump.permits.used_bytes;
            let proposal = slot.pump.newest_in_flight().filter(|_| slot.pump.tracking == Tracking::LoggedFirst);
            self.permits.keep(id, proposal, std::mem::take(&mut slot.pump.permits), now);
            turn.actions.extend(actions.drain(..).map(|action| (id, action)));
            turn.notices.extend(slot.pump.take_notices().into_iter().map(|notice| (id, notice)));
            if slot.last_match >= visible_end && slot.pump.requests.wants() {
                self.withheld.insert(id);
            }
            if slot.pump.awaits_read {
                self.reading.insert(id);
            }
            slot.had_pending = state.pending_count() > 0;
            self.untrimmed.insert(id);
            let deadline = slot.pump.next_deadline(state);
            if deadline != slot.deadline {
                if let Some(old) = std::mem::replace(&mut slot.deadline, deadline) {
                    self.deadlines.remove(&(old, id));
                }
                self.deadlines.extend(deadline.map(|at| (at, id)));
            }
        }
        turn
    }

    /// Returns the memory that was reserved for deliveries which have been sent. Call this after performing the actions
    /// of a poll, and at the [deadline](Self::next_deadline) if no poll is possible.
    #[doc(hidden)]
    pub fn release_permits(&mut self, now: Timestamp) {
        let slots = &self.slots;
        self.permits.release(now, |id, token| slots.get(&id).is_some_and(|slot| slot.pump.is_in_flight(token)));
    }

    fn take_due(&mut self) -> Option<ConsumerId> {
        let after = self.polled.and_then(|polled| self.due.range(ConsumerId::new(polled.get() + 1)..).next());
        let id = *after.or(self.due.first())?;
        self.polled = Some(id);
        self.due.take(&id)
    }

    /// When to poll again without further input; [`Timestamp::ZERO`] is at once.
    pub fn next_deadline(&self) -> Option<Timestamp> {
        if !self.due.is_empty() {
            return Some(Timestamp::ZERO);
        }
        self.deadlines.first().map(|(at, _)| *at).into_iter().chain(self.permits.next_expiry()).min()
    }
}

/// What one [`PumpSet::poll`] decided.
#[derive(Debug, Default)]
pub struct Turn {
    /// To perform in order.
    pub actions: Vec<(ConsumerId, PumpAction)>,
    /// To send afterwards.
    pub notices: Vec<(ConsumerId, Notice)>,
}
