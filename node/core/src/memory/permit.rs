//! Memory that is reserved before it is allocated.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::MemoryBudget;

/// What a [`Permit`] is for. Each purpose has its own share of the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Purpose {
    /// Messages that wait for their order keys.
    LookAhead,
    /// Large replies that are being built.
    Replies,
}

impl Purpose {
    /// Every purpose, in declaration order.
    pub const ALL: [Self; 2] = [Self::LookAhead, Self::Replies];

    /// The name in metrics.
    pub fn label(self) -> &'static str {
        match self {
            Self::LookAhead => "look_ahead",
            Self::Replies => "replies",
        }
    }

    /// Together with the pools, the shares stay below the use at which writes are rejected.
    fn share(self, limit: u64) -> usize {
        let share = usize::try_from(limit / 16).unwrap_or(usize::MAX);
        match self {
            Self::LookAhead => share,
            // Building more at once would only take more threads.
            Self::Replies => share.min(64 << 20),
        }
    }
}

/// Bytes that their holder may allocate. Unlike a [`Charge`](super::Charge), it is refused when its share is used up.
/// Dropping it returns them.
#[derive(Debug)]
pub struct Permit {
    budget: Arc<MemoryBudget>,
    purpose: Purpose,
    bytes: usize,
}

impl Permit {
    /// A permit for no bytes.
    pub fn new(budget: &Arc<MemoryBudget>, purpose: Purpose) -> Self {
        Self { budget: Arc::clone(budget), purpose, bytes: 0 }
    }

    /// Raises the permit to at least `bytes`, if they fit. So that a request above the whole share is not refused for
    /// ever, any size fits while nothing is reserved.
    pub fn try_grow_to(&mut self, bytes: usize) -> bool {
        let Some(more @ 1..) = bytes.checked_sub(self.bytes) else { return true };
        let share = self.purpose.share(self.budget.limit());
        let grow = |reserved: usize| reserved.checked_add(more).filter(|total| *total <= share || reserved == 0);
        let is_granted = self.budget.permits[self.purpose as usize].fetch_update(Relaxed, Relaxed, grow).is_ok();
        if is_granted {
            self.bytes = bytes;
        }
        is_granted
    }

    /// Returns what the permit has beyond `bytes`.
    pub fn shrink_to(&mut self, bytes: usize) {
        if let Some(less @ 1..) = self.bytes.checked_sub(bytes) {
            self.budget.permits[self.purpose as usize].fetch_sub(less, Relaxed);
            self.bytes = bytes;
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::Limits;

    #[test]
    fn permits_exceed_their_share_only_alone() {
        let budget = MemoryBudget::new(1600, Limits::default());
        let [mut first, mut second] = [(); 2].map(|()| Permit::new(&budget, Purpose::Replies));
        assert!(first.try_grow_to(60) && !second.try_grow_to(41) && second.try_grow_to(40));
        assert!(first.try_grow_to(10), "it has that much");
        assert!(Permit::new(&budget, Purpose::LookAhead).try_grow_to(100), "another purpose has its own share");
        first.shrink_to(10);
        assert_eq!(budget.reserved(Purpose::Replies), 50);
        drop(second);
        assert!(!first.try_grow_to(500));
        first.shrink_to(0);
        assert!(first.try_grow_to(500));
    }
}
