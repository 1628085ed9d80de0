//! The ports' methods that name a node, with a [`NodeId`] in place of the ports' alias of `RaftNodeId`.

#![expect(clippy::disallowed_methods, reason = "these are the typed calls")]

use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use headwater_core::ids::{NodeId, RaftNodeId, StreamId};
use headwater_core::memory::Pressure;

use crate::Replica;
use crate::ports::{Env, PeerMessage, PeerRequest, PortError};

impl Env {
    pub(crate) fn own_id(&self) -> NodeId {
        NodeId::from_untyped(self.node.id)
    }

    pub(crate) fn node_of(&self, member: RaftNodeId) -> NodeId {
        NodeId::from_untyped(self.peers.node_of(member))
    }

    pub(crate) fn remote_leader(&self, stream: StreamId) -> Option<NodeId> {
        self.routing.remote_leader(stream).map(NodeId::from_untyped)
    }

    /// Whether `node` is this node, or the link to it is up.
    pub(crate) fn is_up(&self, node: NodeId) -> bool {
        node == self.own_id() || self.peers.is_up(node.untyped())
    }

    pub(crate) fn is_low_on_space(&self, node: NodeId) -> bool {
        self.host.is_low_on_space(node.untyped())
    }

    pub(crate) fn memory_pressure(&self, node: NodeId) -> Pressure {
        self.host.memory_pressure(node.untyped())
    }

    pub(crate) fn claim_memory_reserve(&self, nodes: &[NodeId], bytes: u64) -> bool {
        let nodes: Vec<_> = nodes.iter().map(|node| node.untyped()).collect();
        self.host.claim_memory_reserve(&nodes, bytes)
    }

    pub(crate) fn send(&self, to: NodeId, kind: PeerMessage, body: Bytes) {
        self.peers.send(to.untyped(), kind, body);
    }

    pub(crate) fn request(
        &self,
        to: NodeId,
        kind: PeerRequest,
        body: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Bytes, PortError>> {
        self.peers.request(to.untyped(), kind, body, timeout)
    }

    pub(crate) fn transfer_leadership(
        &self,
        replica: Replica,
        to: Vec<NodeId>,
    ) -> BoxFuture<'_, Result<(), PortError>> {
        self.routing.transfer_leadership(replica, to.into_iter().map(NodeId::untyped).collect())
    }
}
