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
        let [first, second] = &mut self.known_times;
        let unacknowledged = second.of(state.iter_pending().next().map(|entry| entry.seq), view);
        Some(OldestMessages { undelivered: first.of(undelivered, view)?, unacknowledged: unacknowledged? })
    }
}

/// The time of the message that was looked up last, so that polling a stalled consumer does not read the disk.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct KnownTime(Option<StreamSeq>, Option<Timestamp>);

impl KnownTime {
    /// `None` if the message is being loaded.
    fn of(&mut self, seq: Option<StreamSeq>, view: &dyn MessageView) -> Option<Option<Timestamp>> {
        if seq != self.0 {
            seq.is_none_or(|seq| view.is_ready(seq)).then_some(())?;
            *self = Self(seq, seq.and_then(|seq| view.stored_at(seq)));
        }
        Some(self.1)
    }
}
