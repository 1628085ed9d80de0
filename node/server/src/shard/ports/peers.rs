//! The links to other nodes, as replicas use them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use headwater_core::ids::{NodeId, RaftNodeId, UntypedNodeId};
use headwater_protocol::api::stream::PeerInfo;
use headwater_raft::GroupState;
use headwater_replica::ReplicaSpec;
use headwater_replica::ports::{PeerMessage, PeerRequest, Peers, PortError};
use headwater_transport::{Kind, NodeTransport};

use crate::meta::nodes::Nodes;

/// Maps the replicas' messages to frame kinds.
pub(crate) struct PeersPort {
    pub(crate) transport: NodeTransport,
    pub(crate) nodes: Arc<Nodes>,
}

impl Peers for PeersPort {
    fn send(&self, to: UntypedNodeId, kind: PeerMessage, body: Bytes) {
        let kind = match kind {
            PeerMessage::PublishAcks => Kind::PublishAcks,
            PeerMessage::Drained => Kind::Drained,
            PeerMessage::StartOver => Kind::StartOver,
        };
        let _down = self.transport.send(NodeId::from_untyped(to), kind, &[body]);
    }

    fn request(
        &self,
        to: UntypedNodeId,
        kind: PeerRequest,
        body: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Bytes, PortError>> {
        let kind = match kind {
            PeerRequest::Standing => Kind::Standing,
            PeerRequest::RemoveLearner => Kind::RemoveLearner,
            PeerRequest::ReadIndex => Kind::ReadIndex,
            PeerRequest::OpenBatches => Kind::OpenBatches,
        };
        Box::pin(async move { Ok(self.transport.request(NodeId::from_untyped(to), kind, &[body], timeout).await?) })
    }

    fn is_up(&self, node: UntypedNodeId) -> bool {
        self.transport.is_up(NodeId::from_untyped(node))
    }

    fn node_of(&self, member: RaftNodeId) -> UntypedNodeId {
        self.nodes.node_of(member).untyped()
    }

    fn name_of(&self, member: RaftNodeId) -> Option<String> {
        self.nodes.name_of(member)
    }

    fn followers(&self, leader: &ReplicaSpec, group: &GroupState) -> Vec<PeerInfo> {
        self.nodes.cluster_info(leader, Some(group)).replicas
    }
}
