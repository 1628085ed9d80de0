//! Near the memory limit a consumer keeps delivering, with fewer pending acks and waiting pulls.

use super::super::config::ConsumerConfig;
use super::ConsumerPump;
use crate::memory::{GroupBudget, Growth, Pressure};

/// The default of `max_ack_pending`, so most consumers notice nothing.
const ACK_PENDING_HIGH: u64 = 1_000;
const ACK_PENDING_CRITICAL: u64 = 16;
/// Pulls that may always wait. SDKs send the next pull before the previous one is complete.
const PULLS_RESERVED: usize = 4;

impl ConsumerPump {
    pub(super) fn ack_pending_max(&self, config: &ConsumerConfig) -> u64 {
        let configured = config.max_ack_pending.map_or(u64::MAX, u64::from);
        match self.budget.as_ref().map(GroupBudget::pressure) {
            Some(Pressure::Critical) => configured.min(ACK_PENDING_CRITICAL),
            Some(Pressure::High) => configured.min(ACK_PENDING_HIGH),
            _ => configured,
        }
    }

    /// Pulls wait on the leader only, so its peers' pressure does not matter.
    pub(super) fn has_memory_for_pull(&self) -> bool {
        self.requests.len() < PULLS_RESERVED
            || self.budget.as_ref().is_none_or(|budget| budget.node().admit(Growth::Pull))
    }
}
