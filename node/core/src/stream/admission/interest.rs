//! Whether an interest stream will drop a message, counting the consumer changes in flight.

use super::Admission;
use crate::consumer::{ConsumerOp, decode_changes};
use crate::format_level::FormatLevel;
use crate::ids::Ordinal;
use crate::stream::{Retention, StreamState};

impl Admission {
    /// Remembers the filters of the consumers that an entry creates, updates or resets, until it is applied.
    pub(super) fn note_interest(&mut self, state: &StreamState, ordinal: Ordinal, body: &[u8]) {
        for op in decode_changes(body) {
            let filters = match op {
                ConsumerOp::Create { create, .. } => Some(create.config.filters),
                ConsumerOp::Update { update, .. } => Some(update.config.filters),
                ConsumerOp::Reset { id, .. } => state.consumers().get(id).map(|state| state.config().filters.clone()),
                _ => None,
            };
            self.in_flight.interest.extend(filters.map(|filters| (ordinal, filters)));
        }
    }

    /// Whether it is certain that no consumer will want the next message.
    pub(super) fn is_unwanted(&self, state: &StreamState, subject: &[u8]) -> bool {
        self.settings(state).retention == Retention::Interest
            && !state.consumers().needs(self.last_seq.next(), subject)
            && !self.in_flight.interest.iter().any(|(_, filters)| filters.matches(subject))
    }

    /// Whether `apply` will drop the next message before any limit sees it.
    pub(super) fn bypasses_limits(&self, state: &StreamState, subject: &[u8]) -> bool {
        self.format_level >= FormatLevel::ENTRY_RULES && self.is_unwanted(state, subject)
    }
}
