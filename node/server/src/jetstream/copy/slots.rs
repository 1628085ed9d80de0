//! Bounds the large batches that a node's mirrors and sources hold at once, however many are catching up (I-14).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use headwater_core::memory::{MemoryBudget, Pool};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

const SLOTS_MIN: usize = 2;
const SLOTS_MAX: usize = 32;
/// A slot stops counting after this long, so that a stalled origin or stream cannot block the others.
const LEASE: Duration = Duration::from_secs(5);

pub(super) struct Slots {
    budget: Arc<MemoryBudget>,
    slot_bytes: usize,
    /// The last slot's number. Tasks get this lock in the order in which they came.
    turn: tokio::sync::Mutex<u64>,
    /// When the lease of each slot ends.
    leases: Mutex<BTreeMap<u64, Instant>>,
    released: Notify,
}

/// Covers one batch from its fetch until it is stored.
pub(super) struct Slot<'a> {
    slots: &'a Slots,
    number: u64,
}

impl Slots {
    /// A batch can exceed its size by a message.
    pub(super) fn new(budget: &Arc<MemoryBudget>, max_payload: usize) -> Arc<Self> {
        Arc::new(Self {
            budget: Arc::clone(budget),
            slot_bytes: headwater_remote::READ_BYTES + max_payload,
            turn: tokio::sync::Mutex::default(),
            leases: Mutex::default(),
            released: Notify::new(),
        })
    }

    pub(super) async fn take(&self) -> Slot<'_> {
        let mut last = self.turn.lock().await;
        loop {
            match self.lease(&mut last) {
                Ok(slot) => return slot,
                Err(expiry) => timeout_at(expiry, self.released.notified()).await.unwrap_or_default(),
            }
        }
    }

    pub(super) fn try_take(&self) -> Option<Slot<'_>> {
        self.lease(&mut *self.turn.try_lock().ok()?).ok()
    }

    /// A slot, or when the oldest lease ends.
    fn lease(&self, last: &mut u64) -> Result<Slot<'_>, Instant> {
        let count = (self.budget.capacity(Pool::Unflushed) / self.slot_bytes).clamp(SLOTS_MIN, SLOTS_MAX);
        let (mut leases, now) = (self.leases.lock(), Instant::now());
        leases.retain(|_, expiry| *expiry > now);
        if let Some(oldest) = leases.values().next().filter(|_| leases.len() >= count) {
            return Err(*oldest);
        }
        *last += 1;
        leases.insert(*last, now + LEASE);
        Ok(Slot { slots: self, number: *last })
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        self.slots.leases.lock().remove(&self.number);
        self.slots.released.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, poll};
    use headwater_core::memory::Limits;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slot_goes_to_the_first_waiter_when_one_is_released_or_expires() {
        let slots = Slots::new(&MemoryBudget::new(256 << 20, Limits::default()), 1 << 20);
        let mut held: Vec<_> = std::iter::from_fn(|| slots.try_take()).collect();
        assert_eq!(held.len(), 5);
        let mut first = Box::pin(slots.take());
        assert!(poll!(&mut first).is_pending());
        held.pop();
        assert!(slots.try_take().is_none());
        held.push(first.now_or_never().unwrap());

        let stalled = Instant::now();
        slots.take().await;
        assert_eq!(stalled.elapsed(), LEASE);
    }
}
