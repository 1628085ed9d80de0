//! Interest across nodes.
//!
//! Each broker sends its clients' interest to every peer: all of it when a link comes up (a sync), and then each
//! change. Changes and routed messages travel on one link in order, so a node that receives a request already knows the
//! interest in its reply subject.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use headwater_core::ids::Account;
use headwater_transport::{Kind, NodeId};

use crate::interest::Interest;
use crate::interest::index::{Group, Remote, Subscriber};
use crate::memory::Use;
use crate::peer_wire::{self, InterestKey};
use crate::router::Routes;
use crate::subscription::SubscriptionKey;
use crate::upkeep::{self, SLICE_BYTES};
use crate::{Broker, Router};

/// The cost of the subscriptions in one frame of a sync, about 2,000 of them.
const SYNC_SLICE_BYTES: usize = 4 * SLICE_BYTES;

/// What is known of the other nodes.
#[derive(Default)]
pub(crate) struct Peers {
    by_node: BTreeMap<NodeId, Peer>,
    last_epoch: u64,
}

#[derive(Default)]
struct Peer {
    is_up: bool,
    sent: Sent,
    /// Set once the peer has begun to send its interest.
    epoch: Option<u64>,
    wants: BTreeSet<InterestKey>,
}

/// How much of this node's interest a peer has been sent. It gets every change from the start of a sync.
#[derive(Default, PartialEq, Eq)]
enum Sent {
    #[default]
    Nothing,
    Before(SubscriptionKey),
    All,
}

impl Peers {
    pub(crate) fn up(&self) -> impl Iterator<Item = NodeId> {
        self.by_node.iter().filter(|(_, peer)| peer.is_up).map(|(node, _)| *node)
    }

    pub(crate) fn unsynced(&self) -> impl Iterator<Item = NodeId> {
        self.up().filter(|node| self.by_node[node].sent != Sent::All)
    }

    /// The peers in `group` that have a link and whose entry is current.
    pub(crate) fn reachable(&self, group: &Group) -> impl Iterator<Item = NodeId> {
        self.members(group).map(|(node, _)| node)
    }

    /// As [`Self::reachable`], with the number of members on each.
    pub(crate) fn members(&self, group: &Group) -> impl Iterator<Item = (NodeId, usize)> {
        let is_current = |(remote, _): &&(Remote, u32)| {
            self.by_node.get(&remote.node).is_some_and(|peer| peer.is_up && peer.epoch == Some(remote.epoch))
        };
        group.peers.iter().filter(is_current).map(|(remote, members)| (remote.node, *members as usize))
    }

    /// Whether `group` has a member here or on a reachable peer.
    pub(crate) fn can_reach(&self, group: &Group) -> bool {
        !group.clients.is_empty() || self.reachable(group).next().is_some()
    }

    pub(crate) fn wants(&self, node: NodeId) -> Option<&BTreeSet<InterestKey>> {
        self.by_node.get(&node).map(|peer| &peer.wants)
    }
}

impl Routes {
    /// Tells the peers how many clients have a filter. Repeating that is harmless.
    pub(crate) fn announce(
        self: &Arc<Self>,
        interest: &mut Interest,
        clients: usize,
        filter: &[u8],
        queue: Option<&[u8]>,
    ) {
        if interest.peers.by_node.is_empty() {
            return;
        }
        let mut delta = Vec::new();
        peer_wire::put_interest(&mut delta, clients > 0, filter, queue);
        if let Some(queue) = queue.filter(|_| clients > 0) {
            peer_wire::put_members(&mut delta, filter, queue, clients);
        }
        let delta = [Bytes::from(delta)];
        for (node, peer) in &mut interest.peers.by_node {
            if peer.is_up && peer.sent != Sent::Nothing && !self.send(*node, Kind::InterestDelta, &delta) {
                peer.sent = Sent::Nothing;
            }
        }
        self.schedule_upkeep(interest);
    }

    fn send(&self, to: NodeId, kind: Kind, parts: &[Bytes]) -> bool {
        self.node.transport.get().is_some_and(|transport| transport.send_in(&self.account, to, kind, parts).is_ok())
    }

    pub(crate) fn peer_up(self: &Arc<Self>, node: NodeId) {
        let interest = &mut *self.interest.lock();
        let peer = interest.peers.by_node.entry(node).or_default();
        peer.is_up = true;
        let is_known = peer.epoch.is_some();
        self.start_sync(interest, node);
        if !is_known {
            self.send(node, Kind::InterestRequest, &[]);
        }
        self.touch(interest);
    }

    fn start_sync(self: &Arc<Self>, interest: &mut Interest, node: NodeId) {
        let Some(peer) = interest.peers.by_node.get_mut(&node).filter(|peer| peer.is_up) else { return };
        peer.sent = Sent::Nothing;
        self.sync_slice(interest, node);
        self.schedule_upkeep(interest);
    }

    /// Sends `node` the next slice of this node's interest; false if it could not be queued.
    pub(crate) fn sync_slice(&self, interest: &mut Interest, node: NodeId) -> bool {
        let Some(peer) = interest.peers.by_node.get_mut(&node) else { return false };
        let (kind, from) = match &peer.sent {
            Sent::Nothing => (Kind::InterestSync, SubscriptionKey::default()),
            Sent::Before(key) => (Kind::InterestDelta, key.clone()),
            Sent::All => return true,
        };
        let (mut body, mut spent, mut sent) = (Vec::new(), 0, Sent::All);
        for (key, subscription) in interest.clients.range(from..) {
            if spent >= SYNC_SLICE_BYTES {
                sent = Sent::Before(key.clone());
                break;
            }
            spent += subscription.cost_bytes();
            peer_wire::put_interest(&mut body, true, &subscription.filter, subscription.queue.as_deref());
            if let Some(queue) = &subscription.queue
                && let Some(group) = interest.index.queue_mut(&subscription.filter, queue)
            {
                peer_wire::put_members(&mut body, &subscription.filter, queue, group.clients.len());
            }
        }
        let is_queued = self.send(node, kind, &[Bytes::from(body)]);
        if is_queued {
            peer.sent = sent;
        }
        is_queued
    }

    /// Invalidates what is known of a peer's interest.
    fn forget(self: &Arc<Self>, interest: &mut Interest, node: NodeId) {
        let Some(peer) = interest.peers.by_node.get_mut(&node) else { return };
        let Some(epoch) = peer.epoch.take() else { return };
        interest.stale.push_back((Remote { node, epoch }, std::mem::take(&mut peer.wants)));
        upkeep::remove_stale(interest);
        self.schedule_upkeep(interest);
    }

    /// Applies a peer's interest. It is never rejected, as that would lose messages silently. It counts against this
    /// node's share instead, just as this node's interest counts on the peer.
    fn learn(self: &Arc<Self>, node: NodeId, kind: Kind, body: &[u8]) {
        let interest = &mut *self.interest.lock();
        if kind == Kind::InterestSync {
            self.forget(interest, node);
            interest.peers.last_epoch += 1;
            interest.peers.by_node.entry(node).or_default().epoch = Some(interest.peers.last_epoch);
        }
        // A change before the sync is ignored, because the sync will include it.
        let Some(Peer { epoch: Some(epoch), wants, .. }) = interest.peers.by_node.get_mut(&node) else { return };
        let remote = Remote { node, epoch: *epoch };
        let subscriber = Subscriber::Peer(remote);
        let is_valid = peer_wire::each_interest(body, |begins, filter, queue| {
            if let Some(queue) = queue
                && let Some((filter, members)) = peer_wire::read_members(filter)
            {
                let peers = interest.index.queue_mut(filter, queue).into_iter().flat_map(|group| &mut group.peers);
                peers.filter(|(other, _)| *other == remote).for_each(|(_, count)| *count = members.max(1));
                return;
            }
            let key = InterestKey::new(filter, queue);
            if begins {
                if wants.insert(key) {
                    interest.index.insert(filter, queue, subscriber);
                }
            } else if wants.remove(&key) {
                interest.index.remove(filter, queue, subscriber);
            }
        });
        if !is_valid {
            tracing::warn!(from = node.get(), "peer sent unreadable interest");
        }
        self.touch(interest);
    }
}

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
                Some(routed) => router.route_from_peer(&routed),
                None => tracing::warn!(from = from.get(), "peer sent an unreadable message"),
            },
            Kind::InterestSync | Kind::InterestDelta => routes.learn(from, kind, &body),
            Kind::InterestRequest => routes.start_sync(&mut routes.interest.lock(), from),
            _ => tracing::debug!(%from, ?kind, "unknown broker message"),
        }
    }

    /// Whether unfinished fan-outs hold half of their share. Peers must then wait, or their messages would be dropped.
    pub fn is_behind(&self) -> bool {
        let memory = &self.inner.memory;
        memory.used(Use::Backlog) > memory.share(Use::Backlog) / 2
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
