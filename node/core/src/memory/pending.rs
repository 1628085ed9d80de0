//! Bounds the pending (delivered and unacknowledged) messages of a whole node.
//!
//! They are replicated state, so nothing can take them from a consumer that was abandoned. The node can only keep such
//! consumers from using up what others need. Half of its share is free to take, and more while it has spare memory.
//! After that it is *crowded*: a quarter is divided equally among all consumers, and a quarter takes permits at the
//! leader. These count by account and by stream, and half are only for consumers that have acknowledged a message.

use std::sync::atomic::Ordering::Relaxed;

use super::{GroupBudget, MemoryBudget, Permit, Pressure, Purpose};

/// The copies of so many pending messages take less than a sixth of the limit, and need no headroom.
const LIMIT_BYTES_PER_PENDING: u64 = 512;
/// A pending message on its leader, and its copy in a checkpoint.
const PERMIT_BYTES: usize = 128;
/// A consumer that has begun to deliver can always have this many pending messages.
pub(crate) const PENDING_RESERVED: u64 = 16;
/// A permit grows by at most this much at a time, because the last step may exceed the share.
const STEP_BYTES: usize = 256 * PERMIT_BYTES;

impl MemoryBudget {
    /// How many pending messages the node's replicas can have together without headroom.
    pub(super) fn pending_share(&self) -> u64 {
        self.limit() / LIMIT_BYTES_PER_PENDING
    }

    fn equal_part_of_pending(&self) -> u64 {
        (self.pending_share() / 4 / self.consumers.load(Relaxed).max(1)).max(PENDING_RESERVED)
    }

    /// Whether the node would be `normal` if it used all of its headroom, including that for consumers.
    fn has_spare_memory(&self) -> bool {
        let headroom = self.copies.load(Relaxed).saturating_add(self.consumer_copy_bytes() + self.first_use_bytes());
        self.used().saturating_add(headroom) < Pressure::Elevated.threshold(self.limit())
    }
}

impl GroupBudget {
    /// Whether pending messages take permits. This begins before `high`, where messages that nobody acknowledges would
    /// stop publishers.
    #[inline]
    pub(crate) fn is_crowded(&self) -> bool {
        let node = self.node();
        node.pending.load(Relaxed) > node.pending_share() / 2
            && (self.pressure() > Pressure::Normal || !node.has_spare_memory())
    }
}

/// One consumer's permit for the pending messages beyond its equal part. It is needed only while the node is crowded.
#[derive(Debug, Default)]
pub(crate) struct PendingPermit(Option<Permit>);

impl PendingPermit {
    /// Sets the permit to what `pending` messages need, as far as it is granted. Returns whether it covers them all.
    #[inline]
    pub(crate) fn cover(&mut self, pending: u64, has_acked: bool, budget: &GroupBudget) -> bool {
        if budget.is_crowded() {
            return self.resize(pending, if has_acked { Purpose::Pending } else { Purpose::FirstPending }, budget);
        }
        self.0 = None;
        true
    }

    fn resize(&mut self, pending: u64, purpose: Purpose, budget: &GroupBudget) -> bool {
        let bytes = pending.saturating_sub(budget.node().equal_part_of_pending()) as usize * PERMIT_BYTES;
        self.0.take_if(|permit| permit.purpose() != purpose);
        let permit = self.0.get_or_insert_with(|| budget.stream_permit(purpose));
        permit.shrink_to(bytes);
        while permit.bytes() < bytes && permit.try_grow_to(bytes.min(permit.bytes() + STEP_BYTES)) {}
        permit.bytes() == bytes
    }
}
