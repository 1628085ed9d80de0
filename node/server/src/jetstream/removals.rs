//! `STREAM.PEER.REMOVE` and `SERVER.REMOVE`. Both move replicas away; neither leaves a stream with fewer.

use std::sync::Arc;

use headwater_core::catalog::{CatalogCommand, CatalogResponse, NodeEntry, NodeName, NodeState};
use headwater_core::ids::Account;
use headwater_protocol::api::envelope::Success;
use headwater_protocol::api::error::{self, ApiError};
use headwater_protocol::api::route::ApiRoute;
use headwater_protocol::api::stream::PeerRequest;

use super::api::{Answer, ok};
use super::streams::leader_of;
use crate::cluster::balance::BalanceError;
use crate::cluster::balance::mover::Mover;
use crate::meta::nodes::Nodes;
use crate::meta::placer::Placer;
use crate::meta::{Meta, MetaError};
use crate::shard::LocalStreams;

/// The endpoints that take replicas off a node.
pub(crate) struct Removals {
    meta: Arc<Meta>,
    nodes: Arc<Nodes>,
    placer: Arc<Placer>,
    streams: Arc<LocalStreams>,
    mover: Arc<Mover>,
}

fn because(error: ApiError, why: impl std::fmt::Display) -> ApiError {
    ApiError { description: format!("{}: {why}", error.description).into(), ..error }
}

/// Converts the failure to record a move in the catalog into an API error.
fn move_error(e: BalanceError) -> ApiError {
    match e {
        BalanceError::Meta(MetaError::Unknown(_)) => error::outcome_unknown(),
        why => because(error::PEER_REMAP_FAILED, why),
    }
}

impl Removals {
    pub(crate) fn new(
        meta: &Arc<Meta>,
        nodes: &Arc<Nodes>,
        placer: &Arc<Placer>,
        streams: &Arc<LocalStreams>,
        mover: &Arc<Mover>,
    ) -> Arc<Self> {
        Arc::new(Self {
            meta: Arc::clone(meta),
            nodes: Arc::clone(nodes),
            placer: Arc::clone(placer),
            streams: Arc::clone(streams),
            mover: Arc::clone(mover),
        })
    }

    /// Replaces one replica of a stream that this node leads.
    pub(super) async fn peer(&self, account: &Account, route: &ApiRoute<'_>, stream: &str, payload: &[u8]) -> Answer {
        let request = self.parse(payload)?;
        let id = leader_of(&self.meta, &self.streams, account, stream)?.spec().stream;
        let entry = self.meta.read(|c| c.stream(id).cloned()).ok_or(error::STREAM_NOT_FOUND)?;
        let named = entry.replicas.iter().find(|replica| is_named(&request, &replica.node, replica.raft_id));
        let from = &named.ok_or(error::CLUSTER_PEER_NOT_MEMBER)?.node;
        if !entry.is_replicated() {
            return Err(because(
                error::PEER_REMAP_FAILED,
                "it is the only replica; change the stream's placement instead",
            ));
        }
        let to = self.placer.spare_node(&entry).ok_or(error::PEER_REMAP_FAILED)?;
        self.mover.replace(id, from, &to).await.map_err(move_error)?;
        ok(route, &Success::YES)
    }

    /// Makes a node leave the cluster, as `headwater nodes leave` does.
    pub(super) async fn server(&self, route: &ApiRoute<'_>, payload: &[u8]) -> Answer {
        let request = self.parse(payload)?;
        let is_wanted = |node: &&NodeEntry| {
            node.state != NodeState::Removed && is_named(&request, &node.name, node.id().member_id())
        };
        let name = self.meta.read(|c| c.nodes().find(is_wanted).map(|node| node.name.clone()));
        let name = name.ok_or(error::CLUSTER_SERVER_NOT_MEMBER)?;
        match self.meta.write(None, CatalogCommand::SetNodeState { name, state: NodeState::Draining }).await {
            Ok(CatalogResponse::Refused(why)) => Err(because(error::PEER_REMAP_FAILED, why)),
            Ok(_) => ok(route, &Success::YES),
            Err(MetaError::NoLeader) => Err(error::CLUSTER_NOT_AVAILABLE),
            // A repetition could drain a node whose removal an administrator has cancelled in between.
            Err(MetaError::Unknown(_)) => Err(error::outcome_unknown()),
        }
    }

    fn parse(&self, payload: &[u8]) -> Result<PeerRequest, ApiError> {
        if self.nodes.is_clustered() { PeerRequest::parse(payload) } else { Err(error::CLUSTER_REQUIRED) }
    }
}

/// Stream info and `/jsz` show a peer's id in hexadecimal.
fn is_named(request: &PeerRequest, node: &NodeName, id: headwater_core::ids::RaftNodeId) -> bool {
    let id = format!("{id:x}");
    if request.peer_id.is_empty() { request.peer == node.as_str() || request.peer == id } else { request.peer_id == id }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_removal_is_in_doubt_only_if_its_catalog_write_is() {
        assert_eq!(move_error(BalanceError::Meta(MetaError::Unknown(String::new()))), error::outcome_unknown());
        for not_done in [BalanceError::Meta(MetaError::NoLeader), BalanceError::MoveInProgress, BalanceError::Deleted] {
            assert_eq!(move_error(not_done).err_code, error::PEER_REMAP_FAILED.err_code);
        }
    }
}
