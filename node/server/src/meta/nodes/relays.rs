//! What the probes say about links through a third node (ADR 83). Probes themselves are never relayed.

use std::cmp::Reverse;
use std::time::Duration;

use headwater_core::catalog::NodeName;
use headwater_core::ids::NodeId;

use super::Nodes;

/// A peer's new link carries replies only after this long, because the peer must learn this node's subscriptions again.
const SUBSCRIPTIONS_KNOWN: Duration = Duration::from_millis(100);

impl Nodes {
    /// The peers that reach this node and some other, the one with the most links first. Only members are relayed to.
    pub(crate) fn relays_to(&self, name: &str) -> Vec<NodeId> {
        let members = self.meta.current_nodes();
        let target = self.id_of(&NodeName::new(name)).filter(|node| *node != self.own_id && members.contains(node));
        let Some(target) = target else { return Vec::new() };
        let links = |node: NodeId| self.liveness.condition_of(node).map_or(0, |condition| condition.links);
        let is_relay = |node: &NodeId| *node != target && self.liveness.is_two_way(*node) && links(*node) > 1;
        let mut relays: Vec<_> = members.into_iter().filter(is_relay).collect();
        relays.sort_by_cached_key(|node| Reverse(links(*node)));
        relays
    }

    /// The node that relays the link to `node`.
    pub(crate) fn relay_of(&self, node: NodeId) -> Option<NodeId> {
        self.transport.first_hop(node).filter(|hop| *hop != node)
    }

    /// Whether a node to which the link is relayed can reply. Its own link may still run into the cut.
    pub(super) fn has_way_back(&self, node: NodeId) -> bool {
        self.transport
            .relayed_caller_age(node)
            .map_or_else(|| self.liveness.hears(node), |age| age >= SUBSCRIPTIONS_KNOWN)
    }

    /// Whether a node that does not [answer](Self::answers) may only be paused, or about to be reached through a relay.
    pub(crate) fn may_answer_soon(&self, node: NodeId) -> bool {
        let has_better_peer = || self.liveness.has_better_linked_peer();
        self.liveness.is_silent(node) || self.transport.first_hop(node).map_or_else(has_better_peer, |hop| hop != node)
    }

    /// How `node` depends on a relay, if it does. A restart could then cut it off.
    pub(crate) fn why_relayed(&self, node: NodeId) -> Option<String> {
        match self.relay_of(node) {
            Some(relay) => Some(format!("it is reached only through {}", self.node_label(relay))),
            None => self.transport.is_relaying(node).then(|| "it reaches a peer only through this node".to_owned()),
        }
    }

    pub(super) fn label_with_relay(&self, node: NodeId) -> String {
        match self.relay_of(node) {
            Some(relay) => format!("{} (relayed by {})", self.node_label(node), self.node_label(relay)),
            None => self.node_label(node),
        }
    }
}
