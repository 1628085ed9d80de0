//! Bounds on requests that wait.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use super::{Growth, MemoryBudget, Pool};

/// One read from a client can bring this much before backpressure takes effect.
const SHARE_MIN: usize = 2 << 20;

/// The bytes of one kind of waiting request: held, forwarded or API. Each kind has a third of [`Pool::Requests`], so
/// waiting publishes cannot keep a delete out.
#[derive(Debug)]
pub struct RequestBytes {
    budget: Arc<MemoryBudget>,
    bytes: AtomicUsize,
}

impl RequestBytes {
    /// A count of zero.
    pub fn new(budget: &Arc<MemoryBudget>) -> Self {
        Self { budget: Arc::clone(budget), bytes: AtomicUsize::new(0) }
    }

    /// The bytes that wait.
    pub fn get(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    /// Counts requests that begin to wait.
    pub fn add(&self, bytes: usize) {
        self.bytes.fetch_add(bytes, Relaxed);
        self.budget.add(Pool::Requests, bytes);
    }

    /// Returns bytes that were added.
    pub fn remove(&self, bytes: usize) {
        self.add(bytes.wrapping_neg());
    }

    /// Whether senders must wait: at this kind's share, or at `ceiling` if that is less.
    pub fn needs_backpressure(&self, ceiling: usize) -> bool {
        self.get() >= self.share().min(ceiling)
    }

    /// Whether a request from a sender that did not wait still fits. Counts a rejection if the budget is the cause.
    pub fn admit(&self, ceiling: usize) -> bool {
        let fits = self.get() < self.share().saturating_mul(3);
        if !fits {
            self.budget.count_rejection(Growth::Request);
        }
        fits && self.get() < ceiling
    }

    fn share(&self) -> usize {
        (self.budget.capacity(Pool::Requests) / 3).max(SHARE_MIN)
    }
}
