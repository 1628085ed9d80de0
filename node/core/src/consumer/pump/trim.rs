//! Returns the capacity that a burst has left in a pump's buffers.
//!
//! One batch of a thousand messages and their acks leaves over 100 KiB, which thousands of consumers would keep for as
//! long as they exist.

use super::{ConsumerPump, InFlight, Redelivery};
use crate::memory::trim;

impl ConsumerPump {
    /// If memory `is_short`, this also drops most of the matches that the cursor has found in advance.
    pub(super) fn trim(&mut self, is_short: bool) {
        let Redelivery { timers, ready, dead_letters, .. } = &mut self.redelivery;
        let InFlight { proposals, settling, redelivering, refused_acks, .. } = &mut self.in_flight;
        trim!(self.arrivals, self.acks, ready, dead_letters.storing, dead_letters.stored);
        trim!(proposals, settling, redelivering, refused_acks);
        timers.trim();
        self.requests.trim();
        self.cursor.trim(is_short);
        if let Some(order) = &mut self.order {
            order.keys.trim();
        }
    }
}
