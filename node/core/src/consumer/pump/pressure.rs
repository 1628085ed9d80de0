//! Near the memory limit a consumer keeps delivering, with fewer pending acks and waiting pulls.
//!
//! A termination is never rejected, so the leader bounds the memory of held dead letters by what it delivers (ADR 77).

use super::super::config::ConsumerConfig;
use super::super::set::ConsumerSet;
use super::ConsumerPump;
use crate::memory::{GroupBudget, Growth, Pressure};
use crate::stream::StreamState;

/// The default of `max_ack_pending`, so most consumers notice nothing.
const ACK_PENDING_HIGH: u64 = 1_000;
const ACK_PENDING_CRITICAL: u64 = 16;
/// Pulls that may always wait. SDKs send the next pull before the previous one is complete.
const PULLS_RESERVED: usize = 4;
/// A letter takes about 300 bytes, so those of a stream's pending messages stay below a tenth of the memory limit.
const LIMIT_BYTES_PER_PENDING_LETTER: u64 = 4096;
/// How often a consumer that waits for memory checks again. No event reports that there is more.
pub(super) const MEMORY_PAUSE_NS: u64 = 250_000_000;

impl ConsumerSet {
    /// The most pending messages of a consumer that has a dead-letter stream. All of them can become letters at once.
    fn pending_letters_max(&self, budget: &GroupBudget) -> u64 {
        let consumers = self.letters_per_message().max(1) as u64;
        (budget.node().limit() / LIMIT_BYTES_PER_PENDING_LETTER / consumers).max(ACK_PENDING_HIGH)
    }

    /// The name of a consumer whose pending messages this limits more than its `max_ack_pending` does, and the limit.
    /// It counts from half of the limit on, so that the answer does not change with every ack. From `high` on, the
    /// pressure sets a lower limit for all consumers.
    #[doc(hidden)]
    pub fn limited_by_letters(&self, budget: &GroupBudget) -> Option<(&str, u64)> {
        if budget.pressure() >= Pressure::High {
            return None;
        }
        let max = self.pending_letters_max(budget);
        let limited = self.with_letters().find(|state| {
            let is_lower = state.config().max_ack_pending.is_none_or(|configured| max < u64::from(configured));
            is_lower && state.pending_count() as u64 >= max / 2
        })?;
        Some((limited.config().name.as_str(), max))
    }

    /// Whether any consumer gets no new messages because of the held letters. Letters can outlive all consumers.
    #[doc(hidden)]
    pub fn is_paused_by_letters(&self, budget: &GroupBudget) -> bool {
        self.letters_per_message() > 0 && self.letters().pause_delivery(budget)
    }
}

impl ConsumerPump {
    pub(super) fn ack_pending_max(&self, config: &ConsumerConfig) -> u64 {
        let configured = config.max_ack_pending.map_or(u64::MAX, u64::from);
        match self.budget.as_ref().map(GroupBudget::pressure) {
            Some(Pressure::Critical) => configured.min(ACK_PENDING_CRITICAL),
            Some(Pressure::High) => configured.min(ACK_PENDING_HIGH),
            _ => configured,
        }
    }

    pub(super) fn pending_letters_max(&self, stream: &StreamState) -> u64 {
        self.budget.as_ref().map_or(u64::MAX, |budget| stream.consumers().pending_letters_max(budget))
    }

    pub(super) fn is_paused_by_letters(&self, stream: &StreamState) -> bool {
        self.budget.as_ref().is_some_and(|budget| stream.consumers().is_paused_by_letters(budget))
    }

    /// Pulls wait on the leader only, so its peers' pressure does not matter.
    pub(super) fn has_memory_for_pull(&self) -> bool {
        self.requests.len() < PULLS_RESERVED
            || self.budget.as_ref().is_none_or(|budget| budget.node().admit(Growth::Pull))
    }
}
