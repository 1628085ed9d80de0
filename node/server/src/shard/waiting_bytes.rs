//! Bounds the bytes of requests that wait, such that a large one gets no small one rejected.

use std::sync::Arc;

use headwater_core::memory::{MemoryBudget, RequestBytes};
use headwater_core::message_size::excess;

/// As [`RequestBytes`], but the [`excess`] of large requests has limits of its own. Add and remove one request at a
/// time.
pub(super) struct WaitingBytes {
    counted: RequestBytes,
    excess: RequestBytes,
}

impl WaitingBytes {
    pub(super) fn new(budget: &Arc<MemoryBudget>) -> Self {
        Self { counted: RequestBytes::new(budget), excess: RequestBytes::new(budget) }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.counted.get() == 0
    }

    pub(super) fn add(&self, bytes: usize) {
        self.counted.add(bytes - excess(bytes));
        if excess(bytes) > 0 {
            self.excess.add(excess(bytes));
        }
    }

    pub(super) fn remove(&self, bytes: usize) {
        self.counted.remove(bytes - excess(bytes));
        if excess(bytes) > 0 {
            self.excess.remove(excess(bytes));
        }
    }

    pub(super) fn needs_backpressure(&self, ceiling: usize) -> bool {
        self.counted.needs_backpressure(ceiling) || self.excess.needs_backpressure(ceiling)
    }

    /// Whether a request of `bytes` still fits.
    pub(super) fn admit(&self, bytes: usize, ceiling: usize) -> bool {
        self.counted.admit(ceiling) && (excess(bytes) == 0 || self.excess.admit(ceiling))
    }
}

#[cfg(test)]
mod tests {
    use headwater_core::memory::Pool;

    use super::*;

    #[test]
    fn a_request_beyond_the_limit_keeps_out_only_large_ones() {
        let (large, ceiling, budget) = (64 << 20, 32 << 20, MemoryBudget::unlimited());
        let waiting = WaitingBytes::new(&budget);
        assert!(waiting.admit(large, ceiling));
        waiting.add(large);
        assert!(waiting.needs_backpressure(ceiling) && waiting.admit(1, ceiling) && !waiting.admit(large, ceiling));
        assert_eq!(budget.charged(Pool::Requests), large);
        waiting.remove(large);
        assert!(waiting.is_empty() && waiting.admit(large, ceiling));
    }
}
