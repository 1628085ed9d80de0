//! `STREAM.PEER.REMOVE`, `SERVER.REMOVE` and `STREAM.CANCEL_MOVE`. A removal moves replicas away and never leaves a
//! stream with fewer, so it also serves as `EVACUATE`.

use std::sync::Arc;

use headwater_core::catalog::{CatalogCommand, CatalogResponse, NodeEntry, NodeName, NodeState};
use headwater_core::ids::Account;
use headwater_protocol::api::envelope::Success;
use headwater_protocol::api::error::{self, ApiError};
use headwater_protocol::api::route::ApiRoute;
use headwater_protocol::api::stream::PeerRequest;

use super::api::{Answer, ok};
use super::stream_info::StreamInfos;
use super::streams::leader_of;
use super::unserved::not_supported;
use crate::cluster::balance::BalanceError;
use crate::cluster::balance::mover::Mover;
use crate::meta::moves::NotReversible;
use crate::meta::nodes::Nodes;
use crate::meta::placer::Placer;
use crate::meta::{Meta, MetaError};
use crate::shard::LocalStreams;
use crate::shard::catch_up::CatchUp;

const NO_MOVE: ApiError = ApiError::new(400, 10_129, "stream reconfiguration not in progress");

/// The endpoints that take replicas off a node.
pub(crate) struct Removals {
    pub(crate) meta: Arc<Meta>,
    pub(crate) nodes: Arc<Nodes>,
    pub(crate) placer: Arc<Placer>,
    pub(crate) streams: Arc<LocalStreams>,
    pub(crate) catch_up: Arc<CatchUp>,
    pub(crate) mover: Arc<Mover>,
    pub(crate) stream_infos: Arc<StreamInfos>,
}

fn because(error: ApiError, why: impl std::fmt::Display) -> ApiError {
    ApiError { description: format!("{}: {why}", error.description).into(), ..error }
}

/// Converts the failure to record a move in the catalog into an API error.
fn move_error(e: BalanceError) -> ApiError {
    match e {
        BalanceError::Meta(MetaError::Unknown(_)) => error::outcome_unknown(),
        BalanceError::NotReversible(NotReversible::Settled) => NO_MOVE,
        BalanceError::NotReversible(why) => not_supported("STREAM.CANCEL_MOVE of this change", why),
        why => because(error::PEER_REMAP_FAILED, why),
    }
}

impl Removals {
    /// Replaces one replica of a stream that this node leads.
    pub(super) async fn peer(&self, account: &Account, route: &ApiRoute<'_>, stream: &str, payload: &[u8]) -> Answer {
        let request = self.parse(payload)?;
        let leader = leader_of(&self.meta, &self.streams, account, stream)?;
        let id = leader.spec().stream;
        let entry = self.meta.read(|c| c.stream(id).cloned()).ok_or(error::STREAM_NOT_FOUND)?;
        let named = entry.replicas.iter().find(|replica| is_named(&request, &replica.node, replica.raft_id));
        let from = &named.ok_or(error::CLUSTER_PEER_NOT_MEMBER)?.node;
        let to = self.placer.spare_node(&entry, leader.footprint()).ok_or(error::PEER_REMAP_FAILED)?;
        self.mover.replace(id, from, &to).await.map_err(move_error)?;
        // The client's next request may cancel the move.
        self.catch_up.after_change().await;
        ok(route, &Success::YES)
    }

    /// Returns a moving replica of a stream that this node leads to its former node.
    pub(super) async fn cancel(&self, account: &Account, route: &ApiRoute<'_>, stream: &str) -> Answer {
        if !self.nodes.is_clustered() {
            return Err(error::CLUSTER_REQUIRED);
        }
        let id = leader_of(&self.meta, &self.streams, account, stream)?.spec().stream;
        let entry = self.meta.read(|c| c.stream(id).cloned()).ok_or(error::STREAM_NOT_FOUND)?;
        self.mover.cancel(id).await.map_err(move_error)?;
        self.catch_up.after_change().await;
        ok(route, &self.stream_infos.ready_info(account, &entry).await?)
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
