//! Interest across nodes.
//!
//! Each broker sends its clients' interest to every peer: all of it when a link comes up (a sync), and then each
//! change. Changes and routed messages travel on one link in order, so a node that receives a request already knows the
//! interest in its reply subject.

use std::sync::Arc;

use bytes::Bytes;
use headwater_transport::{Kind, NodeId};

use super::upkeep::{self, SLICE_BYTES};
use crate::peer_wire::{self, InterestKey};
use crate::state::Interest;
use crate::state::interest::index::{Remote, Subscriber};
use crate::state::interest::peers::{Peer, Sent};
use crate::state::router::Routes;
use crate::state::subscription::SubscriptionKey;

/// The cost of the subscriptions in one frame of a sync, about 2,000 of them.
const SYNC_SLICE_BYTES: usize = 4 * SLICE_BYTES;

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

    pub(crate) fn start_sync(self: &Arc<Self>, interest: &mut Interest, node: NodeId) {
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
    pub(crate) fn forget(self: &Arc<Self>, interest: &mut Interest, node: NodeId) {
        let Some(peer) = interest.peers.by_node.get_mut(&node) else { return };
        let Some(epoch) = peer.epoch.take() else { return };
        interest.stale.push_back((Remote { node, epoch }, std::mem::take(&mut peer.wants)));
        upkeep::remove_stale(interest);
        self.schedule_upkeep(interest);
    }

    /// Applies a peer's interest. It is never rejected, as that would lose messages silently. It counts against this
    /// node's share instead, just as this node's interest counts on the peer.
    pub(crate) fn learn(self: &Arc<Self>, node: NodeId, kind: Kind, body: &[u8]) {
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
