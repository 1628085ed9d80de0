//! The counters that the parts of a node share.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU8, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex};

use super::first_use::FirstUses;
use super::permit::Held;
use super::{Growth, Limit, Limits, Pressure, Purpose};

/// Beyond this size the page cache serves reads as well, and the kernel can reclaim it.
const READ_CACHE_BYTES_MAX: u64 = 256 << 20;

/// A kind of cache or queue. All of its instances on a node share one capacity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pool {
    /// Frames cached or read ahead from block files.
    ReadCache,
    /// Raft log entries cached for replication and apply.
    LogCache,
    /// Frames that are admitted and not yet written to block files.
    Unflushed,
    /// Records that wait for the WAL writer.
    WalQueue,
    /// Read buffers and outboxes of client connections.
    Clients,
    /// Send queues of the links between nodes.
    Peers,
    /// Held, forwarded and API requests.
    Requests,
    /// Adds to the measured use, and has no capacity. The node charges nothing to it.
    #[doc(hidden)]
    Reserved,
}

impl Pool {
    /// Every pool, in declaration order.
    pub const ALL: [Self; 8] = [
        Self::ReadCache,
        Self::LogCache,
        Self::Unflushed,
        Self::WalQueue,
        Self::Clients,
        Self::Peers,
        Self::Requests,
        Self::Reserved,
    ];

    /// The name in metrics.
    pub fn label(self) -> &'static str {
        match self {
            Self::ReadCache => "read_cache",
            Self::LogCache => "log_cache",
            Self::Unflushed => "unflushed",
            Self::WalQueue => "wal_queue",
            Self::Clients => "clients",
            Self::Peers => "peers",
            Self::Requests => "requests",
            Self::Reserved => "reserved",
        }
    }

    /// The shares add up to half of the limit, so full pools alone reject nothing.
    fn capacity(self, limit: u64, pressure: Pressure) -> u64 {
        let share = match self {
            Self::ReadCache => (limit / 8).min(READ_CACHE_BYTES_MAX),
            Self::Clients => limit / 8,
            Self::Unflushed | Self::Peers | Self::Requests => limit / 16,
            Self::LogCache | Self::WalQueue => limit / 32,
            Self::Reserved => 0,
        };
        match (self, pressure) {
            (_, Pressure::Normal) => share,
            (Self::ReadCache | Self::LogCache, _) | (_, Pressure::Critical) => share / 4,
            _ => share,
        }
    }
}

/// A node's memory limit, count limits and current use. No public method takes a lock.
#[derive(Debug)]
pub struct MemoryBudget {
    limits: Limits,
    limit: AtomicU64,
    used: AtomicU64,
    pub(super) copies: AtomicU64,
    pub(super) consumers: AtomicU64,
    pub(super) pending: AtomicU64,
    pub(super) first_uses: FirstUses,
    pressure: AtomicU8,
    peer_pressure: AtomicU8,
    pools: [AtomicUsize; Pool::ALL.len()],
    pub(super) permits: [AtomicUsize; Purpose::ALL.len()],
    pub(super) accounts: Mutex<BTreeMap<String, Arc<Held>>>,
    pub(super) waiters: AtomicUsize,
    rejections: [AtomicU64; Growth::ALL.len()],
    limit_rejections: [AtomicU64; Limit::ALL.len()],
}

impl MemoryBudget {
    /// A budget of `limit` bytes.
    pub fn new(limit: u64, limits: Limits) -> Arc<Self> {
        Arc::new(Self {
            limits,
            limit: limit.into(),
            used: AtomicU64::default(),
            copies: AtomicU64::default(),
            consumers: AtomicU64::default(),
            pending: AtomicU64::default(),
            first_uses: FirstUses::default(),
            pressure: AtomicU8::default(),
            peer_pressure: AtomicU8::default(),
            pools: Default::default(),
            permits: Default::default(),
            accounts: Mutex::default(),
            waiters: AtomicUsize::default(),
            rejections: Default::default(),
            limit_rejections: Default::default(),
        })
    }

    /// A budget without a memory limit and with the default count limits.
    pub fn unlimited() -> Arc<Self> {
        Self::new(u64::MAX, Limits::default())
    }

    /// The memory limit in bytes.
    pub fn limit(&self) -> u64 {
        self.limit.load(Relaxed)
    }

    /// Changes the memory limit, as when a container is resized in place.
    pub fn set_limit(&self, limit: u64) {
        self.limit.store(limit, Relaxed);
    }

    /// The count limits.
    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    /// Records a measurement of the node's use in bytes and returns the resulting pressure.
    pub fn observe(&self, measured: u64) -> Pressure {
        let used = measured.saturating_add(self.charged(Pool::Reserved) as u64);
        let level = |used| self.pressure().next(used, self.limit());
        // The headroom for copies stops growth, also at the leaders that this node follows. It never stops readers.
        let pressure = level(used).max(level(used.saturating_add(self.copy_bytes())).min(Pressure::High));
        // Readers can still grow at `high`, and must leave the memory that a checkpoint of all consumers takes.
        let pressure = match level(used) {
            Pressure::High => level(used.saturating_add(self.consumer_copy_bytes())),
            _ => pressure,
        };
        if pressure < Pressure::Critical {
            self.first_uses.renew_allowance();
        }
        self.used.store(used, Relaxed);
        self.pressure.store(pressure.code(), Relaxed);
        pressure
    }

    /// The last measurement, plus what was reserved then.
    pub fn used(&self) -> u64 {
        self.used.load(Relaxed)
    }

    /// Counts a large allocation as used until the next measurement.
    #[doc(hidden)]
    pub fn count_allocation(&self, bytes: u64) {
        self.used.fetch_add(bytes, Relaxed);
    }

    /// The pressure at the last measurement.
    pub fn pressure(&self) -> Pressure {
        Pressure::from_code(self.pressure.load(Relaxed))
    }

    /// The highest pressure on any other node. It limits what every node holds: the catalog and subscriptions.
    pub fn peer_pressure(&self) -> Pressure {
        Pressure::from_code(self.peer_pressure.load(Relaxed))
    }

    /// Records the highest pressure on any other node.
    pub fn set_peer_pressure(&self, pressure: Pressure) {
        self.peer_pressure.store(pressure.code(), Relaxed);
    }

    /// Whether this node has memory for `growth`. Counts a rejection if not.
    pub fn admit(&self, growth: Growth) -> bool {
        self.admit_with(growth, Pressure::Normal)
    }

    /// Like [`admit`](Self::admit), for growth that also reaches nodes whose highest pressure is `peers`.
    pub fn admit_with(&self, growth: Growth, peers: Pressure) -> bool {
        let admitted = self.pressure().max(peers).admits(growth);
        if !admitted {
            self.count_rejection(growth);
        }
        admitted
    }

    /// Whether one more fits under `limit` when `count` exist. Counts a rejection if not.
    pub fn admit_count(&self, limit: Limit, count: usize) -> bool {
        let admitted = count < self.limits.max(limit);
        if !admitted {
            self.limit_rejections[limit as usize].fetch_add(1, Relaxed);
        }
        admitted
    }

    /// Counts a rejection for lack of memory that the caller decided.
    pub fn count_rejection(&self, growth: Growth) {
        self.rejections[growth as usize].fetch_add(1, Relaxed);
    }

    /// How often `growth` was rejected for lack of memory.
    pub fn rejections(&self, growth: Growth) -> u64 {
        self.rejections[growth as usize].load(Relaxed)
    }

    /// How often `limit` rejected a request.
    pub fn limit_rejections(&self, limit: Limit) -> u64 {
        self.limit_rejections[limit as usize].load(Relaxed)
    }

    /// The bytes that `pool` may hold now. This falls under pressure.
    pub fn capacity(&self, pool: Pool) -> usize {
        usize::try_from(pool.capacity(self.limit(), self.pressure())).unwrap_or(usize::MAX)
    }

    /// The bytes charged to `pool`.
    pub fn charged(&self, pool: Pool) -> usize {
        self.pools[pool as usize].load(Relaxed)
    }

    /// The bytes of all permits for `purpose`.
    #[doc(hidden)]
    pub fn reserved(&self, purpose: Purpose) -> usize {
        self.permits[purpose as usize].load(Relaxed)
    }

    /// How many consumers and replies wait for capacity at their receivers.
    #[doc(hidden)]
    pub fn waiters(&self) -> usize {
        self.waiters.load(Relaxed)
    }

    /// Whether `pool` has reached its capacity.
    pub fn is_full(&self, pool: Pool) -> bool {
        self.charged(pool) >= self.capacity(pool)
    }

    /// The addition wraps, so it also subtracts.
    pub(super) fn add(&self, pool: Pool, bytes: usize) {
        self.pools[pool as usize].fetch_add(bytes, Relaxed);
    }

    /// An empty charge against `pool`, for one cache or queue.
    pub fn charge(self: &Arc<Self>, pool: Pool) -> Charge {
        Charge { budget: Arc::clone(self), pool, bytes: 0 }
    }
}

/// The bytes that one cache or queue holds of its [`Pool`]. Dropping it returns them.
#[derive(Debug)]
pub struct Charge {
    budget: Arc<MemoryBudget>,
    pool: Pool,
    bytes: usize,
}

impl Charge {
    /// Records that the owner now holds `bytes`. The owner decides what to do about a full pool.
    pub fn set(&mut self, bytes: usize) {
        if bytes != self.bytes {
            self.budget.add(self.pool, bytes.wrapping_sub(self.bytes));
            self.bytes = bytes;
        }
    }

    /// The bytes last recorded.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The budget that is charged.
    pub fn budget(&self) -> &Arc<MemoryBudget> {
        &self.budget
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}
