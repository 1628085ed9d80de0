//! When an unused consumer is deleted.

use super::super::state::ConsumerState;
use super::ConsumerPump;
use crate::ids::Timestamp;

/// A consumer lives at least this long however short its `inactive_threshold` is, unless its push subscriber has left.
/// nats-server adds up to this much to the threshold.
const INACTIVE_MIN_NS: u64 = 1_000_000_000;

impl ConsumerPump {
    /// The earliest time at which the consumer may be inactive; `None` while it is in use.
    pub(super) fn inactive_at(&self, state: &ConsumerState) -> Option<Timestamp> {
        let config = state.config();
        let threshold = config.inactive_threshold_ns?.max(if self.push.was_bound { 0 } else { INACTIVE_MIN_NS });
        let is_idle = self.requests.is_empty()
            && self.in_flight.proposals.is_empty()
            && self.redelivery.dead_letters.storing.is_empty();
        let since = self.last_activity.max(config.pause_until.unwrap_or(Timestamp::ZERO));
        (is_idle && !self.in_flight.deleting).then(|| since.plus_ns(threshold))
    }

    /// Whether to delete the consumer now. A pull client counts as active until the ack wait of its last message ends.
    /// A push client counts as active while it is subscribed.
    pub(super) fn is_inactive(&mut self, state: &ConsumerState, now: Timestamp) -> bool {
        if self.options.push.is_none() && self.inactive_at(state).is_some_and(|at| at <= now) {
            self.last_activity = state.iter_pending().map(|entry| entry.due).fold(self.last_activity, Ord::max);
        }
        self.inactive_at(state).is_some_and(|at| at <= now)
    }
}
