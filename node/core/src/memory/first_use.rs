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
    /// Allocated since the node was last measured below `critical`.
    pub(super) at_critical: AtomicU64,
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

/// What one consumer has yet to allocate.
#[derive(Debug)]
pub(crate) struct FirstUse {
    node: Arc<MemoryBudget>,
    pull_bytes: u64,
    delivery_bytes: u64,
}

impl FirstUse {
    pub(crate) fn new(node: &Arc<MemoryBudget>, is_ordered: bool) -> Self {
        let delivery_bytes = if is_ordered { ORDERED_DELIVERY_BYTES } else { DELIVERY_BYTES };
        node.first_uses.unallocated.fetch_add(PULL_BYTES + delivery_bytes, Relaxed);
        Self { node: Arc::clone(node), pull_bytes: PULL_BYTES, delivery_bytes }
    }

    /// Whether the consumer may take a pull.
    pub(crate) fn admit_pull(&mut self, standing: Standing) -> bool {
        if self.pull_bytes > 0 && self.node.admit_first_use(self.pull_bytes, standing) {
            self.node.first_uses.unallocated.fetch_sub(std::mem::take(&mut self.pull_bytes), Relaxed);
        }
        self.pull_bytes == 0
    }

    /// Whether the consumer may deliver. If so, the caller drops this.
    pub(crate) fn admit_delivery(&mut self, standing: Standing) -> bool {
        self.node.admit_first_use(self.pull_bytes + self.delivery_bytes, standing)
    }
}

impl Drop for FirstUse {
    fn drop(&mut self) {
        self.node.first_uses.unallocated.fetch_sub(self.pull_bytes + self.delivery_bytes, Relaxed);
    }
}

impl MemoryBudget {
    /// What the consumers that this node leads have yet to allocate.
    #[doc(hidden)]
    pub fn first_use_bytes(&self) -> u64 {
        self.first_uses.unallocated.load(Relaxed)
    }

    fn admit_first_use(&self, bytes: u64, standing: Standing) -> bool {
        let allowance = standing.allowance(self.limit());
        let take = |taken: u64| (taken < allowance).then_some(taken + bytes);
        let is_admitted = self.has_headroom(Growth::Reader, 0)
            || self.first_uses.at_critical.fetch_update(Relaxed, Relaxed, take).is_ok();
        if is_admitted {
            self.count_allocation(bytes);
        }
        is_admitted
    }
}
