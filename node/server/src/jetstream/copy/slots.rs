//! Bounds the large batches that a node's mirrors and sources hold at once, however many are catching up (I-14).

use std::collections::BTreeMap;
use std::sync::Arc;

use headwater_core::ids::Account;
use headwater_core::memory::{MemoryBudget, Pool};
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// With fewer, a holder could not fetch one batch while it stores another.
const SLOTS_MIN: usize = 4;
const SLOTS_MAX: usize = 32;

/// The owner whose share a slot counts against.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Holder {
    /// Every copy from this remote.
    Remote(Account, String),
    /// Every copy from this cluster into this stream.
    Stream(Account, String),
}

pub(super) struct Slots {
    budget: Arc<MemoryBudget>,
    slot_bytes: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    usage: Usage,
    last_ticket: u64,
    waiting: BTreeMap<u64, (Holder, oneshot::Sender<()>)>,
}

#[derive(Default)]
struct Usage {
    total: usize,
    remote: usize,
    by_holder: BTreeMap<Holder, usize>,
}

/// Covers one batch from its fetch until it is stored.
pub(super) struct Slot<'a> {
    slots: &'a Slots,
    holder: &'a Holder,
    /// Its place in the queue, if it had to wait.
    ticket: Option<u64>,
}

impl Usage {
    /// A holder gets a slot only while it has fewer than are free, so one that stalls leaves half to the others. All
    /// remotes together leave a quarter of the slots to local origins.
    fn try_add(&mut self, holder: &Holder, count: usize) -> bool {
        let is_remote = matches!(holder, Holder::Remote(..));
        let held = self.by_holder.get(holder).copied().unwrap_or(0);
        if held >= count.saturating_sub(self.total) || (is_remote && self.remote >= count - count / 4) {
            return false;
        }
        self.total += 1;
        self.remote += usize::from(is_remote);
        self.by_holder.insert(holder.clone(), held + 1);
        true
    }

    fn remove(&mut self, holder: &Holder) {
        self.total -= 1;
        self.remote -= usize::from(matches!(holder, Holder::Remote(..)));
        if let Some((holder, held @ 2..)) = self.by_holder.remove_entry(holder) {
            self.by_holder.insert(holder, held - 1);
        }
    }
}

impl Slots {
    /// Sizes a slot for a batch plus one message, by which a batch can exceed its size limit.
    pub(super) fn new(budget: &Arc<MemoryBudget>, max_payload: usize) -> Arc<Self> {
        let slot_bytes = headwater_remote::READ_BYTES + max_payload;
        Arc::new(Self { budget: Arc::clone(budget), slot_bytes, state: Mutex::default() })
    }

    /// Waits for a slot. Waiters are served in order, except that those whose holder already has its share are skipped.
    pub(super) async fn take<'a>(&'a self, holder: &'a Holder) -> Slot<'a> {
        let (sender, dequeued) = oneshot::channel();
        let slot = {
            let State { usage, last_ticket, waiting } = &mut *self.state.lock();
            if usage.try_add(holder, self.count()) {
                return Slot { slots: self, holder, ticket: None };
            }
            *last_ticket += 1;
            waiting.insert(*last_ticket, (holder.clone(), sender));
            Slot { slots: self, holder, ticket: Some(*last_ticket) }
        };
        let _sender_dropped = dequeued.await;
        slot
    }

    pub(super) fn try_take<'a>(&'a self, holder: &'a Holder) -> Option<Slot<'a>> {
        let is_granted = self.state.lock().usage.try_add(holder, self.count());
        is_granted.then(|| Slot { slots: self, holder, ticket: None })
    }

    fn count(&self) -> usize {
        (self.budget.capacity(Pool::Unflushed) / self.slot_bytes).clamp(SLOTS_MIN, SLOTS_MAX)
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        let State { usage, waiting, .. } = &mut *self.slots.state.lock();
        let was_granted = self.ticket.is_none_or(|ticket| waiting.remove(&ticket).is_none());
        if was_granted {
            usage.remove(self.holder);
            let count = self.slots.count();
            waiting.retain(|_, (holder, _)| !usage.try_add(holder, count));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::{FutureExt, poll};
    use headwater_core::memory::Limits;

    use super::*;

    fn five_slots() -> Arc<Slots> {
        Slots::new(&MemoryBudget::new(256 << 20, Limits::default()), 1 << 20)
    }

    fn holders(kind: fn(Account, String) -> Holder) -> [Holder; 9] {
        std::array::from_fn(|n| kind(Account::GLOBAL, n.to_string()))
    }

    fn take_all<'a>(slots: &'a Slots, holders: &'a [Holder]) -> Vec<Slot<'a>> {
        holders.iter().flat_map(|holder| std::iter::from_fn(|| slots.try_take(holder))).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_batches_never_exceed_the_slots() {
        let (slots, streams) = (five_slots(), holders(Holder::Stream));
        let held = take_all(&slots, &streams);
        assert_eq!(held.len(), 5);
        assert!(tokio::time::timeout(Duration::from_secs(1000), slots.take(&streams[8])).await.is_err());
    }

    #[tokio::test]
    async fn a_stalled_holder_leaves_slots_to_the_others() {
        for holders in [holders(Holder::Stream), holders(Holder::Remote)] {
            let slots = five_slots();
            let held = take_all(&slots, &holders[..1]);
            assert_eq!(held.len(), 3);
            let mut waiter = Box::pin(slots.take(&holders[0]));
            assert!(poll!(&mut waiter).is_pending());
            assert!(slots.take(&holders[1]).now_or_never().is_some());
            assert!(poll!(&mut waiter).is_pending());
        }
    }

    #[test]
    fn remotes_together_leave_a_slot_to_local_origins() {
        let (slots, remotes, streams) = (five_slots(), holders(Holder::Remote), holders(Holder::Stream));
        let held = take_all(&slots, &remotes);
        assert_eq!((held.len(), take_all(&slots, &streams).len()), (4, 1));
    }

    #[tokio::test]
    async fn waiters_are_served_in_order_and_cancelled_ones_leak_no_slot() {
        let (slots, streams) = (five_slots(), holders(Holder::Stream));
        let mut held = take_all(&slots, &streams);
        let [mut first, mut second, mut third] = [5, 6, 7].map(|n| Box::pin(slots.take(&streams[n])));
        for waiter in [&mut first, &mut second, &mut third] {
            assert!(poll!(waiter).is_pending());
        }
        drop(first);
        held.pop();
        assert!(slots.try_take(&streams[8]).is_none() && poll!(&mut third).is_pending());
        drop(second);
        assert!(third.now_or_never().is_some());
        held.clear();
        assert_eq!(take_all(&slots, &streams).len(), 5);
    }
}
