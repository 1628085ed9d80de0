//! Keeps the peer links, client URLs, format level, stream routing table and replicas in line with the catalog.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use headwater_broker::Broker;
use headwater_core::catalog::{Catalog, NodeName, NodeState};
use headwater_core::ids::NodeId;
use headwater_transport::{NodeTransport, Target};

use super::members::MemberKeeper;
use super::quarantine::Quarantine;
use crate::config::NodeConfig;
use crate::meta::Meta;
use crate::meta::formats::Formats;
use crate::runtime::Shutdown;
use crate::shard::LocalStreams;

/// A pass runs at least this often.
const RECHECK: Duration = Duration::from_secs(5);

/// Reacts to changes of the catalog.
pub(crate) struct CatalogFollower {
    pub(crate) config: Arc<NodeConfig>,
    pub(crate) transport: NodeTransport,
    pub(crate) broker: Broker,
    pub(crate) meta: Arc<Meta>,
    pub(crate) formats: Arc<Formats>,
    pub(crate) streams: Arc<LocalStreams>,
    pub(crate) quarantine: Arc<Quarantine>,
}

impl CatalogFollower {
    /// Runs until the node stops or its catalog fails.
    pub(crate) async fn run(self: Arc<Self>, keeper: Arc<MemberKeeper>, shutdown: Shutdown) {
        loop {
            self.hang_up_on_removed();
            update_targets(&self.config, &self.meta, &self.transport);
            if !self.config.nats.no_advertise {
                self.broker.set_connect_urls(self.meta.read(connect_urls));
            }
            if let Some(why) = self.meta.replica().failure() {
                return self.quarantine.enter(&why).await;
            }
            if let Err(why) = self.formats.follow().await {
                tracing::warn!(%why, "cannot switch to the cluster's format level yet");
            }
            self.streams.reconcile(&self.meta, &self.broker, |entry| keeper.on_stream_changed(entry, &shutdown)).await;
            tokio::select! {
                () = self.meta.replica().changed() => {}
                () = tokio::time::sleep(RECHECK) => {}
                () = shutdown.stopped.cancelled() => return,
            }
        }
    }

    /// Closes the links to removed nodes. One that is still running reconnects, and learns of its removal in the
    /// handshake.
    fn hang_up_on_removed(&self) {
        let removed: Vec<NodeId> = self
            .meta
            .read(|c| c.nodes().filter(|node| node.state == NodeState::Removed).map(|node| node.id()).collect());
        for node in removed {
            self.transport.hang_up(node);
        }
    }
}

/// Records which node has answered at each of nats-server's configured routes, and gives the transport the current dial
/// targets.
pub(super) fn update_targets(config: &NodeConfig, meta: &Meta, transport: &NodeTransport) {
    if let Some(routes) = &config.nats.routes {
        routes.learn(transport);
    }
    transport.set_targets(dial_targets(config, meta, transport));
}

/// The nodes to dial. The host name of a *seed* (a peer in the configuration) is resolved at every dial, so it survives
/// address changes. The address of any other node comes from the catalog, from peers, or from the link that the node
/// opened to this one. A joining node always connects first.
pub(crate) fn dial_targets(config: &NodeConfig, meta: &Meta, transport: &NodeTransport) -> Vec<Target> {
    let mut targets = BTreeMap::new();
    let gossip = config.nats.routes.as_ref().map(|routes| routes.gossip.lock().clone()).unwrap_or_default();
    meta.read(|c| {
        for node in c.nodes().filter(|node| node.state != NodeState::Removed) {
            targets.insert(node.name.to_string(), node.addresses.cluster.clone());
        }
        targets.extend(gossip);
        for caller in transport.callers() {
            // Of two nodes with one name, the one that is running keeps it.
            let known = c.node(&NodeName::new(&*caller.node_name)).map(|node| node.id());
            if known.is_none_or(|id| id == caller.node() || !transport.is_up(id)) {
                targets.insert(caller.node_name, caller.cluster_addr);
            }
        }
    });
    targets.extend(config.seeds().into_iter().map(|peer| (peer.name, peer.addr)));
    targets.remove(&config.name);
    targets.into_iter().map(|(name, addr)| Target { name, addr }).collect()
}

/// Includes this node, because a client may have reached it by another address. Wildcard addresses are left out.
fn connect_urls(catalog: &Catalog) -> Vec<String> {
    let is_routable = |url: &String| !["0.0.0.0:", "[::]:"].iter().any(|any| url.starts_with(any));
    let mut urls: Vec<String> =
        catalog.active_nodes().map(|n| n.addresses.client.clone()).filter(is_routable).collect();
    urls.sort();
    if urls.len() < 2 { Vec::new() } else { urls }
}
