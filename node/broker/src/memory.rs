//! How the broker divides its part of the node's memory budget, and what it admits near the limit.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use headwater_core::memory::{Charge, Growth, Limit, MemoryBudget, Pool};
use tokio::sync::Notify;

/// Connections that are admitted while the node is out of memory, so that clients can still read, ack and delete.
pub(crate) const RESERVED_CONNECTIONS: usize = 64;
/// A connection with fewer subscriptions than this may use the reserve.
pub(crate) const RESERVED_SUBSCRIPTIONS: usize = 16;
/// The highest cost of a subscription from the reserve. Any inbox fits.
const RESERVED_COST_BYTES_MAX: usize = 4 << 10;
/// A longer queue only adds delay, however much memory there is.
const QUEUE_BYTES_MAX: usize = 64 << 20;
/// The same for output that waits for TLS or compression.
const HELD_UP_BYTES_MAX: usize = 16 << 20;

/// What the broker holds of [`Pool::Clients`].
#[derive(Debug, Clone, Copy)]
pub(crate) enum Use {
    Output,
    Input,
    Emitted,
    Backlog,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Admission {
    Normal,
    /// Must be released when it ends.
    Reserve,
}

#[derive(Debug)]
pub(crate) struct Memory {
    budget: Arc<MemoryBudget>,
    used: [AtomicUsize; 4],
    /// Output that waits for TLS or compression, and not for its client.
    held_up_bytes: AtomicUsize,
    /// The estimated size of all local and remote interest.
    interest_bytes: AtomicUsize,
    reserved_interest_bytes: AtomicUsize,
    reserved_connections: AtomicUsize,
    /// Each notification asks the client that has held an inflater longest without progress to give it up.
    pub(crate) inflater_wanted: Notify,
}

impl Memory {
    pub(crate) fn new(budget: Arc<MemoryBudget>) -> Arc<Memory> {
        let [interest_bytes, reserved_interest_bytes, reserved_connections] = Default::default();
        Arc::new(Memory {
            budget,
            used: Default::default(),
            held_up_bytes: AtomicUsize::new(0),
            interest_bytes,
            reserved_interest_bytes,
            reserved_connections,
            inflater_wanted: Notify::new(),
        })
    }

    #[cfg(test)]
    pub(crate) fn budget(&self) -> &MemoryBudget {
        &self.budget
    }

    pub(crate) fn hold(self: &Arc<Self>, purpose: Use, bytes: usize) -> Held {
        let mut held = Held { memory: Arc::clone(self), purpose, charge: self.budget.charge(Pool::Clients) };
        held.set(bytes);
        held
    }

    pub(crate) fn used(&self, purpose: Use) -> usize {
        self.used[purpose as usize].load(Relaxed)
    }

    /// The bytes that `purpose` may hold now. Output gets what the others leave, and at least half.
    pub(crate) fn share(&self, purpose: Use) -> usize {
        let capacity = self.budget.capacity(Pool::Clients);
        match purpose {
            Use::Output => {
                capacity - self.budget.charged(Pool::Clients).saturating_sub(self.used(Use::Output)).min(capacity / 2)
            }
            Use::Input => capacity / 8,
            Use::Emitted | Use::Backlog => (capacity / 4).min(QUEUE_BYTES_MAX),
        }
    }

    /// Whether input holds more than this many of its shares.
    pub(crate) fn input_exceeds(&self, shares: usize) -> bool {
        self.used(Use::Input) / shares > self.share(Use::Input)
    }

    /// Whether output has used half of its share, so that senders should pause for clients that lag.
    pub(crate) fn is_tight(&self) -> bool {
        self.used(Use::Output) > self.share(Use::Output) / 2
    }

    pub(crate) fn held_up_changed(&self, before: usize, after: usize) {
        self.held_up_bytes.fetch_add(after.wrapping_sub(before), Relaxed);
    }

    /// Whether so much output waits for TLS or compression that publishers should wait too. Its buffers can take four
    /// times its size.
    pub(crate) fn is_behind(&self) -> bool {
        self.held_up_bytes.load(Relaxed) > (self.share(Use::Output) / 8).min(HELD_UP_BYTES_MAX)
    }

    /// Whether output or unfinished fan-outs have grown so far that clients would soon be closed, or messages dropped.
    pub(crate) fn is_overrun(&self) -> bool {
        self.used(Use::Output) > self.share(Use::Output) || self.used(Use::Backlog) > self.share(Use::Backlog) / 4
    }

    /// The bytes that one monitoring page may take while it is built.
    pub(crate) fn page_bytes_max(&self) -> usize {
        self.fraction(16)
    }

    pub(crate) fn interest_changed(&self, before: usize, after: usize) {
        self.interest_bytes.fetch_add(after.wrapping_sub(before), Relaxed);
    }

    /// Decides on a subscription of `cost` bytes for a connection that has `count`. Counts a rejection.
    pub(crate) fn admit_subscription(&self, count: usize, cost: usize) -> Option<Admission> {
        if !self.budget.admit_count(Limit::Subscriptions, count) {
            return None;
        }
        // Every peer stores the interest too.
        let pressure = self.budget.pressure().max(self.budget.peer_pressure());
        if pressure.admits(Growth::Subscription) && self.interest_bytes.load(Relaxed) + cost <= self.fraction(4) {
            return Some(Admission::Normal);
        }
        let is_modest = count < RESERVED_SUBSCRIPTIONS && cost <= RESERVED_COST_BYTES_MAX;
        self.reserve(
            Growth::Subscription,
            &self.reserved_interest_bytes,
            cost,
            if is_modest { self.fraction(32) } else { 0 },
        )
    }

    pub(crate) fn release_reserved_subscription(&self, cost: usize) {
        self.reserved_interest_bytes.fetch_sub(cost, Relaxed);
    }

    /// Decides on a connection while `count` of `max` are open. Counts a rejection.
    pub(crate) fn admit_connection(&self, count: usize, max: usize) -> Option<Admission> {
        if !self.budget.admit_count(Limit::Connections, count) || count >= max {
            return None;
        }
        if self.budget.pressure().admits(Growth::Connection) {
            return Some(Admission::Normal);
        }
        self.reserve(Growth::Connection, &self.reserved_connections, 1, RESERVED_CONNECTIONS)
    }

    pub(crate) fn release_reserved_connection(&self) {
        self.reserved_connections.fetch_sub(1, Relaxed);
    }

    fn reserve(&self, growth: Growth, used: &AtomicUsize, amount: usize, max: usize) -> Option<Admission> {
        if used.fetch_add(amount, Relaxed) + amount <= max {
            return Some(Admission::Reserve);
        }
        used.fetch_sub(amount, Relaxed);
        self.budget.count_rejection(growth);
        None
    }

    fn fraction(&self, divisor: u64) -> usize {
        usize::try_from(self.budget.limit() / divisor).unwrap_or(usize::MAX)
    }
}

/// The bytes that one buffer or queue holds. Dropping it returns them.
#[derive(Debug)]
pub(crate) struct Held {
    memory: Arc<Memory>,
    purpose: Use,
    charge: Charge,
}

impl Held {
    pub(crate) fn set(&mut self, bytes: usize) {
        if bytes != self.bytes() {
            self.memory.used[self.purpose as usize].fetch_add(bytes.wrapping_sub(self.bytes()), Relaxed);
            self.charge.set(bytes);
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.charge.bytes()
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.set(0);
    }
}
