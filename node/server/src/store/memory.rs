//! The memory usage of this node and of its peers. The policy that acts on it is in [`headwater_core::memory`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use headwater_core::ids::NodeId;
use headwater_core::memory::{MemoryBudget, PeerMemory, Pressure, Reading};
use parking_lot::Mutex;

use crate::config::StoreLimit;

/// The latest reading of each node. Older builds send none, and count as having no pressure.
pub(crate) struct Memory {
    own: NodeId,
    budget: Arc<MemoryBudget>,
    peers: Mutex<BTreeMap<NodeId, PeerMemory>>,
    /// The limit on the bytes of messages in memory-backed replicas.
    pub(crate) store_max: StoreLimit,
    is_store_full: AtomicBool,
}

impl Memory {
    pub(crate) fn new(own: NodeId, budget: &Arc<MemoryBudget>, store_max: StoreLimit) -> Arc<Self> {
        Arc::new(Self {
            own,
            budget: Arc::clone(budget),
            peers: Mutex::default(),
            is_store_full: (store_max.get() == Some(0)).into(),
            store_max,
        })
    }

    pub(crate) fn is_store_full(&self) -> bool {
        self.is_store_full.load(Ordering::Relaxed)
    }

    pub(crate) fn set_store_full(&self, is_full: bool) {
        if !self.is_store_full.swap(is_full, Ordering::Relaxed) && is_full {
            tracing::warn!("memory streams have reached max_memory_store and reject messages: purge them or raise it");
        }
    }

    pub(crate) fn budget(&self) -> &MemoryBudget {
        &self.budget
    }

    /// The reading of this node or of a connected peer.
    pub(crate) fn reading_of(&self, node: NodeId) -> Option<Reading> {
        if node == self.own { Some(Reading::of(&self.budget)) } else { self.peers.lock().get(&node)?.current() }
    }

    /// The pressure on a node, which may be this one.
    pub(crate) fn pressure_at(&self, node: NodeId) -> Pressure {
        if node == self.own {
            return self.budget.pressure();
        }
        self.peers.lock().get(&node).map_or(Pressure::Normal, |peer| peer.pressure(self.budget.used()))
    }

    /// Records a peer's report. Returns whether its pressure changed.
    pub(crate) fn set_peer(&self, peer: NodeId, reading: Option<Reading>) -> bool {
        let before = self.pressure_at(peer);
        match reading {
            Some(reading) => self.peers.lock().insert(peer, PeerMemory::new(reading)),
            None => self.peers.lock().remove(&peer),
        };
        self.publish_highest();
        self.pressure_at(peer) != before
    }

    pub(crate) fn on_peer_down(&self, peer: NodeId) {
        self.peers.lock().entry(peer).and_modify(|peer| peer.went_down(self.budget.used()));
        self.publish_highest();
    }

    fn publish_highest(&self) {
        let highest = self.peers.lock().values().filter_map(|peer| Some(peer.current()?.pressure)).max();
        self.budget.set_peer_pressure(highest.unwrap_or_default());
    }
}
