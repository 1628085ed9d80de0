//! How the broker divides its part of the node's memory budget, and what it admits near the limit.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use headwater_core::memory::{Charge, Growth, Limit, MemoryBudget, Pool};
use parking_lot::Mutex;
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
    /// Unfinished fan-outs of peers and of this node, which cannot wait for long.
    Backlog,
    /// Those of clients. Each has at most one, and waits for it.
    PacedBacklog,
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
    used: [AtomicUsize; 5],
    /// How many large payloads of each size are in output, and the greatest of those sizes.
    large_payloads: Mutex<BTreeMap<usize, usize>>,
    largest_bytes: AtomicUsize,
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
            large_payloads: Mutex::default(),
            largest_bytes: AtomicUsize::new(0),
            held_up_bytes: AtomicUsize::new(0),
            interest_bytes,
            reserved_interest_bytes,
            reserved_connections,
            inflater_wanted: Notify::new(),
        })
    }

    pub(crate) fn budget(&self) -> &Arc<MemoryBudget> {
        &self.budget
    }

    pub(crate) fn hold(self: &Arc<Self>, purpose: Use, bytes: usize) -> Held {
        let charge = self.budget.charge(Pool::Clients);
        let mut held = Held { memory: Arc::clone(self), purpose, charge, account: None };
        held.set(bytes);
        held
    }

    pub(crate) fn used(&self, purpose: Use) -> usize {
        self.used[purpose as usize].load(Relaxed)
    }

    /// The output that counts against its share. The largest payload does not, because it alone can exceed the share.
    pub(crate) fn output_bytes(&self) -> usize {
        self.used(Use::Output).saturating_sub(self.largest_bytes())
    }

    /// All unfinished fan-outs, whoever has sent them.
    pub(crate) fn backlog_bytes(&self) -> usize {
        self.used(Use::Backlog) + self.used(Use::PacedBacklog)
    }

    pub(crate) fn largest_bytes(&self) -> usize {
        self.largest_bytes.load(Relaxed)
    }

    /// Records that a large payload enters or leaves the output.
    pub(crate) fn large_payload_changed(&self, bytes: usize, enters: bool) {
        let mut sizes = self.large_payloads.lock();
        let count = sizes.entry(bytes).or_default();
        *count = if enters { *count + 1 } else { *count - 1 };
        if *count == 0 {
            sizes.remove(&bytes);
        }
        self.largest_bytes.store(sizes.last_key_value().map_or(0, |(bytes, _)| *bytes), Relaxed);
    }

    /// The bytes that `purpose` may hold now. Output gets what the others leave, and at least half.
    pub(crate) fn share(&self, purpose: Use) -> usize {
        let capacity = self.budget.capacity(Pool::Clients);
        match purpose {
            Use::Output => {
                capacity - self.budget.charged(Pool::Clients).saturating_sub(self.used(Use::Output)).min(capacity / 2)
            }
            Use::Input => capacity / 8,
            Use::Emitted | Use::Backlog | Use::PacedBacklog => (capacity / 4).min(QUEUE_BYTES_MAX),
        }
    }

    /// Whether input holds more than this many of its shares.
    pub(crate) fn input_exceeds(&self, shares: usize) -> bool {
        self.used(Use::Input) / shares > self.share(Use::Input)
    }

    /// Whether output has used a quarter of its share, so that saving memory matters more than saving work.
    pub(crate) fn is_busy(&self) -> bool {
        self.used(Use::Output) > self.share(Use::Output) / 4
    }

    /// Whether output has used half of its share, so that senders should pause for clients that lag.
    pub(crate) fn is_tight(&self) -> bool {
        self.output_bytes() > self.share(Use::Output) / 2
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
        self.output_bytes() > self.share(Use::Output) || self.backlog_bytes() > self.share(Use::Backlog) / 4
    }

    /// The bytes that one monitoring page may take while it is built.
    pub(crate) fn page_bytes_max(&self) -> usize {
        self.fraction(16)
    }

    pub(crate) fn interest_bytes(&self) -> usize {
        self.interest_bytes.load(Relaxed)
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

/// The output that waits for the clients of one account.
#[derive(Debug, Default)]
pub(crate) struct AccountOutput(AtomicUsize);

impl AccountOutput {
    pub(crate) fn bytes(&self) -> usize {
        self.0.load(Relaxed)
    }
}

/// The bytes that one buffer or queue holds. Dropping it returns them.
#[derive(Debug)]
pub(crate) struct Held {
    memory: Arc<Memory>,
    purpose: Use,
    charge: Charge,
    account: Option<Arc<AccountOutput>>,
}

impl Held {
    pub(crate) fn set(&mut self, bytes: usize) {
        if bytes != self.bytes() {
            let change = bytes.wrapping_sub(self.bytes());
            self.memory.used[self.purpose as usize].fetch_add(change, Relaxed);
            if let Some(account) = &self.account {
                account.0.fetch_add(change, Relaxed);
            }
            self.charge.set(bytes);
        }
    }

    /// From now on the bytes also count for `account`, and for no other.
    pub(crate) fn count_for(&mut self, account: &Arc<AccountOutput>) {
        let bytes = self.bytes();
        self.set(0);
        self.account = Some(Arc::clone(account));
        self.set(bytes);
    }

    pub(crate) fn memory(&self) -> &Memory {
        &self.memory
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
