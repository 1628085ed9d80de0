//! Discovers the other nodes through nats-server's routes, by asking each peer which nodes it knows.
//!
//! A *route* is a configured peer address, and each node may have different ones. The *seeds* are the nodes that every
//! node reaches by following routes. The seed whose name sorts first bootstraps the cluster, once every known node has
//! answered and none belongs to a cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Once};
use std::time::Duration;

use futures::future::join_all;
use headwater_core::cluster::bootstrap::Move;
use headwater_core::cluster::membership::META_VOTERS_MAX;
use headwater_core::cluster::routes::{RouteGraph, Wait, seeds};
use headwater_core::ids::NodeId;
use headwater_transport::{NodeTransport, Rejection, RequestError};

use super::follow::{dial_targets, update_targets};
use crate::config::{NodeConfig, Routes};
use crate::meta::Meta;
use crate::meta::nodes::Nodes;
use crate::peer::requests::{RoutesQuery, RoutesReply};
use crate::peer::{self, CallError};
use crate::runtime::{Shutdown, shared};
use crate::shard::Handles;

const CALL_TIMEOUT: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_secs(1);
/// How long a cluster of one or two seeds waits before it bootstraps. The seeds may be members that have lost their
/// stores, so this is longer than the pause between two dials of a running cluster.
const FEW_SEEDS_DELAY: Duration = Duration::from_secs(3);

/// Why a node with an empty store can neither join nor bootstrap a cluster yet.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Blocked {
    #[error("{peer} has the cluster name {other:?}, not {own:?}; correct the name or the routes")]
    OtherName { peer: String, other: String, own: String },
    #[error("the route {0} has several addresses; give each node a route of its own")]
    SharedRoute(String),
    #[error(transparent)]
    Seeds(Arc<Wait>),
    #[error("members of an existing cluster may still connect")]
    TooEarly,
}

pub(crate) struct Discovery {
    config: Arc<NodeConfig>,
    transport: NodeTransport,
    meta: Arc<Meta>,
    nodes: Arc<Nodes>,
    older_peer_warning: Once,
}

impl Discovery {
    pub(crate) fn new(handles: &Handles) -> Arc<Self> {
        let Handles { config, transport, meta, nodes, .. } = handles;
        shared!(Self { config, transport, meta, nodes, older_peer_warning: Once::new() })
    }

    /// Answers a [`RoutesQuery`] with this node's cluster, routes and peers. The routes are withheld once this node has
    /// a cluster, or if one resolves to several nodes, which keeps the asker from bootstrapping.
    pub(crate) async fn describe(&self) -> RoutesReply {
        let routes = match &self.config.nats.routes {
            Some(routes) if self.nodes.cluster_id().is_none() && shared_name(routes).await.is_none() => routes.names(),
            _ => None,
        };
        RoutesReply {
            cluster_id: self.nodes.cluster_id(),
            cluster_name: self.config.nats.cluster_name.clone(),
            routes,
            peers: self.transport.peers().into_iter().map(|peer| (peer.node_name, peer.cluster_addr)).collect(),
            websocket: self.config.websocket.as_ref().and_then(|port| port.advertise.clone()),
        }
    }

    /// Looks for members whose addresses have changed. They cannot register the new address until they have a link to
    /// the catalog's leader.
    pub(crate) async fn run(self: Arc<Self>, shutdown: Shutdown) {
        let Some(routes) = &self.config.nats.routes else { return };
        while shutdown.sleep(POLL).await {
            if self.meta.leader().is_none() || self.meta.current_nodes().iter().any(|node| !self.nodes.is_up(*node)) {
                self.survey(routes).await;
            } else {
                routes.gossip.lock().clear();
            }
        }
    }

    /// Asks every connected peer for its cluster, routes and peers, and dials the nodes that they name. Returns the
    /// replies by node name.
    async fn survey(&self, routes: &Routes) -> BTreeMap<String, (NodeId, RoutesReply)> {
        let calls = self.transport.peers().into_iter().map(|peer| async move {
            let node = peer.node();
            let reply = match peer::call(&self.transport, node, &RoutesQuery {}, CALL_TIMEOUT).await {
                // Release 0.1.0 (level 2) has no routes, but its handshake names its cluster.
                Err(CallError::Link(RequestError::Remote(Rejection::UnknownRequest(_)))) => {
                    if peer.cluster_id.is_none() && self.nodes.cluster_id().is_none() {
                        self.older_peer_warning.call_once(|| {
                            tracing::warn!(
                                peer = peer.node_name,
                                "an empty peer is too old for routes: upgrade it, or restart this node once it is in \
                                 a cluster"
                            );
                        });
                    }
                    RoutesReply {
                        cluster_id: peer.cluster_id,
                        cluster_name: None,
                        routes: None,
                        peers: BTreeMap::new(),
                        websocket: None,
                    }
                }
                reply => reply.ok()?,
            };
            Some((peer.node_name, (node, reply)))
        });
        let replies: BTreeMap<_, _> = join_all(calls).await.into_iter().flatten().collect();
        *routes.gossip.lock() = replies.values().flat_map(|(_, reply)| reply.peers.clone()).collect();
        update_targets(&self.config, &self.meta, &self.transport);
        replies
    }

    /// What this node must do next while its store is empty, or why it must wait.
    pub(super) async fn next_move(&self, routes: &Routes) -> Result<Move, Blocked> {
        let replies = self.survey(routes).await;
        for (peer, (_, reply)) in &replies {
            if let (Some(own), Some(other)) = (&self.config.nats.cluster_name, &reply.cluster_name)
                && own != other
            {
                return Err(Blocked::OtherName { peer: peer.clone(), other: other.clone(), own: own.clone() });
            }
        }
        let clusters: BTreeSet<_> = replies.values().filter_map(|(_, reply)| reply.cluster_id.clone()).collect();
        match clusters.first() {
            Some(_) if clusters.len() > 1 => return Ok(Move::Refuse { clusters: clusters.into_iter().collect() }),
            Some(cluster_id) => return Ok(Move::Join { cluster_id: cluster_id.clone() }),
            None => {}
        }
        if let Some(route) = shared_name(routes).await {
            return Err(Blocked::SharedRoute(route));
        }
        let own = self.nodes.own_name();
        let known = dial_targets(&self.config, &self.meta, &self.transport);
        let mut graph: RouteGraph = known.into_iter().map(|target| (target.name, None)).collect();
        graph.extend(replies.iter().map(|(name, (_, reply))| (name.clone(), reply.routes.clone())));
        graph.insert(own.to_owned(), routes.names());
        let seeds = seeds(&graph).map_err(|wait| Blocked::Seeds(Arc::new(wait)))?;
        if let Some(first) = seeds.first().filter(|first| **first != own) {
            return Ok(Move::AwaitFounder { founder: (*first).to_owned() });
        }
        if seeds.len() <= 2 && self.nodes.uptime() < FEW_SEEDS_DELAY {
            return Err(Blocked::TooEarly);
        }
        let others = replies.into_iter().map(|(name, (id, _))| (name, id));
        let voters = [(own.to_owned(), self.nodes.own_id())].into_iter().chain(others);
        Ok(Move::Found { voters: voters.take(META_VOTERS_MAX).map(|(name, node)| (name, node.member_id())).collect() })
    }
}

/// Finds a route whose host name resolves to several nodes. Each node could reach a different peer through it, and
/// separate groups of nodes could then bootstrap separate clusters.
async fn shared_name(routes: &Routes) -> Option<String> {
    for (_, route) in routes.targets().into_iter().filter(|(name, route)| name != route) {
        let found = tokio::time::timeout(CALL_TIMEOUT, tokio::net::lookup_host(route.clone())).await;
        let addresses = found.into_iter().flatten().flatten().map(|address| address.ip());
        let (v4, v6): (BTreeSet<_>, BTreeSet<_>) = addresses.partition(IpAddr::is_ipv4);
        if v4.len().max(v6.len()) > 1 {
            return Some(route);
        }
    }
    None
}
