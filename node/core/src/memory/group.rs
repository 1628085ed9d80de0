//! The budget as the leader of one stream sees it.

use std::sync::Arc;
use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::Relaxed;

use super::permit::{Held, Holders};
use super::{Growth, MemoryBudget, Permit, Pressure, Purpose};

/// A node's budget, combined with the pressure on the other nodes of one stream. Followers must apply whatever the
/// leader admits, so the fullest node decides. Clones share their state.
#[derive(Clone, Debug)]
pub struct GroupBudget {
    node: Arc<MemoryBudget>,
    /// Without the stream.
    holders: Holders,
    stream: Arc<Held>,
    peers: Arc<AtomicU8>,
}

impl GroupBudget {
    /// The budget of a stream whose other nodes report no pressure.
    pub fn new(node: Arc<MemoryBudget>) -> Self {
        Self { node, holders: Holders::default(), stream: Arc::default(), peers: Arc::default() }
    }

    /// As [`new`](Self::new), but its permits count for `account`.
    #[doc(hidden)]
    pub fn of_account(node: Arc<MemoryBudget>, account: &str) -> Self {
        Self { holders: Holders { account: Some(node.permits_of(account)), stream: None }, ..Self::new(node) }
    }

    /// A permit for no bytes, which counts for the stream's account.
    #[doc(hidden)]
    pub fn permit(&self, purpose: Purpose) -> Permit {
        Permit::held_by(&self.node, purpose, self.holders.clone())
    }

    /// Whether such a permit could grow now.
    pub(crate) fn grants(&self, purpose: Purpose) -> bool {
        self.node.grants(purpose, &self.holders)
    }

    /// A permit that also counts for the stream, so that it leaves memory to the account's other streams.
    pub(crate) fn stream_permit(&self, purpose: Purpose) -> Permit {
        Permit::held_by(&self.node, purpose, Holders { stream: Some(Arc::clone(&self.stream)), ..self.holders.clone() })
    }

    /// This node's budget.
    pub fn node(&self) -> &Arc<MemoryBudget> {
        &self.node
    }

    /// Records the highest pressure among the stream's other nodes.
    pub fn set_peer_pressure(&self, pressure: Pressure) {
        self.peers.store(pressure.code(), Relaxed);
    }

    /// The highest pressure among the stream's nodes.
    pub fn pressure(&self) -> Pressure {
        self.node.pressure().max(Pressure::from_code(self.peers.load(Relaxed)))
    }

    /// Whether all of the stream's nodes have memory for `growth`. Counts a rejection if not.
    pub fn admit(&self, growth: Growth) -> bool {
        self.node.admit_with(growth, self.pressure())
    }
}
