//! Waiting for capacity at the receiver of a message (ADR 84).

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::{MemoryBudget, Permit};

const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(250);
/// So all waiters of a node together try about 10,000 times a second.
const PAUSE_PER_WAITER: Duration = Duration::from_micros(100);

/// The answer to a sender that can wait, and that asks for memory for its next messages.
#[derive(Debug)]
pub enum Capacity {
    /// It covers at least the first message. Drop it when the messages are sent.
    Reserved(Permit),
    /// No client subscribes, so no memory is needed.
    Unneeded,
    /// The receiver lags, or its node is short of memory for output.
    Full,
}

/// A sender that has found no capacity. All waiters of a node try again equally often, so none is starved.
#[derive(Debug)]
pub struct Waiter(Arc<MemoryBudget>);

impl Waiter {
    /// Counts as waiting until it is dropped.
    pub fn new(budget: &Arc<MemoryBudget>) -> Self {
        budget.waiters.fetch_add(1, Relaxed);
        Self(Arc::clone(budget))
    }

    /// The time until the next attempt.
    pub fn pause(&self) -> Duration {
        let waiters = u32::try_from(self.0.waiters()).unwrap_or(u32::MAX);
        (PAUSE_PER_WAITER * waiters).clamp(PAUSE_MIN, PAUSE_MAX)
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        self.0.waiters.fetch_sub(1, Relaxed);
    }
}
