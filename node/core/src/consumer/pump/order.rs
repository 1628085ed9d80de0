//! Order per key: at most one message of a key is outstanding, in stream order (ADR 76).
//!
//! The cursor passes a message whose key is busy, and the log records it as *deferred*. Which key a message has is not
//! logged: a new leader reads the subjects of the pending messages, and then passes the deferred ones again.
//!
//! A replicated consumer releases a key as soon as it proposes the ack, because the next delivery is sent only after a
//! later entry has committed. An R1 stream delivers before it logs, so it waits until the ack is durable. Otherwise a
//! crash could bring back a message after its successor.

use std::collections::BTreeMap;

use super::super::config::ConsumerConfig;
use super::super::state::ConsumerState;
use super::super::view::MessageView;
use super::key_queues::{Key, KeyQueues};
use super::look_ahead::LookAhead;
use super::pressure::MEMORY_PAUSE_NS;
use super::turn::Decided;
use super::{ConsumerPump, Token, Tracking};
use crate::consumer::KeyOrder;
use crate::hash;
use crate::ids::{StreamSeq, Timestamp};

/// The most subjects that one turn reads without delivering their messages.
const READS_MAX: usize = 2048;

#[derive(Debug)]
pub(super) struct Order {
    rule: KeyOrder,
    pub(super) keys: KeyQueues,
    look_ahead: LookAhead,
    /// The keys of the pending messages from this one on are not read yet. Nothing new is delivered meanwhile.
    unread: Option<StreamSeq>,
    /// The messages of an R1 stream whose ack is proposed and not yet durable, with their proposals. They keep their keys
    /// even if retention has removed them.
    unsynced: BTreeMap<StreamSeq, Token>,
    reads_in_turn: usize,
}

impl Order {
    pub(super) fn of(config: &ConsumerConfig) -> Option<Box<Self>> {
        let rule = config.order.clone()?;
        let (keys, look_ahead, unsynced) = Default::default();
        Some(Box::new(Self { rule, keys, look_ahead, unread: Some(StreamSeq::FIRST), unsynced, reads_in_turn: 0 }))
    }

    /// Starts over from the state. The keys of acks that are applied and not yet durable are unknown to it, so nothing
    /// new is delivered until those are.
    pub(super) fn restarted(old: Option<Box<Self>>, state: &ConsumerState) -> Option<Box<Self>> {
        let mut order = Self::of(state.config())?;
        order.unsynced = old.map(|old| old.unsynced).unwrap_or_default();
        Some(order)
    }

    /// These messages stay pending, because the proposal that settled them was refused.
    pub(super) fn refused(&mut self, seqs: &[StreamSeq]) {
        for seq in seqs {
            self.unsynced.remove(seq);
        }
    }

    /// The oldest proposal that releases a key once it is durable.
    pub(super) fn first_unsynced(&self) -> Option<Token> {
        self.unsynced.values().min().copied()
    }

    pub(super) fn begin_turn(&mut self) {
        self.reads_in_turn = 0;
        self.look_ahead.shrink_to(self.keys.waiting_count());
    }

    fn key_of(&self, subject: &[u8]) -> Key {
        if self.rule.tokens.is_empty() {
            return hash::bytes(subject);
        }
        let token = |at: u8| subject.split(|byte| *byte == b'.').nth(usize::from(at.saturating_sub(1)));
        self.rule.tokens.iter().fold(0, |key, at| hash::mix64(key, hash::bytes(token(*at).unwrap_or_default())))
    }
}

impl ConsumerPump {
    /// The next message whose key is free, with that key. It defers the messages that it passes.
    pub(super) fn next_in_order(
        &mut self,
        state: &ConsumerState,
        view: &dyn MessageView,
        now: Timestamp,
        decided: &mut Decided,
    ) -> Option<(StreamSeq, Key)> {
        self.read_pending_keys(state, view, now)?;
        loop {
            let order = self.order.as_mut()?;
            match order.keys.first_ready() {
                // The pump is not told of a removal that follows a change of its filters at once.
                Some((seq, _)) if !view.contains(seq) => {
                    order.keys.release(seq);
                    continue;
                }
                Some(ready) => return Some(ready),
                None => {}
            }
            let waiting = order.keys.waiting_count();
            let is_full = waiting >= order.rule.lookahead as usize;
            let seq = self.peek_new(state, view, now).filter(|_| !is_full)?;
            let key = self.read_key(seq, view, now)?;
            let Order { keys, look_ahead, .. } = self.order.as_deref_mut()?;
            if !keys.is_busy(key) {
                return Some((seq, key));
            }
            if !look_ahead.reserve_next(waiting, self.budget.as_ref()) {
                self.paced_until = Some(now.plus_ns(MEMORY_PAUSE_NS));
                return None;
            }
            keys.wait(seq, key);
            self.cursor.advance_in_order(seq);
            if seq > state.delivered().stream {
                decided.deferred.push(seq);
            }
        }
    }

    /// `None` until every pending message holds its key.
    fn read_pending_keys(&mut self, state: &ConsumerState, view: &dyn MessageView, now: Timestamp) -> Option<()> {
        while let Some(from) = self.order.as_ref()?.unread {
            let Some(seq) = state.pending.next_from(from).map(|entry| entry.seq) else {
                let order = self.order.as_mut().filter(|order| order.unsynced.is_empty())?;
                order.unread = None;
                break;
            };
            let (key, is_settling) = (self.read_key(seq, view, now)?, self.is_settling(seq));
            let order = self.order.as_mut()?;
            if !is_settling {
                order.keys.start(seq, key);
            }
            order.unread = Some(seq.next());
        }
        Some(())
    }

    /// `None` if the pump must continue in a later turn.
    fn read_key(&mut self, seq: StreamSeq, view: &dyn MessageView, now: Timestamp) -> Option<Key> {
        let (order, mut key) = (self.order.as_mut()?, None);
        order.reads_in_turn += 1;
        if order.reads_in_turn > READS_MAX {
            self.backlog = true;
            return None;
        }
        view.with_subject(seq, &mut |subject| key = Some(order.key_of(subject)));
        self.work += 2;
        if key.is_some() {
            return key;
        }
        if !view.is_ready(seq) {
            self.awaits_read = true;
            return None;
        }
        // Another thread may have finished loading it since the first attempt.
        view.with_subject(seq, &mut |subject| key = Some(order.key_of(subject)));
        if key.is_none() {
            self.wait_at_unreadable(now);
        }
        key
    }

    /// Passes a message from [`Self::next_in_order`], which then holds its key unless it has disappeared.
    pub(super) fn take_in_order(&mut self, seq: StreamSeq, key: Key, exists: bool) {
        let Some(order) = &mut self.order else { return };
        if !order.keys.is_waiting(seq) {
            self.cursor.advance_in_order(seq);
        }
        if exists { order.keys.start(seq, key) } else { order.keys.release(seq) }
    }

    /// A message's ack, term or exhaustion is being proposed.
    pub(super) fn release_key(&mut self, seq: StreamSeq) {
        match &mut self.order {
            Some(order) if self.tracking == Tracking::LoggedFirst => order.keys.release(seq),
            Some(order) => drop(order.unsynced.insert(seq, self.in_flight.next_token())),
            None => {}
        }
    }

    /// The messages of a proposal in flight that keep their keys until [`Self::release_keys`] reports its entry durable.
    #[doc(hidden)]
    pub fn keys_awaiting_sync(&self, token: Token) -> Vec<StreamSeq> {
        let is_awaited = self.order.as_ref().is_some_and(|order| !order.unsynced.is_empty());
        let flight = self.in_flight.proposals.iter().find(|flight| is_awaited && flight.token == token);
        flight.map(|flight| flight.settling.clone()).unwrap_or_default()
    }

    /// The entry that settled these messages is as durable as the stream promises.
    #[doc(hidden)]
    pub fn release_keys(&mut self, seqs: &[StreamSeq]) {
        let Some(order) = &mut self.order else { return };
        for seq in seqs {
            if order.unsynced.remove(seq).is_some() {
                order.keys.release(*seq);
            }
        }
    }

    /// A message left the stream.
    pub(super) fn key_removed(&mut self, seq: StreamSeq) {
        if let Some(order) = self.order.as_mut().filter(|order| !order.unsynced.contains_key(&seq)) {
            order.keys.release(seq);
        }
    }

    /// Messages in `first..=last` left the stream, if `is_gone` says so.
    pub(super) fn keys_removed(&mut self, first: StreamSeq, last: StreamSeq, is_gone: impl Fn(StreamSeq) -> bool) {
        if let Some(Order { keys, unsynced, .. }) = self.order.as_deref_mut() {
            keys.release_within(first, last, |seq| is_gone(seq) && !unsynced.contains_key(&seq));
        }
    }

    /// Messages that the cursor has passed and that wait for their keys.
    pub(super) fn waiting_count(&self) -> u64 {
        self.order.as_ref().map_or(0, |order| order.keys.waiting_count() as u64)
    }

    /// Whether the message was assigned, and the state does not have its first delivery yet.
    pub(super) fn is_sent_ahead(&self, seq: StreamSeq, state: &ConsumerState) -> bool {
        self.cursor.is_ahead_of_log(seq, state) && !self.order.as_ref().is_some_and(|order| order.keys.is_waiting(seq))
    }
}
