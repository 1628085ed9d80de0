//! Headroom for the copies of large state.
//!
//! A checkpoint, a snapshot install and a restart each hold the state again for a moment. The memory above
//! [`High`](super::Pressure::High) covers that for ordinary ids and configurations, but not for large ones. So every
//! replica and the catalog declare what their copies would take beyond that, and growth ends that much earlier.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use super::MemoryBudget;

/// A snapshot install holds the file and the new state beside the old state. A checkpoint and a restart take less.
pub(crate) const STREAM_COPIES: u64 = 2;
/// As for a stream, but the new catalog holds each configuration twice: as JSON, and parsed.
pub(crate) const CATALOG_COPIES: u64 = 3;

/// An election, a checkpoint and a snapshot transfer each handle all of a stream's consumers at once. Together they
/// briefly take about this much for each.
pub(super) const CONSUMER_HEADROOM_BYTES: u64 = 1536;

/// A checkpoint encodes each pending message, and copies those that change meanwhile.
const PENDING_COPY_BYTES: u64 = 80;
/// An owner declares its pending messages in steps, so that most deliveries and acks write no shared counter.
const PENDING_STEP: u64 = 64;

/// A message id up to this size needs no headroom.
pub(crate) const ORDINARY_ID_BYTES: usize = 64;
/// A consumer's configuration up to this size needs no headroom beyond that for the number of consumers.
pub(crate) const ORDINARY_CONSUMER_BYTES: usize = 1536;
/// A stream's configuration up to this size needs no headroom, because the stream itself takes far more.
pub(crate) const ORDINARY_STREAM_BYTES: usize = 4096;

/// The memory that one owner keeps free for copies of its state. Dropping it returns the bytes.
#[derive(Debug)]
pub struct Headroom {
    budget: Arc<MemoryBudget>,
    bytes: u64,
    consumers: u64,
    pending: u64,
}

impl Headroom {
    /// Keeps `bytes` of `budget` free.
    pub fn new(budget: &Arc<MemoryBudget>, bytes: u64) -> Self {
        let mut headroom = Self { budget: Arc::clone(budget), bytes: 0, consumers: 0, pending: 0 };
        headroom.set(bytes);
        headroom
    }

    /// Records that the owner's copies would now take `bytes`.
    #[inline]
    pub fn set(&mut self, bytes: u64) {
        declare(&self.budget.copies, &mut self.bytes, bytes);
    }

    /// Records how many consumers the owner has, and how many pending messages they have together. Their copies end
    /// readers' growth earlier. They reject writes only as far as the pending messages exceed their share.
    #[doc(hidden)]
    #[inline]
    pub fn set_consumers(&mut self, count: usize, pending: usize) {
        declare(&self.budget.consumers, &mut self.consumers, count as u64);
        declare(&self.budget.pending, &mut self.pending, pending as u64 / PENDING_STEP * PENDING_STEP);
    }
}

/// Replaces an owner's `part` of `sum`.
#[inline]
fn declare(sum: &AtomicU64, part: &mut u64, new: u64) {
    if new != *part {
        // The addition wraps, so it also subtracts.
        sum.fetch_add(new.wrapping_sub(*part), Relaxed);
        *part = new;
    }
}

impl Drop for Headroom {
    fn drop(&mut self) {
        self.set(0);
        self.set_consumers(0, 0);
    }
}

impl MemoryBudget {
    /// The sum of every [`Headroom`]. All streams may be copied at once, as when the node starts or catches up.
    #[doc(hidden)]
    pub fn copy_bytes(&self) -> u64 {
        self.copy_bytes_with(0)
    }

    /// The same with so many more `pending` messages.
    pub(crate) fn copy_bytes_with(&self, pending: usize) -> u64 {
        let excess_pending = (self.pending.load(Relaxed) + pending as u64).saturating_sub(self.pending_share());
        self.copies.load(Relaxed).saturating_add(excess_pending * PENDING_COPY_BYTES)
    }

    pub(super) fn consumer_copy_bytes(&self) -> u64 {
        self.consumers.load(Relaxed) * CONSUMER_HEADROOM_BYTES + self.pending.load(Relaxed) * PENDING_COPY_BYTES
    }
}
