//! Disconnects the clients of a node that is cut off, so that they reconnect to one that can serve them.

use std::sync::Arc;
use std::time::Duration;

use headwater_broker::Broker;

use super::Probes;
use crate::runtime::Shutdown;

const POLL: Duration = Duration::from_secs(1);
/// By then a readiness probe has taken the node out of its load balancer, so the clients do not come straight back.
const CUT_OFF_POLLS: u32 = 8;

impl Probes {
    /// Runs until shutdown is requested. Clients are disconnected once in each outage, and may then connect again,
    /// because the other nodes may be no better off.
    pub(crate) async fn shed_clients_when_cut_off(self: Arc<Self>, broker: Broker, shutdown: Shutdown) {
        let mut polls = 0_u32;
        while shutdown.requested.run_until_cancelled(tokio::time::sleep(POLL)).await.is_some() {
            // Peers that closed their connections have stopped, and clients would find nothing there.
            let misses_a_peer = self.meta.current_nodes().into_iter().any(|node| self.nodes.liveness().misses(node));
            let is_partitioned = misses_a_peer && !self.reaches_a_leader().await;
            polls = if is_partitioned || self.nodes.is_cut_off() { polls.saturating_add(1) } else { 0 };
            if polls == CUT_OFF_POLLS {
                tracing::warn!("this node is cut off from its cluster, and disconnects its clients");
                broker.shed_clients();
            }
        }
    }
}
