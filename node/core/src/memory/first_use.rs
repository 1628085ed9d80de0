//! The memory that a consumer's first pull and first delivery allocate on its leader.
//!
//! A consumer that is reading needs no permit for a few pulls and deliveries, so that no other can stop it. But tens
//! of thousands of idle ones could exceed the limit by starting together. So a node admits only as many durable
//! consumers as it has this memory for. Other data may have taken it since, or the node may have inherited more
//! consumers, so at `critical` only some of them start. Publishes never depend on this memory, because a consumer that
//! waits for a rejected publish could not release it.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use super::creation::READERS_RESERVED;
use super::{Growth, MemoryBudget};

/// The queues for pulls.
const PULL_BYTES: u64 = 2 << 10;
/// The tables of pending messages and their timers.
const DELIVERY_BYTES: u64 = 2 << 10;
/// The same with an order key, and a few messages that wait for their keys.
const ORDERED_DELIVERY_BYTES: u64 = 4 << 10;

/// The bytes of the first uses of all consumers that a node leads.
#[derive(Debug, Default)]
pub(super) struct FirstUses {
    unallocated: AtomicU64,
    /// Allocated since the node was last measured below `critical`, by consumers that it still leads.
    at_critical: AtomicU64,
    /// Counts those measurements.
    period: AtomicU64,
}

impl FirstUses {
    pub(super) fn renew_allowance(&self) {
        self.period.fetch_add(1, Relaxed);
        self.at_critical.store(0, Relaxed);
    }
}

/// What decides how long a consumer may still start at `critical`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Standing {
    pub(crate) has_message: bool,
    pub(crate) consumers_of_stream: usize,
}

impl Standing {
    /// From 1/64 to 1/16 of the limit. Idle consumers leave some to those that can drain a stream, and crowded streams
    /// to the others.
    fn allowance(self, limit: u64) -> u64 {
        let is_uncrowded = self.consumers_of_stream <= READERS_RESERVED;
        (limit / 64).max(64 << 10) * (1 + u64::from(self.has_message) + 2 * u64::from(is_uncrowded))
    }
}

/// What one consumer has yet to allocate, and what it has taken of the allowance at `critical`.
#[derive(Debug)]
pub(crate) struct FirstUse {
    node: Arc<MemoryBudget>,
    pull_bytes: u64,
    delivery_bytes: u64,
    taken_bytes: u64,
    taken_in_period: u64,
}

impl FirstUse {
    pub(crate) fn new(node: &Arc<MemoryBudget>, is_ordered: bool) -> Self {
        let delivery_bytes = if is_ordered { ORDERED_DELIVERY_BYTES } else { DELIVERY_BYTES };
        node.first_uses.unallocated.fetch_add(PULL_BYTES + delivery_bytes, Relaxed);
        Self { node: Arc::clone(node), pull_bytes: PULL_BYTES, delivery_bytes, taken_bytes: 0, taken_in_period: 0 }
    }

    /// Whether the consumer may take a pull.
    pub(crate) fn admit_pull(&mut self, standing: Standing) -> bool {
        if self.pull_bytes > 0 && self.allocate(self.pull_bytes, standing) {
            self.pull_bytes = 0;
        }
        self.pull_bytes == 0
    }

    /// Whether the consumer may deliver.
    pub(crate) fn admit_delivery(&mut self, standing: Standing) -> bool {
        if self.delivery_bytes > 0 && self.allocate(self.pull_bytes + self.delivery_bytes, standing) {
            (self.pull_bytes, self.delivery_bytes) = (0, 0);
        }
        self.delivery_bytes == 0
    }

    /// Whether it has delivered, so that nothing more can be refused.
    pub(crate) fn is_over(&self) -> bool {
        self.delivery_bytes == 0
    }

    fn allocate(&mut self, bytes: u64, standing: Standing) -> bool {
        let uses = &self.node.first_uses;
        if !self.node.has_headroom(Growth::Reader, 0) {
            let allowance = standing.allowance(self.node.limit());
            let take = |taken: u64| (taken < allowance).then_some(taken + bytes);
            if uses.at_critical.try_update(Relaxed, Relaxed, take).is_err() {
                return false;
            }
            (self.taken_bytes, self.taken_in_period) = (self.still_taken() + bytes, uses.period.load(Relaxed));
        }
        uses.unallocated.fetch_sub(bytes, Relaxed);
        self.node.count_allocation(bytes);
        true
    }

    fn still_taken(&self) -> u64 {
        if self.taken_in_period == self.node.first_uses.period.load(Relaxed) { self.taken_bytes } else { 0 }
    }
}

impl Drop for FirstUse {
    fn drop(&mut self) {
        let (uses, taken) = (&self.node.first_uses, self.still_taken());
        uses.unallocated.fetch_sub(self.pull_bytes + self.delivery_bytes, Relaxed);
        // Otherwise short-lived readers would use the allowance up. A renewal may just have emptied the sum.
        _ = uses.at_critical.try_update(Relaxed, Relaxed, |sum| Some(sum.saturating_sub(taken)));
    }
}

impl MemoryBudget {
    /// What the consumers that this node leads have yet to allocate.
    #[doc(hidden)]
    pub fn first_use_bytes(&self) -> u64 {
        self.first_uses.unallocated.load(Relaxed)
    }
}
