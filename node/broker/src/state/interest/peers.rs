//! What an account's router knows of the other nodes, and what it has told them.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use headwater_core::memory::Destination;
use headwater_transport::{NodeId, Tally};

use super::index::{Group, Remote};
use crate::offer::Offer;
use crate::peer_wire::InterestKey;
use crate::state::subscription::SubscriptionKey;

/// What is known of the other nodes.
#[derive(Default)]
pub(crate) struct Peers {
    pub(crate) by_node: BTreeMap<NodeId, Peer>,
    pub(crate) last_epoch: u64,
    /// The messages that were sent to subscribers on peers. A fan-out counts them while it borrows the index.
    pub(crate) routed_out: Cell<Tally>,
    /// The messages that peers sent to subscribers here.
    pub(crate) routed_in: Tally,
}

#[derive(Default)]
pub(crate) struct Peer {
    pub(crate) is_up: bool,
    pub(crate) sent: Sent,
    /// Set once the peer has begun to send its interest.
    pub(crate) epoch: Option<u64>,
    pub(crate) wants: BTreeSet<InterestKey>,
    pub(crate) window: Window,
}

/// How much more a peer's clients take from the senders here that can wait.
#[derive(Default)]
pub(crate) struct Window {
    pub(crate) destination: Arc<Destination>,
    /// The peer's last answer.
    pub(crate) offer: Option<Offer>,
    /// The part of the destination's total that the peer had received by then.
    pub(crate) confirmed_bytes: usize,
    /// The ids of the filters whose subscribers there lag.
    pub(crate) lagging: BTreeSet<u64>,
    pub(crate) is_asking: AtomicBool,
}

/// How much of this node's interest a peer has been sent. It gets every change from the start of a sync.
#[derive(Default, PartialEq, Eq)]
pub(crate) enum Sent {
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
    pub(crate) fn reachable<C>(&self, group: &Group<C>) -> impl Iterator<Item = NodeId> {
        self.members(group).map(|(node, _)| node)
    }

    /// As [`Self::reachable`], with the number of members on each.
    pub(crate) fn members<C>(&self, group: &Group<C>) -> impl Iterator<Item = (NodeId, usize)> {
        let is_current = |(remote, _): &&(Remote, u32)| {
            self.by_node.get(&remote.node).is_some_and(|peer| peer.is_up && peer.epoch == Some(remote.epoch))
        };
        group.peers.iter().filter(is_current).map(|(remote, members)| (remote.node, *members as usize))
    }

    /// Whether `group` has a member here or on a reachable peer.
    pub(crate) fn can_reach<C>(&self, group: &Group<C>) -> bool {
        !group.clients.is_empty() || self.reachable(group).next().is_some()
    }

    pub(crate) fn wants(&self, node: NodeId) -> Option<&BTreeSet<InterestKey>> {
        self.by_node.get(&node).map(|peer| &peer.wants)
    }
}
