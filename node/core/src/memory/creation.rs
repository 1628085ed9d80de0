//! Whether a stream or a consumer may be created or updated.

use std::sync::Arc;

use headwater_protocol::api::error::{self, ApiError};

use super::copies::CONSUMER_HEADROOM_BYTES;
use super::{
    CATALOG_COPIES, GroupBudget, Growth, Headroom, Limit, MemoryBudget, ORDINARY_CONSUMER_BYTES, ORDINARY_STREAM_BYTES,
    Pressure, Reading, STREAM_COPIES,
};

/// The answer when no node has memory for a stream or a replica.
pub const NO_MEMORY_FOR_STREAM: ApiError =
    ApiError::new(500, 10028, "insufficient memory resources available: a node is near its memory limit");
const NO_MEMORY_FOR_CONSUMER: ApiError =
    ApiError::new(503, 10023, "insufficient resources: a node of this stream is near its memory limit");

/// A stream with fewer consumers takes an ephemeral one at any pressure, so that it can always be read.
pub(super) const READERS_RESERVED: usize = 8;
/// A sleeping Raft group takes about this much more when all groups elect leaders or catch up at once.
const GROUP_HEADROOM_BYTES: u64 = 96 << 10;
/// A smaller configuration can always be updated, for example to lower its limits.
const SMALL_CONFIG_BYTES: usize = 4096;
/// This close to a count limit, creations run one at a time, so that concurrent ones do not exceed it.
const NEAR_LIMIT: usize = 1024;
/// A new stream takes about 0.1 MiB, so those that are not yet counted stay below 1 % of the limit.
const LIMIT_BYTES_PER_CREATION: u64 = 16 << 20;
/// A node keeps a stream's configuration about this many times: in the catalog, its checkpoint and the replica.
const CONFIG_HOLDERS: u64 = 5;
/// Work for held dead letters continues beyond `critical`, up to this share of the limit.
const RESERVE_PERCENT: u64 = 92;

fn is_growth(old_bytes: usize, new_bytes: usize) -> bool {
    new_bytes > SMALL_CONFIG_BYTES && new_bytes > old_bytes.saturating_add(SMALL_CONFIG_BYTES / 16)
}

impl MemoryBudget {
    /// Whether creations must be serialized when `count` exist.
    pub fn is_near(&self, limit: Limit, count: usize) -> bool {
        count.saturating_add(NEAR_LIMIT) >= self.limits().max(limit)
    }

    /// How many stream creations may be in progress at once.
    pub fn concurrent_stream_creations(&self) -> usize {
        (self.limit() / LIMIT_BYTES_PER_CREATION).clamp(1, NEAR_LIMIT as u64) as usize
    }

    /// Admits one more stream to a catalog of `count`. Placement finds the nodes that have memory for it.
    pub fn admit_stream(&self, count: usize) -> Result<(), ApiError> {
        self.admit_stream_count(count)?;
        self.admit_to_catalog()
    }

    /// As [`admit_stream`](Self::admit_stream), at any memory pressure.
    #[doc(hidden)]
    pub fn admit_stream_count(&self, count: usize) -> Result<(), ApiError> {
        if self.admit_count(Limit::Streams, count) { Ok(()) } else { Err(error::MAXIMUM_STREAMS_LIMIT) }
    }

    /// Admits one more replicated stream, judged by a node that is in `groups` Raft groups.
    #[doc(hidden)]
    pub fn admit_raft_group(&self, groups: usize) -> Result<(), ApiError> {
        let awake = self.used().saturating_add((groups as u64).saturating_mul(GROUP_HEADROOM_BYTES));
        if Pressure::Normal.next(awake, self.limit()) < Pressure::Critical {
            return Ok(());
        }
        self.count_rejection(Growth::Stream);
        Err(NO_MEMORY_FOR_STREAM)
    }

    /// Admits a change in the size of a stream's configuration.
    pub fn admit_stream_update(&self, old_bytes: usize, new_bytes: usize) -> Result<(), ApiError> {
        if is_growth(old_bytes, new_bytes) { self.admit_to_catalog() } else { Ok(()) }
    }

    /// Admits a stream's configuration that grows from `old_bytes`, which is 0 for a new stream. A large one needs
    /// headroom for the catalog's copies. Keep the result until the change is applied, so that concurrent ones see it.
    #[doc(hidden)]
    pub fn admit_stream_config(self: &Arc<Self>, old_bytes: usize, new_bytes: usize) -> Result<Headroom, ApiError> {
        if !is_growth(old_bytes, new_bytes) {
            return Ok(Headroom::new(self, 0));
        }
        let added = new_bytes.saturating_sub(old_bytes.max(ORDINARY_STREAM_BYTES)) as u64;
        let in_flight = Headroom::new(self, added.saturating_mul(CONFIG_HOLDERS + CATALOG_COPIES));
        // A peer that lacks headroom for its copies reports high pressure.
        if self.admit_with(Growth::Stream, self.peer_pressure())
            && self.admit_headroom(Growth::Stream, self.copy_bytes())
        {
            Ok(in_flight)
        } else {
            Err(NO_MEMORY_FOR_STREAM)
        }
    }

    /// Whether `growth` would be admitted with `bytes` more in use.
    #[doc(hidden)]
    pub fn has_headroom(&self, growth: Growth, bytes: u64) -> bool {
        Pressure::Normal.next(self.used().saturating_add(bytes), self.limit()).admits(growth)
    }

    /// As [`has_headroom`](Self::has_headroom), and counts a rejection.
    pub(crate) fn admit_headroom(&self, growth: Growth, bytes: u64) -> bool {
        let admitted = self.has_headroom(growth, bytes);
        if !admitted {
            self.count_rejection(growth);
        }
        admitted
    }

    /// Every node holds the catalog.
    fn admit_to_catalog(&self) -> Result<(), ApiError> {
        let copied = Pressure::Normal.next(self.used().saturating_add(self.copy_bytes()), self.limit());
        if self.pressure().max(self.peer_pressure()).max(copied) < Pressure::Critical {
            return Ok(());
        }
        self.count_rejection(Growth::Stream);
        Err(NO_MEMORY_FOR_STREAM)
    }
}

impl Reading {
    /// Whether the node can take `bytes` more for held dead letters, which it does even at `critical`.
    #[doc(hidden)]
    pub fn has_reserve(&self, bytes: u64) -> bool {
        self.used.saturating_add(bytes) < self.limit / 100 * RESERVE_PERCENT
    }

    /// Whether the node can take the target of held dead letters, beside `groups` Raft groups that may wake.
    #[doc(hidden)]
    pub fn has_reserve_for_target(&self, groups: usize) -> bool {
        self.has_reserve((groups as u64).saturating_mul(GROUP_HEADROOM_BYTES))
    }
}

impl GroupBudget {
    /// Admits one more consumer to a stream that has `count`.
    pub fn admit_consumer(&self, count: usize, is_durable: bool, config_bytes: usize) -> Result<(), ApiError> {
        if !self.node().admit_count(Limit::Consumers, count) {
            return Err(error::MAXIMUM_CONSUMERS_LIMIT);
        }
        let is_reserved = !is_durable && count < READERS_RESERVED && config_bytes <= SMALL_CONFIG_BYTES;
        let (growth, first_uses) =
            if is_durable { (Growth::Consumer, self.node().first_use_bytes()) } else { (Growth::Reader, 0) };
        let headroom = (count as u64).saturating_mul(CONSUMER_HEADROOM_BYTES).saturating_add(first_uses);
        let headroom = headroom.saturating_add(self.headroom_for_config(0, config_bytes));
        if is_reserved || (self.admit(growth) && self.node().admit_headroom(growth, headroom)) {
            Ok(())
        } else {
            Err(NO_MEMORY_FOR_CONSUMER)
        }
    }

    /// Admits a change in the size of a consumer's configuration.
    pub fn admit_consumer_update(&self, old_bytes: usize, new_bytes: usize) -> Result<(), ApiError> {
        let headroom = self.headroom_for_config(old_bytes, new_bytes);
        let fits = || self.admit(Growth::Consumer) && self.node().admit_headroom(Growth::Consumer, headroom);
        if !is_growth(old_bytes, new_bytes) || fits() { Ok(()) } else { Err(NO_MEMORY_FOR_CONSUMER) }
    }

    /// What must be free for a consumer's configuration to grow: the added bytes, their copies, and the copies of the
    /// node's other state. An ordinary configuration needs nothing.
    fn headroom_for_config(&self, old_bytes: usize, new_bytes: usize) -> u64 {
        match new_bytes.saturating_sub(old_bytes.max(ORDINARY_CONSUMER_BYTES)) as u64 {
            0 => 0,
            added => added.saturating_mul(1 + STREAM_COPIES).saturating_add(self.node().copy_bytes()),
        }
    }
}
