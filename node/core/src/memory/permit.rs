//! Memory that is reserved before it is allocated.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, PoisonError};

use super::{MemoryBudget, Pool};

/// An account gets no more once it has this many times the rest of a share. Alone, it can take four fifths. A permit
/// that also counts for its stream counts twice, so one stream can take two thirds.
const HELD_TO_FREE_MAX: usize = 4;

/// What a [`Permit`] is for. Each purpose has its own share of the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Purpose {
    /// Messages that wait for their order keys.
    LookAhead,
    /// Large replies that are being built.
    Replies,
    /// Shorter ones, which must not wait for those.
    ShortReplies,
    /// Monitoring pages that wait for their readers.
    Pages,
    /// Messages that are about to be sent to this node's clients.
    Deliveries,
    /// Messages that are about to be sent to the clients of other nodes.
    RemoteDeliveries,
    /// Log entries that are read from disk to be applied.
    LogReads,
    /// Pull requests that wait.
    Pulls,
    /// Acks that wait for the log.
    Acks,
    /// The dead letters that unacknowledged messages can become.
    PendingLetters,
    /// Direct gets that wait for the disk or for their client.
    Gets,
    /// The first few messages of each consumer that wait for their order keys.
    FirstLookAhead,
    /// The unacknowledged messages of consumers that have acknowledged others, while the node has too many.
    Pending,
    /// The same for consumers that have acknowledged nothing, and may never do so.
    FirstPending,
}

impl Purpose {
    /// Every purpose, in declaration order.
    pub const ALL: [Self; 14] = [
        Self::LookAhead,
        Self::Replies,
        Self::ShortReplies,
        Self::Pages,
        Self::Deliveries,
        Self::RemoteDeliveries,
        Self::LogReads,
        Self::Pulls,
        Self::Acks,
        Self::PendingLetters,
        Self::Gets,
        Self::FirstLookAhead,
        Self::Pending,
        Self::FirstPending,
    ];

    /// The name in metrics.
    pub fn label(self) -> &'static str {
        match self {
            Self::LookAhead => "look_ahead",
            Self::Replies => "replies",
            Self::ShortReplies => "short_replies",
            Self::Pages => "pages",
            Self::Deliveries => "deliveries",
            Self::RemoteDeliveries => "remote_deliveries",
            Self::LogReads => "log_reads",
            Self::Pulls => "pulls",
            Self::Acks => "acks",
            Self::PendingLetters => "pending_letters",
            Self::Gets => "gets",
            Self::FirstLookAhead => "first_look_ahead",
            Self::Pending => "pending",
            Self::FirstPending => "first_pending",
        }
    }

    /// Deliveries only reserve space in a pool. Pending letters fit between the use at which writes are rejected and
    /// the limit. Pending messages are a part of [their own bound](super::pending). The other shares add up to 31/64 of
    /// the limit, and the pools to about 3/8 once their caches have shrunk. If all were full at once the node would be
    /// `critical`, where the queues shrink too.
    fn share(self, budget: &MemoryBudget) -> usize {
        let share = usize::try_from(budget.limit() / 16).unwrap_or(usize::MAX);
        match self {
            Self::LookAhead | Self::Pages | Self::Pulls | Self::Acks => share,
            Self::FirstLookAhead | Self::Pending | Self::FirstPending => share / 2,
            Self::LogReads => share.min(256 << 20),
            // Building more at once would only take more threads.
            Self::Replies => share.min(64 << 20),
            Self::ShortReplies => share.min(64 << 20) / 4,
            Self::Deliveries | Self::RemoteDeliveries | Self::PendingLetters => share.saturating_mul(2),
            Self::Gets => budget.capacity(Pool::Requests),
        }
    }
}

/// The bytes of the permits of one account or stream, by purpose.
#[derive(Debug, Default)]
pub(super) struct Held([AtomicUsize; Purpose::ALL.len()]);

/// Those for whom a permit counts.
#[derive(Clone, Debug, Default)]
pub(super) struct Holders {
    pub(super) account: Option<Arc<Held>>,
    pub(super) stream: Option<Arc<Held>>,
}

impl Holders {
    fn counters(&self, purpose: Purpose) -> impl Iterator<Item = &AtomicUsize> {
        self.account.iter().chain(&self.stream).map(move |held| &held.0[purpose as usize])
    }
}

impl MemoryBudget {
    pub(super) fn permits_of(&self, account: &str) -> Arc<Held> {
        let mut accounts = self.accounts.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(accounts.entry(account.to_owned()).or_default())
    }

    /// Whether `holders` would get a permit now.
    pub(super) fn grants(&self, purpose: Purpose, holders: &Holders) -> bool {
        self.reserved(purpose) < self.granted_below(purpose, holders)
    }

    /// The total of all permits at which `holders` get no more. So what they have must leave memory for the others.
    fn granted_below(&self, purpose: Purpose, holders: &Holders) -> usize {
        let own: usize = holders.counters(purpose).map(|held| held.load(Relaxed) / HELD_TO_FREE_MAX).sum();
        purpose.share(self).saturating_sub(own)
    }
}

/// Counts the permits for one receiver, which is a connection or another node.
#[derive(Debug, Default)]
pub struct Destination {
    reserved: AtomicUsize,
    total: AtomicUsize,
}

impl Destination {
    /// The bytes of its permits.
    pub fn reserved(&self) -> usize {
        self.reserved.load(Relaxed)
    }

    /// The bytes of all permits so far, without what was returned unused. It wraps.
    pub fn total(&self) -> usize {
        self.total.load(Relaxed)
    }
}

/// Bytes that their holder may allocate. Unlike a [`Charge`](super::Charge), it is refused when its share is used up.
/// Dropping it returns them.
#[derive(Debug)]
pub struct Permit {
    budget: Arc<MemoryBudget>,
    purpose: Purpose,
    holders: Holders,
    destination: Option<Arc<Destination>>,
    bytes: usize,
}

impl Permit {
    /// A permit for no bytes.
    pub fn new(budget: &Arc<MemoryBudget>, purpose: Purpose) -> Self {
        Self::held_by(budget, purpose, Holders::default())
    }

    pub(super) fn held_by(budget: &Arc<MemoryBudget>, purpose: Purpose, holders: Holders) -> Self {
        Self { budget: Arc::clone(budget), purpose, holders, destination: None, bytes: 0 }
    }

    /// A permit for no bytes that also counts for `destination`.
    pub fn towards(budget: &Arc<MemoryBudget>, purpose: Purpose, destination: &Arc<Destination>) -> Self {
        Self {
            budget: Arc::clone(budget),
            purpose,
            holders: Holders::default(),
            destination: Some(Arc::clone(destination)),
            bytes: 0,
        }
    }

    pub(crate) fn purpose(&self) -> Purpose {
        self.purpose
    }

    /// The bytes that it covers.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Raises the permit to at least `bytes`, unless the share is used up. The last permit may exceed the share, so
    /// small requests cannot starve a large one.
    pub fn try_grow_to(&mut self, bytes: usize) -> bool {
        let Some(more @ 1..) = bytes.checked_sub(self.bytes) else { return true };
        let bound = self.budget.granted_below(self.purpose, &self.holders);
        let grow = |reserved: usize| reserved.checked_add(more).filter(|_| reserved < bound);
        let is_granted = self.budget.permits[self.purpose as usize].try_update(Relaxed, Relaxed, grow).is_ok();
        if is_granted {
            self.bytes = bytes;
            for held in self.holders.counters(self.purpose) {
                held.fetch_add(more, Relaxed);
            }
            if let Some(destination) = &self.destination {
                destination.reserved.fetch_add(more, Relaxed);
                destination.total.fetch_add(more, Relaxed);
            }
        }
        is_granted
    }

    /// Returns what the permit has beyond `bytes`, as unused.
    pub fn shrink_to(&mut self, bytes: usize) {
        if let Some(less @ 1..) = self.bytes.checked_sub(bytes) {
            self.release(less);
            if let Some(destination) = &self.destination {
                destination.total.fetch_sub(less, Relaxed);
            }
        }
    }

    fn release(&mut self, bytes: usize) {
        self.bytes -= bytes;
        self.budget.permits[self.purpose as usize].fetch_sub(bytes, Relaxed);
        for held in self.holders.counters(self.purpose) {
            held.fetch_sub(bytes, Relaxed);
        }
        if let Some(destination) = &self.destination {
            destination.reserved.fetch_sub(bytes, Relaxed);
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.release(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::{GroupBudget, Limits};

    #[test]
    fn only_the_last_permit_exceeds_its_share() {
        let budget = MemoryBudget::new(1600, Limits::default());
        let [mut first, mut second] = [(); 2].map(|()| Permit::new(&budget, Purpose::Replies));
        assert!(first.try_grow_to(60) && second.try_grow_to(500) && !first.try_grow_to(61));
        assert!(first.try_grow_to(10), "it has that much");
        assert!(Permit::new(&budget, Purpose::LookAhead).try_grow_to(100), "another purpose has its own share");
        first.shrink_to(10);
        assert_eq!(budget.reserved(Purpose::Replies), 510);
        drop(second);
        assert!(first.try_grow_to(500));
    }

    #[test]
    fn every_account_leaves_a_part_of_each_share_to_the_next() {
        let budget = MemoryBudget::new(16_000, Limits::default());
        for purpose in [Purpose::LookAhead, Purpose::Pulls, Purpose::Acks, Purpose::Gets] {
            let take_all = |account| {
                let mut permit = GroupBudget::of_account(Arc::clone(&budget), account).permit(purpose);
                while permit.try_grow_to(permit.bytes() + 1) {}
                permit
            };
            let taken = ["a", "a", "b", "c"].map(take_all);
            assert_eq!(taken.each_ref().map(Permit::bytes), [800, 0, 160, 32]);
            drop(taken);
            assert_eq!(take_all("b").bytes(), 800);
        }
    }

    #[test]
    fn a_destination_counts_what_was_used_and_not_what_was_returned() {
        let destination = Arc::default();
        let mut permit = Permit::towards(&MemoryBudget::unlimited(), Purpose::Deliveries, &destination);
        assert!(permit.try_grow_to(100));
        permit.shrink_to(30);
        assert_eq!((destination.reserved(), destination.total()), (30, 30));
        drop(permit);
        assert_eq!((destination.reserved(), destination.total()), (0, 30));
    }
}
