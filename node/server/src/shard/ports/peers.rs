//! The links to other nodes, as replicas use them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use headwater_core::ids::RaftNodeId;
use headwater_protocol::api::stream::PeerInfo;
use headwater_raft::GroupState;
use headwater_replica::ReplicaSpec;
use headwater_replica::ports::{PeerMessage, PeerRequest, Peers, PortError};
use headwater_transport::{Kind, NodeId, Transport};

use crate::meta::nodes::Nodes;

/// Maps the replicas' messages to frame kinds.
pub(crate) struct PeersPort {
    transport: Transport,
    nodes: Arc<Nodes>,
}

impl PeersPort {
    pub(crate) fn new(transport: &Transport, nodes: &Arc<Nodes>) -> Arc<Self> {
        Arc::new(Self { transport: transport.clone(), nodes: Arc::clone(nodes) })
    }
}

impl Peers for PeersPort {
    fn send(&self, to: NodeId, kind: PeerMessage, body: Bytes) {
        let kind = match kind {
            PeerMessage::PublishAcks => Kind::PublishAcks,
            PeerMessage::Drained => Kind::Drained,
            PeerMessage::StartOver => Kind::StartOver,
        };
        let _down = self.transport.send(to, kind, &[body]);
    }

    fn request(
        &self,
        to: NodeId,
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
        Box::pin(async move { Ok(self.transport.request(to, kind, &[body], timeout).await?) })
    }

    fn is_up(&self, node: NodeId) -> bool {
        self.transport.is_up(node)
    }

    fn node_of(&self, member: RaftNodeId) -> NodeId {
        self.nodes.node_of(member)
    }

    fn name_of(&self, member: RaftNodeId) -> Option<String> {
        self.nodes.name_of(member)
    }

    fn followers(&self, leader: &ReplicaSpec, group: &GroupState) -> Vec<PeerInfo> {
        self.nodes.cluster_info(leader, Some(group)).replicas
    }
}
