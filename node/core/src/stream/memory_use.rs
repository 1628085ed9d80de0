//! Estimates of the memory that a stream's state takes, for an administrator who looks for the cause of pressure, and
//! for a restore or a new replica that must fit.

use super::StreamState;
use super::image::{Outline, id_copy_bytes, outline};
use crate::codec::DecodeError;
use crate::consumer::{ConsumerSet, ConsumerState};
use crate::memory::{Growth, MemoryBudget, Pressure, Reading};

/// A consumer on a follower, besides its configuration.
const CONSUMER_BYTES: usize = 1536;
/// What a leader adds to that.
const PUMP_BYTES: usize = 1536;
const PENDING_BYTES: usize = 64;
const LETTER_BYTES: usize = 300;
/// The id of a removed message, or a schedule, besides its bytes in the image.
const ITEM_BYTES: usize = 80;
/// A run of sequences while it is decoded, and in its set.
const RUN_BYTES: usize = 24;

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

/// What one more replica of a stream would need of its node's memory, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, derive_more::Add)]
#[non_exhaustive]
pub struct Footprint {
    /// What it would use.
    pub used: u64,
    /// The [headroom](crate::memory::Headroom) that it would declare.
    pub headroom: u64,
}

impl Footprint {
    /// Whether the node would still accept writes with the replica.
    pub fn leaves_writes_on(self, node: Reading) -> bool {
        let needed = node.used.saturating_add(self.used).saturating_add(self.headroom);
        Pressure::Normal.next(needed, node.limit).admits(Growth::Message)
    }
}

impl StreamState {
    /// What a follower needs for this state, and for the `resident_bytes` of blocks that live in memory. Its budget is
    /// taken to be like that of `node`.
    #[doc(hidden)]
    pub fn footprint(&self, resident_bytes: u64, node: &MemoryBudget) -> Footprint {
        let MemoryUse { subjects, message_ids, consumers, dead_letters } = self.memory_use(false);
        let used = (subjects + message_ids + consumers + dead_letters) as u64 + resident_bytes;
        Footprint { used, headroom: id_copy_bytes(&self.dedup) + self.consumers.headroom_on(node) }
    }

    /// What the state of `image` takes on a leader, without the indexes of its messages. It allocates nothing.
    #[doc(hidden)]
    pub fn decoded_bytes(image: &[u8]) -> Result<u64, DecodeError> {
        let Outline { long_runs, ids_and_schedules, consumers } = outline(image)?;
        let counts = ConsumerSet::count_image(consumers).map_err(|_| DecodeError::Unknown("state image: consumers"))?;
        let of_consumers = counts.consumers * (CONSUMER_BYTES + PUMP_BYTES) + 2 * counts.config_bytes;
        let of_letters = counts.letters * LETTER_BYTES + counts.letter_bytes;
        let of_rest =
            ids_and_schedules * ITEM_BYTES + (long_runs + counts.runs) * RUN_BYTES + image.len() - consumers.len();
        Ok((of_consumers + counts.pending * PENDING_BYTES + of_letters + of_rest) as u64)
    }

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
