//! Passes link events and the messages of peers to the routers of their accounts.

use std::collections::BTreeMap;

use bytes::Bytes;
use headwater_core::ids::Account;
use headwater_transport::{Kind, NodeId};

use crate::broker::Broker;
use crate::memory::Use;
use crate::peer_wire;
use crate::state::router::Router;

impl Broker {
    /// The link to `node` is up: starts sending it this node's interest.
    pub fn peer_up(&self, node: NodeId) {
        let mut accounts = self.accounts.write();
        accounts.peers_up.insert(node);
        // The global router comes last, because it answers `is_peer_up` for all.
        accounts.routers.values().chain([&self.global]).for_each(|router| router.inner.peer_up(node));
    }

    /// Whether this node sends its interest to `node`. That begins a moment after its link has come up.
    pub fn is_peer_up(&self, node: NodeId) -> bool {
        self.global.inner.interest.lock().peers.by_node.get(&node).is_some_and(|peer| peer.is_up)
    }

    /// The link to `node` is down, so its interest no longer counts.
    pub fn peer_down(&self, node: NodeId) {
        let mut accounts = self.accounts.write();
        accounts.peers_up.remove(&node);
        for Router { inner: routes } in std::iter::once(&self.global).chain(accounts.routers.values()) {
            let interest = &mut *routes.interest.lock();
            routes.forget(interest, node);
            interest.peers.by_node.remove(&node);
            routes.touch(interest);
        }
    }

    /// Handles a message for which [`Kind::is_broker`] holds.
    pub fn on_peer_message(&self, from: NodeId, account: &Account, kind: Kind, body: Bytes) {
        let router = self.router(account);
        let routes = &router.inner;
        match kind {
            Kind::Routed => match peer_wire::read_routed(&body) {
                Some(routed) => router.route_from_peer(from, &routed),
                None => tracing::warn!(from = from.get(), "peer sent an unreadable message"),
            },
            Kind::InterestSync | Kind::InterestDelta => routes.learn(from, kind, &body),
            Kind::InterestRequest => routes.start_sync(&mut routes.interest.lock(), from),
            _ => tracing::debug!(%from, ?kind, "unknown broker message"),
        }
    }

    /// Whether the unfinished fan-outs of peers and of this node hold half of their share. Peers must then wait, or
    /// their messages would be dropped.
    pub fn is_behind(&self) -> bool {
        let memory = &self.inner.memory;
        memory.used(Use::Backlog) > memory.share(Use::Backlog) / 2
    }

    /// An estimate of the memory that all subscriptions take, including those on other nodes.
    #[doc(hidden)]
    pub fn subscription_bytes(&self) -> usize {
        self.inner.memory.interest_bytes()
    }

    /// Peers with a link, and how many filters each wants in all accounts, by node id.
    pub fn peer_interest_counts(&self) -> Vec<(NodeId, usize)> {
        let mut counts = BTreeMap::new();
        for router in self.routers() {
            let peers = &router.inner.interest.lock().peers;
            peers.up().for_each(|node| *counts.entry(node).or_default() += peers.by_node[&node].wants.len());
        }
        counts.into_iter().collect()
    }
}
