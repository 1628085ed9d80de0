//! The node directory: the names and ids of this node and its peers, and which peers are reachable.
//!
//! A node's id is its *incarnation*: a random number that is chosen when its store is created. A node that loses its
//! store keeps its name and gets a new incarnation.

mod peer_info;
mod relays;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use headwater_core::catalog::{NodeName, StreamEntry};
use headwater_core::cluster::fitness::Fault;
use headwater_core::ids::{GroupId, NodeId, RaftNodeId, UntypedNodeId};
use headwater_raft::Liveness;
use headwater_storage::identity::Identity;
use headwater_transport::NodeTransport;
use parking_lot::{Mutex, RwLock};
use tokio_util::sync::CancellationToken;

use super::Meta;
use crate::config::NodeConfig;
use crate::runtime::Shutdown;

/// Combines the catalog's nodes with the state of the links.
pub(crate) struct Nodes {
    own_id: NodeId,
    own_name: String,
    seed_count: usize,
    has_routes: bool,
    cluster_name: String,
    started: Instant,
    identity: Arc<Identity>,
    meta: Arc<Meta>,
    transport: NodeTransport,
    liveness: Liveness,
    /// Why this node is unfit to lead.
    fault: Mutex<Option<Fault>>,
    /// The node of each stream replica that has *rejoined*: it got its Raft id after the stream was created, so that id
    /// may differ from its node's. Any other member's Raft id is its node's incarnation.
    rejoined: RwLock<HashMap<RaftNodeId, NodeId>>,
    /// Peers that are about to stop.
    leaving: Mutex<BTreeSet<NodeId>>,
    stop_requested: CancellationToken,
    lame_duck: CancellationToken,
}

impl Nodes {
    pub(crate) fn new(
        config: &NodeConfig,
        identity: &Arc<Identity>,
        meta: &Arc<Meta>,
        transport: &NodeTransport,
        liveness: &Liveness,
        shutdown: &Shutdown,
    ) -> Arc<Self> {
        Arc::new(Self {
            own_id: NodeId::from_untyped(identity.node_id()),
            own_name: config.name.clone(),
            seed_count: config.peers.len(),
            has_routes: config.nats.routes.is_some(),
            cluster_name: config.cluster_name().to_owned(),
            started: Instant::now(),
            identity: Arc::clone(identity),
            meta: Arc::clone(meta),
            transport: transport.clone(),
            liveness: liveness.clone(),
            fault: Mutex::default(),
            rejoined: RwLock::default(),
            leaving: Mutex::default(),
            stop_requested: shutdown.requested.clone(),
            lame_duck: shutdown.lame_duck.clone(),
        })
    }

    pub(crate) fn own_id(&self) -> NodeId {
        self.own_id
    }

    pub(crate) fn own_name(&self) -> &str {
        &self.own_name
    }

    /// Differs at every start of this node.
    pub(crate) fn boot_id(&self) -> String {
        format!("{:x}-{}", self.own_id.get(), self.identity.boot_epoch())
    }

    pub(crate) fn uptime(&self) -> Duration {
        self.started.elapsed()
    }

    /// `None` until this node has joined a cluster.
    pub(crate) fn cluster_id(&self) -> Option<String> {
        self.identity.cluster_id()
    }

    /// The number of nodes in `--peers`, or of those discovered through routes.
    pub(crate) fn seed_count(&self) -> usize {
        if self.has_routes { 1 + self.transport.peers().len() } else { self.seed_count }
    }

    pub(crate) fn is_clustered(&self) -> bool {
        self.has_routes || self.seed_count > 0
    }

    pub(crate) fn cluster_name(&self) -> &str {
        &self.cluster_name
    }

    /// Whether `node` is this node, or the link to it is up.
    pub(crate) fn is_up(&self, node: NodeId) -> bool {
        node == self.own_id || self.is_linked(node)
    }

    /// Whether `node` is another node, and the link to it is up.
    pub(crate) fn is_linked(&self, node: NodeId) -> bool {
        self.transport.is_up(node)
    }

    /// Whether the link to `node` is up, and has not just fallen silent. A message to a silent node may be lost, and
    /// its link takes seconds to time out.
    pub(crate) fn answers(&self, node: NodeId) -> bool {
        self.transport
            .first_hop(node)
            .is_some_and(|hop| !self.liveness.is_silent(hop) && (hop == node || self.has_way_back(node)))
    }

    pub(crate) fn liveness(&self) -> &Liveness {
        &self.liveness
    }

    /// Whether a node, which may be this one, has found that a peer's disk or links are much better than its own.
    pub(crate) fn is_unfit(&self, node: NodeId) -> bool {
        let condition = if node == self.own_id { Some(self.liveness.own()) } else { self.liveness.condition_of(node) };
        condition.is_some_and(|condition| condition.is_unfit)
    }

    pub(crate) fn set_fault(&self, fault: Option<Fault>) {
        *self.fault.lock() = fault;
    }

    /// Whether this node reaches no majority of the cluster, although a peer does.
    pub(crate) fn is_cut_off(&self) -> bool {
        *self.fault.lock() == Some(Fault::CutOff)
    }

    /// Why this node is unfit to lead, if it is.
    pub(crate) fn why_unfit(&self) -> Option<String> {
        let fault = (*self.fault.lock())?;
        Some(match fault {
            Fault::SlowDisk => "the disk hangs, or is much slower than a peer's".to_owned(),
            Fault::MissingLinks | Fault::CutOff => {
                let is_missing = |node: &NodeId| *node != self.own_id && !self.liveness.is_two_way(*node);
                let missing = self.meta.current_nodes().into_iter().filter(is_missing);
                let names: Vec<_> = missing.map(|node| self.label_with_relay(node)).collect();
                match names.is_empty() {
                    true => "the links to other nodes have only just returned".to_owned(),
                    false => format!("no working link to or from {}, although a peer has more", names.join(", ")),
                }
            }
        })
    }

    /// Whether `node` is a current member, according to the catalog or to the membership of the catalog's Raft group.
    pub(crate) fn is_member(&self, node: NodeId) -> bool {
        self.meta.current_nodes().contains(&node)
            || self.meta.state().is_some_and(|s| s.members.nodes.contains(&node.member_id()))
    }

    /// Whether a node, which may be this one, is about to stop.
    pub(crate) fn is_leaving(&self, node: NodeId) -> bool {
        if node == self.own_id {
            self.is_stopping() || self.lame_duck.is_cancelled()
        } else {
            self.leaving.lock().contains(&node)
        }
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stop_requested.is_cancelled()
    }

    pub(crate) fn mark_leaving(&self, peer: NodeId) {
        self.leaving.lock().insert(peer);
    }

    pub(crate) fn clear_leaving(&self, peer: NodeId) {
        self.leaving.lock().remove(&peer);
    }

    /// Nodes that are down or about to stop.
    pub(crate) fn unreachable(&self) -> BTreeSet<NodeName> {
        let is_away = |node| !self.is_up(node) || self.is_leaving(node);
        self.meta.read(|c| c.nodes().filter(|n| is_away(n.id())).map(|n| n.name.clone()).collect())
    }

    pub(crate) fn id_of(&self, name: &NodeName) -> Option<NodeId> {
        self.meta.read(|c| c.node(name).map(|node| node.id()))
    }

    /// The node that hosts a group member.
    pub(crate) fn node_of(&self, member: RaftNodeId) -> NodeId {
        self.rejoined.read().get(&member).copied().unwrap_or(NodeId::from_member_id(member))
    }

    /// The name of the node that hosts a group member.
    pub(crate) fn name_of(&self, member: RaftNodeId) -> Option<String> {
        self.node_name(self.node_of(member))
    }

    /// As [`Nodes::name_of`], with the id in place of an unknown name.
    pub(crate) fn label(&self, member: RaftNodeId) -> String {
        self.name_of(member).unwrap_or_else(|| member.to_string())
    }

    /// A node's name, or its id if the name is unknown.
    pub(crate) fn node_label(&self, node: NodeId) -> String {
        self.node_name(node).unwrap_or_else(|| node.to_string())
    }

    fn node_name(&self, node: NodeId) -> Option<String> {
        self.meta.read(|c| c.node_by_id(node).map(|n| n.name.to_string()))
    }

    /// Records which nodes host the stream's rejoined members.
    pub(crate) fn learn_members(&self, stream: &StreamEntry) {
        if !stream.rejoined.is_empty() {
            self.rejoined.write().extend(stream.rejoined.iter().map(|(id, member)| (*id, member.node())));
        }
    }
}

impl headwater_raft::Directory for Nodes {
    fn node_of(&self, _group: GroupId, raft_id: RaftNodeId) -> Option<UntypedNodeId> {
        Some(Nodes::node_of(self, raft_id).untyped())
    }
}
