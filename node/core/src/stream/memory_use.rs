//! Estimates of the memory that a stream's state takes, for an administrator who looks for the cause of pressure.

use super::StreamState;
use crate::consumer::ConsumerState;

/// A consumer on a follower, besides its configuration.
const CONSUMER_BYTES: usize = 1536;
/// What a leader adds to that.
const PUMP_BYTES: usize = 1536;
const PENDING_BYTES: usize = 64;
const LETTER_BYTES: usize = 300;

/// In bytes.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct MemoryUse {
    /// The subject index.
    pub subjects: usize,
    /// The duplicate window.
    pub message_ids: usize,
    /// With their unacknowledged messages.
    pub consumers: usize,
    /// Those that the stream holds for their targets.
    pub dead_letters: usize,
}

impl StreamState {
    /// It takes one step for each consumer, and for each thousand subjects or message ids.
    #[doc(hidden)]
    pub fn memory_use(&self, leads: bool) -> MemoryUse {
        let fixed = CONSUMER_BYTES + usize::from(leads) * PUMP_BYTES;
        let of_consumer = |it: &ConsumerState| fixed + 2 * it.config_json().len() + it.pending_count() * PENDING_BYTES;
        let letters: u64 = self.consumers.letters().queues().map(|(_, queue)| queue.messages()).sum();
        MemoryUse {
            subjects: self.subjects.estimated_bytes(),
            message_ids: self.dedup.estimated_bytes(),
            consumers: self.consumers.iter().map(|(_, consumer)| of_consumer(consumer)).sum(),
            dead_letters: letters as usize * LETTER_BYTES,
        }
    }
}
