//! What the sequencer does differently for [large messages](crate::message_size).

use super::Admission;
use crate::message_size::{PAYLOAD_BYTES_MAX, exceeds_level, excess};
use crate::stream::{FeatureError, PubRefusal};

impl Admission {
    /// Refuses a payload that some node of the cluster could not replicate or deliver. Headers have their own limit,
    /// and do not count, because sourcing and republishing add to them.
    pub(super) fn check_payload(&self, payload: &[u8]) -> Result<(), PubRefusal> {
        if payload.len() > PAYLOAD_BYTES_MAX {
            return Err(PubRefusal::MessageTooLarge);
        }
        if exceeds_level(payload.len(), self.format_level) { Err(FeatureError::PayloadLevel.into()) } else { Ok(()) }
    }

    /// The bytes in flight without the [`excess`] of large frames, so that one of those gets no other message rejected.
    #[doc(hidden)]
    pub fn counted_in_flight_bytes(&self) -> usize {
        let open = self.open.as_ref().map_or(0, |open| excess(open.builder.len()));
        self.in_flight_bytes() - self.in_flight.excess_bytes - open
    }
}
