//! The node's ports, and the broker behind the client port.

use std::sync::Arc;

use headwater_broker::Broker;
use headwater_core::ids::NodeId;
use headwater_host::descriptors::DescriptorBudget;
use headwater_host::shard_threads::ShardThreads;
use tokio::net::TcpListener;

use crate::admin::monitoring::health::Probes;
use crate::admin::monitoring::server_id;
use crate::config::NodeConfig;
use crate::runtime::{Machine, Shutdown, spawn};
use crate::shard::catch_up::CatchUp;

/// Where a node listens.
pub(super) struct Listeners {
    pub(super) clients: TcpListener,
    pub(super) websocket: Option<TcpListener>,
    pub(super) http: TcpListener,
    pub(super) cluster: TcpListener,
}

impl Listeners {
    pub(super) fn bind(machine: &dyn Machine, config: &NodeConfig) -> anyhow::Result<Self> {
        let bind = |what: &str, addr: std::net::SocketAddr| {
            machine.listen(addr).map_err(|error| {
                let is_taken = error.kind() == std::io::ErrorKind::AddrInUse;
                let advice = if is_taken {
                    "stop the process that uses the port, or choose another"
                } else {
                    "choose another address"
                };
                anyhow::anyhow!("--{what} {addr}: cannot listen: {error}; {advice}")
            })
        };
        Ok(Self {
            clients: bind("listen", config.listen)?,
            websocket: config.websocket.as_ref().map(|port| bind("websocket-listen", port.listen)).transpose()?,
            http: bind("http", config.http)?,
            cluster: bind("cluster-listen", config.cluster_listen)?,
        })
    }

    /// Replaces each port 0 with the one that was bound.
    pub(super) fn record_ports(&self, config: &mut NodeConfig) -> std::io::Result<()> {
        config.listen = self.clients.local_addr()?;
        config.http = self.http.local_addr()?;
        config.cluster_listen = self.cluster.local_addr()?;
        let mut addresses =
            vec![(&mut config.client_advertise, config.listen), (&mut config.cluster_advertise, config.cluster_listen)];
        if let Some((port, listener)) = config.websocket.as_mut().zip(self.websocket.as_ref()) {
            port.listen = listener.local_addr()?;
            addresses.extend(port.advertise.as_mut().map(|advertised| (advertised, port.listen)));
        }
        for (advertised, bound) in addresses {
            if let Some(host) = advertised.strip_suffix(":0") {
                *advertised = format!("{host}:{}", bound.port());
            }
        }
        Ok(())
    }
}

pub(super) fn start_broker(config: &NodeConfig, node_id: NodeId) -> Broker {
    let mut info = headwater_broker::ServerInfo::new(server_id::of(node_id), config.name.clone());
    info.host = config.nats.host.clone().unwrap_or_else(|| config.listen.ip().to_string());
    info.port = config.listen.port();
    info.client_advertise = Some(config.client_advertise.clone()).filter(|given| *given != config.listen.to_string());
    if config.is_clustered() {
        config.cluster_name().clone_into(&mut info.cluster);
    }
    info.jetstream = true;
    info.domain = config.nats.domain.clone().unwrap_or_default();
    info.budget = Arc::clone(&config.budget);
    info.limits = config.nats.client_limits;
    info.limits.payload_bytes_max = config.max_payload;
    info.limits.connections_max = DescriptorBudget::of_process().clients.min(info.limits.connections_max);
    info.credentials.clone_from(&config.credentials);
    info.tls.clone_from(&config.tls);
    info.handshake = config.handshake;
    let broker = Broker::with_websocket(info, config.websocket.clone());
    let websocket = config.websocket.as_ref().and_then(|port| port.advertise.clone());
    broker.set_own_urls(websocket.into_iter().chain([config.client_advertise.clone()]).collect());
    broker.set_labels(headwater_broker::Labels {
        former_id: server_id::former(node_id),
        system_account: config.nats.system_account.clone(),
        metadata: config.nats.server_metadata.clone(),
    });
    if let Some(credentials) = config.credentials.clone() {
        let broker = broker.clone();
        spawn(async move { broker.follow_credentials(&credentials).await });
    }
    broker
}

/// Accepts clients once the node knows its streams. A node that has yet to join a cluster accepts them at once, and
/// tells them that JetStream is not available.
pub(super) async fn serve_clients(
    (standard, websocket): (TcpListener, Option<TcpListener>),
    broker: Broker,
    catch_up: Arc<CatchUp>,
    probes: Arc<Probes>,
    threads: ShardThreads,
    shutdown: Shutdown,
) {
    shutdown.clients_rejected.run_until_cancelled(catch_up.after_start()).await;
    probes.mark_serving();
    headwater_broker::client::listener::run_on(standard, websocket, broker, threads, shutdown.clients_rejected).await;
}
