//! A consumer's lag as time.

use super::super::state::ConsumerState;
use super::super::view::MessageView;
use super::ConsumerPump;
use crate::budget::Budget;
use crate::ids::{StreamSeq, Timestamp};

/// When the oldest messages that a consumer has not finished were stored.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct OldestMessages {
    /// The oldest matching message that was never delivered.
    pub undelivered: Option<Timestamp>,
    /// The oldest message that was delivered and is not settled.
    pub unacknowledged: Option<Timestamp>,
}

impl ConsumerPump {
    /// Finds the oldest messages. `None` if that needs another slice, or the store has to finish a read first.
    #[doc(hidden)]
    pub fn oldest_messages(
        &mut self,
        state: &ConsumerState,
        view: &dyn MessageView,
        budget: &mut Budget,
    ) -> Option<OldestMessages> {
        let state = self.local.as_ref().unwrap_or(state);
        self.cursor.prepare(state, view, budget).then_some(())?;
        let undelivered = match self.order.as_ref().and_then(|order| order.keys.first_waiting()) {
            Some(waiting) => Some(waiting),
            None => self.cursor.peek(state, view),
        };
        if self.cursor.stall.take().is_some() {
            return None;
        }
        let time_of = |seq: Option<StreamSeq>| match seq {
            Some(seq) => view.is_ready(seq).then(|| view.stored_at(seq)),
            None => Some(None),
        };
        let unacknowledged = time_of(state.iter_pending().next().map(|entry| entry.seq));
        Some(OldestMessages { undelivered: time_of(undelivered)?, unacknowledged: unacknowledged? })
    }
}
