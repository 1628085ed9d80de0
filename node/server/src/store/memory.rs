//! The memory usage of this node and of its peers. The policy that acts on it is in [`headwater_core::memory`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use headwater_core::ids::NodeId;
use headwater_core::memory::{MemoryBudget, PeerMemory, Pressure, Reading};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::config::StoreLimit;

/// The latest reading of each node. Older builds send none, and count as having no pressure.
pub(crate) struct Memory {
    own: NodeId,
    budget: Arc<MemoryBudget>,
    /// Each with the time at which its reading arrived.
    peers: Mutex<BTreeMap<NodeId, (PeerMemory, Instant)>>,
    headroom: Mutex<BTreeMap<NodeId, u64>>,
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
            headroom: Mutex::default(),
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
        if node == self.own { Some(Reading::of(&self.budget)) } else { self.peers.lock().get(&node)?.0.current() }
    }

    /// What a node keeps free for copies of its state.
    pub(crate) fn headroom_of(&self, node: NodeId) -> u64 {
        if node == self.own { self.budget.copy_bytes() } else { self.headroom.lock().get(&node).copied().unwrap_or(0) }
    }

    pub(crate) fn set_headroom(&self, peer: NodeId, bytes: u64) {
        self.headroom.lock().insert(peer, bytes);
    }

    /// The pressure on a node, which may be this one.
    pub(crate) fn pressure_at(&self, node: NodeId) -> Pressure {
        if node == self.own {
            return self.budget.pressure();
        }
        self.peers.lock().get(&node).map_or(Pressure::Normal, |(peer, _)| peer.pressure(self.budget.used()))
    }

    /// Claims `bytes` of the reserve of each of these peers, or of none. A peer without a reading has no reserve.
    pub(crate) fn claim_reserve_at(&self, nodes: &[NodeId], bytes: u64) -> bool {
        let mut peers = self.peers.lock();
        // A peer has as many peers as this node, and each of them may lead a target.
        let senders = peers.values().filter(|(peer, _)| peer.current().is_some()).count();
        let has_reserve =
            |node: &NodeId| peers.get(node).is_some_and(|(peer, at)| peer.has_reserve(bytes, senders, at.elapsed()));
        let fits = nodes.iter().all(has_reserve);
        if fits {
            for node in nodes {
                peers.entry(*node).and_modify(|(peer, _)| peer.claim_reserve(bytes));
            }
        }
        fits
    }

    /// Records a peer's report. Returns whether its pressure changed.
    pub(crate) fn set_peer(&self, peer: NodeId, reading: Option<Reading>) -> bool {
        let before = self.pressure_at(peer);
        if let Some(reading) = reading {
            let (mut peers, now) = (self.peers.lock(), Instant::now());
            let (known, at) = peers.entry(peer).or_insert((PeerMemory::new(reading), now));
            known.update(reading);
            *at = now;
        } else {
            self.peers.lock().remove(&peer);
        }
        self.publish_highest();
        self.pressure_at(peer) != before
    }

    pub(crate) fn on_peer_down(&self, peer: NodeId) {
        self.peers.lock().entry(peer).and_modify(|(peer, _)| peer.went_down(self.budget.used()));
        self.publish_highest();
    }

    fn publish_highest(&self) {
        let highest = self.peers.lock().values().filter_map(|(peer, _)| Some(peer.current()?.pressure)).max();
        self.budget.set_peer_pressure(highest.unwrap_or_default());
    }
}
