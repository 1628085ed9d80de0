//! Tells WebSocket clients the WebSocket addresses of the cluster's nodes.
//!
//! The catalog does not have them. Each peer is asked once for each of its starts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use headwater_broker::Broker;
use headwater_core::ids::NodeId;
use headwater_transport::NodeTransport;

use crate::config::NodeConfig;
use crate::meta::Meta;
use crate::peer;
use crate::peer::requests::RoutesQuery;
use crate::runtime::Shutdown;

const POLL: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs until the node stops. A node that is down stays in the list, as it does in that of the client port.
pub(crate) async fn advertise_websocket_urls(
    config: Arc<NodeConfig>,
    transport: NodeTransport,
    broker: Broker,
    meta: Arc<Meta>,
    shutdown: Shutdown,
) {
    let own = config.websocket.as_ref().and_then(|port| port.advertise.clone());
    let mut known = BTreeMap::<NodeId, (u64, Option<String>)>::new();
    loop {
        for peer in transport.peers() {
            if known.get(&peer.node()).is_none_or(|(boot_epoch, _)| *boot_epoch != peer.boot_epoch)
                && let Ok(reply) = peer::call(&transport, peer.node(), &RoutesQuery {}, CALL_TIMEOUT).await
            {
                known.insert(peer.node(), (peer.boot_epoch, reply.websocket));
            }
        }
        let of_peers = |node: NodeId| known.get(&node)?.1.clone();
        let mut urls: Vec<String> = meta.read(|c| c.active_nodes().filter_map(|node| of_peers(node.id())).collect());
        if !urls.is_empty() {
            urls.extend(own.clone());
        }
        urls.sort();
        urls.dedup();
        broker.set_websocket_urls(urls);
        if !shutdown.sleep(POLL).await {
            return;
        }
    }
}
