//! Terminating or exhausting a message whose advisory is captured by a stream (a dead-letter stream).
//!
//! The advisory is stored first, and the message stays pending until then. A leader that fails in between leaves it
//! pending for the next one, so a dead-letter stream misses no advisory.

use hashbrown::{HashMap, HashSet};

use super::super::state::ConsumerState;
use super::super::window::Pending;
use super::{Ack, ConsumerEvent, ConsumerPump, Listeners, Notice};
use crate::ids::{StreamSeq, Timestamp};

#[derive(Debug, Default)]
pub(super) struct DeadLetters {
    /// Messages whose advisory is being stored, each with the term that waits for it and any later acks.
    pub(super) storing: HashMap<StreamSeq, Vec<Ack>>,
    /// Messages whose advisory was stored since the last turn.
    pub(super) stored: HashSet<StreamSeq>,
}

impl ConsumerEvent {
    /// The event for a message that left the stream before it was acknowledged.
    #[doc(hidden)]
    pub fn abandoned(entry: &Pending) -> Self {
        let Pending { seq, cseq, deliveries, .. } = *entry;
        Self::Terminated { seq, cseq, deliveries, reason: Some("Unacknowledged message was deleted".to_owned()) }
    }

    /// Whether this event reaches a capturing stream through a [`Notice::DeadLetter`] before it takes effect. That
    /// excludes a message that is terminated because it cannot be read, which has no delivery.
    pub fn is_dead_letter(&self) -> bool {
        match self {
            Self::MaxDeliveries { .. } => true,
            Self::Terminated { cseq, .. } => cseq.get() > 0,
            Self::Naked { .. } => false,
        }
    }
}

impl ConsumerPump {
    /// The advisory of a [`Notice::DeadLetter`] is stored, or never will be.
    pub fn dead_letter_stored(&mut self, seq: StreamSeq, state: &ConsumerState) {
        let Some(terminations) = self.redelivery.dead_letters.storing.remove(&seq) else { return };
        self.redelivery.dead_letters.stored.insert(seq);
        terminations.into_iter().rev().for_each(|ack| self.acks.push_front(ack));
        if let Some(due) = self.state(state).pending(seq).map(|entry| entry.due) {
            self.redelivery.timers.push(due, seq);
        }
    }

    /// If the message must stay pending until its advisory is stored, returns the list of acks that wait for that.
    pub(super) fn await_dead_letter(
        &mut self,
        seq: StreamSeq,
        event: &ConsumerEvent,
        state: &ConsumerState,
        listeners: &dyn Listeners,
        now: Timestamp,
    ) -> Option<&mut Vec<Ack>> {
        if self.redelivery.dead_letters.stored.contains(&seq) || !listeners.is_captured(&state.config().name, event) {
            return None;
        }
        Some(self.redelivery.dead_letters.storing.entry(seq).or_insert_with(|| {
            let delivered_at = state.pending(seq).map_or(now, |entry| entry.delivered_at);
            self.notices.push(Notice::DeadLetter { seq, delivered_at, event: event.clone() });
            Vec::new()
        }))
    }
}
