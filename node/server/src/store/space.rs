//! Free space on this node's volumes, and which peers are low on it. [`headwater_core::space`] decides what is low.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use headwater_admin::wire::StoreSpace;
use headwater_core::ids::NodeId;
use headwater_core::space::{Room, SpaceGuard, is_at_cap};
use parking_lot::Mutex;

use crate::config::StoreLimit;

/// The latest measurement.
pub(crate) struct Space {
    own: NodeId,
    max_store_size: StoreLimit,
    guard: Mutex<SpaceGuard>,
    measured: Mutex<Option<StoreSpace>>,
    /// For `--wal-dir`. `--min-free-space` is chosen for a larger volume, so it applies here only if it is 0.
    wal_guard: Mutex<SpaceGuard>,
    wal_measured: Mutex<Option<StoreSpace>>,
    /// A copy of `measured.is_low` that needs no lock, because it is read for every message. It is also set while
    /// `at_cap` is.
    is_low: AtomicBool,
    /// `--max-store-size` is reached.
    at_cap: AtomicBool,
    /// The limit is zero. File streams then take no messages, but the node is not low on space.
    is_file_store_off: AtomicBool,
    capacity: Mutex<Option<u64>>,
    low_peers: Mutex<BTreeSet<NodeId>>,
}

impl Space {
    pub(crate) fn new(own: NodeId, min_free_space: Option<u64>, max_store_size: StoreLimit) -> Self {
        Self {
            own,
            is_file_store_off: AtomicBool::new(max_store_size.get() == Some(0)),
            max_store_size,
            guard: Mutex::new(SpaceGuard::new(min_free_space)),
            measured: Mutex::default(),
            wal_guard: Mutex::new(SpaceGuard::new(min_free_space.filter(|floor| *floor == 0))),
            wal_measured: Mutex::default(),
            is_low: AtomicBool::new(false),
            at_cap: AtomicBool::new(false),
            capacity: Mutex::default(),
            low_peers: Mutex::default(),
        }
    }

    /// The limit at which this node rejects all messages. `None` also while the file store is off.
    pub(crate) fn max_store_size(&self) -> Option<u64> {
        self.max_store_size.get().filter(|bytes| *bytes > 0)
    }

    pub(crate) fn is_file_store_off(&self) -> bool {
        self.is_file_store_off.load(Ordering::Relaxed)
    }

    pub(crate) fn is_low(&self) -> bool {
        self.is_low.load(Ordering::Acquire)
    }

    /// Whether a node, which may be this one, is low on space.
    pub(crate) fn is_low_at(&self, node: NodeId) -> bool {
        if node == self.own { self.is_low() } else { self.low_peers.lock().contains(&node) }
    }

    /// `None` before the first measurement.
    pub(crate) fn report(&self) -> Option<StoreSpace> {
        *self.measured.lock()
    }

    /// The same for `--wal-dir`. `None` without one.
    pub(crate) fn wal_report(&self) -> Option<StoreSpace> {
        *self.wal_measured.lock()
    }

    /// The figures that explain a rejection: those of the WAL's volume while it is low, and otherwise the store's.
    pub(crate) fn status(&self) -> Option<StoreSpace> {
        self.wal_report().filter(|wal| wal.is_low).or_else(|| self.report())
    }

    /// The most bytes of messages that the store can hold. `None` before the first measurement.
    pub(crate) fn capacity(&self) -> Option<u64> {
        *self.capacity.lock()
    }

    /// Why new messages are rejected, if they are.
    pub(crate) fn why(&self) -> Option<String> {
        if self.at_cap.load(Ordering::Relaxed) {
            return Some("the store has reached --max-store-size: no new messages".to_owned());
        }
        if let Some(StoreSpace { free_bytes: free, min_free_bytes: floor, is_low: true }) = self.wal_report() {
            return Some(format!("the WAL's file system has {free} bytes free, and needs {floor}: no new messages"));
        }
        let StoreSpace { free_bytes: free, min_free_bytes: floor, .. } = self.report().filter(|space| space.is_low)?;
        Some(format!(
            "the store's file system has {free} bytes free, less than --min-free-space {floor}: no new messages"
        ))
    }

    /// Records a measurement. `stored_bytes` matters only with a [`Space::max_store_size`].
    pub(crate) fn observe(&self, volume: Room, wal_volume: Option<Room>, stored_bytes: u64) {
        let mut wal_guard = self.wal_guard.lock();
        let wal = wal_volume.map(|room| StoreSpace {
            free_bytes: room.free,
            min_free_bytes: wal_guard.floor(room.total),
            is_low: wal_guard.observe(room),
        });
        *self.wal_measured.lock() = wal;
        self.is_file_store_off.store(self.max_store_size.get() == Some(0), Ordering::Relaxed);
        let was_at_cap = self.at_cap.load(Ordering::Relaxed);
        let at_cap = self.max_store_size().is_some_and(|cap| is_at_cap(stored_bytes, cap, was_at_cap));
        let mut guard = self.guard.lock();
        let is_low = guard.observe(volume) || at_cap || wal.is_some_and(|wal| wal.is_low);
        let usable = volume.total.saturating_sub(guard.floor(volume.total));
        *self.capacity.lock() = Some(usable.min(self.max_store_size().unwrap_or(u64::MAX)));
        self.at_cap.store(at_cap, Ordering::Relaxed);
        *self.measured.lock() =
            Some(StoreSpace { free_bytes: volume.free, min_free_bytes: guard.floor(volume.total), is_low });
        self.is_low.store(is_low, Ordering::Release);
    }

    /// Records a peer's report. Returns whether it differs from the last.
    pub(crate) fn set_peer(&self, peer: NodeId, is_low: bool) -> bool {
        let mut low = self.low_peers.lock();
        if is_low { low.insert(peer) } else { low.remove(&peer) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_without_a_file_store_is_not_low_on_space() {
        let observed = |limit| {
            let space = Space::new(NodeId::new(1), Some(0), StoreLimit::new(Some(limit)));
            space.observe(Room { free: 900, total: 1000 }, None, 10);
            (space.is_file_store_off(), space.is_low(), space.capacity())
        };
        assert_eq!(observed(0), (true, false, Some(1000)));
        assert_eq!(observed(10), (false, true, Some(10)));
    }
}
