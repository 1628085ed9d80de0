//! `/varz` and `/routez` in nats-server's shape, and what all monitoring pages share.

use std::fmt::Debug;
use std::sync::Arc;

use axum::Json;
use axum::extract::{Query, State};
use axum::response::{IntoResponse, Response};
use headwater_broker::Broker;
use headwater_broker::stats::Subs;
use headwater_core::catalog::NodeState;
use headwater_core::memory::Limit;
use headwater_protocol::rfc3339::ApiTime;
use headwater_transport::{NodeTransport, PeerHello};
use serde::Deserialize;
use serde_json::{Value, json};

use super::jsz::Jsz;
use super::process;
use crate::admin::http::address::{admin_url, reachable};
use crate::admin::http::error::Refusal;
use crate::admin::http::query;
use crate::admin::node::maintenance::MaintenanceMode;
use crate::config::NodeConfig;
use crate::meta::Meta;
use crate::meta::nodes::Nodes;
use crate::runtime::blocking;

const INDEX: &str = "livez healthz readyz metrics varz jsz connz subsz routez accountz accstatz v1/config v1/memory v1/recovery v1/restart-check ui";

/// Builds `/varz`.
pub(crate) struct Varz {
    config: Arc<NodeConfig>,
    transport: NodeTransport,
    broker: Broker,
    meta: Arc<Meta>,
    nodes: Arc<Nodes>,
    jsz: Arc<Jsz>,
    maintenance: Arc<MaintenanceMode>,
    cpu: process::CpuMeter,
    cores: usize,
}

/// `GET /`: lists the monitoring pages.
pub(crate) async fn index() -> String {
    INDEX.split(' ').map(|path| format!("/{path}\n")).collect()
}

pub(crate) fn server_id(nodes: &Nodes) -> String {
    format!("HW{:X}", nodes.own_id())
}

pub(crate) fn now() -> Value {
    json!(ApiTime::from_ns(headwater_host::clock::now().get()))
}

/// Builds and serializes a page that may be large, away from the data thread.
pub(crate) async fn respond(page: impl FnOnce() -> Value + Send + 'static) -> Response {
    blocking(|| Json(page()).into_response()).await
}

pub(crate) async fn varz(State(varz): State<Arc<Varz>>) -> Json<Value> {
    varz.page().await
}

impl Varz {
    pub(crate) fn new(
        config: &Arc<NodeConfig>,
        transport: &NodeTransport,
        broker: &Broker,
        meta: &Arc<Meta>,
        nodes: &Arc<Nodes>,
        jsz: &Arc<Jsz>,
        maintenance: &Arc<MaintenanceMode>,
    ) -> Arc<Self> {
        Arc::new(Self {
            config: Arc::clone(config),
            transport: transport.clone(),
            broker: broker.clone(),
            meta: Arc::clone(meta),
            nodes: Arc::clone(nodes),
            jsz: Arc::clone(jsz),
            maintenance: Arc::clone(maintenance),
            cpu: process::CpuMeter::start(),
            cores: std::thread::available_parallelism().map_or(1, std::num::NonZero::get),
        })
    }

    async fn page(&self) -> Json<Value> {
        let config = &self.config;
        let stats = self.broker.stats();
        let uptime = self.nodes.uptime();
        let started =
            headwater_host::clock::now().get().saturating_sub(u64::try_from(uptime.as_nanos()).unwrap_or(u64::MAX));
        let peers = self.transport.peers();
        let usage = self.jsz.usage().await;
        let mut out = json!({
            "server_id": server_id(&self.nodes),
            "server_name": config.name,
            "version": env!("CARGO_PKG_VERSION"),
            "proto": 1,
            "host": config.listen.ip().to_string(),
            "port": config.listen.port(),
            "http_host": config.http.ip().to_string(),
            "http_port": config.http.port(),
            "auth_required": self.broker.server_info().auth_required,
            "tls_required": config.tls.is_some(),
            "tls_verify": config.tls.as_ref().is_some_and(|tls| tls.now().asks_for_certificates),
            "max_payload": config.max_payload,
            "start": ApiTime::from_ns(started),
            "now": now(),
            "uptime": format!("{}s", uptime.as_secs()),
            "mem": process::resident_bytes(),
            "cpu": self.cpu.percent(),
            "cores": self.cores,
            "connections": stats.connections,
            "total_connections": stats.total_connections,
            "subscriptions": stats.subscriptions,
            "routes": peers.len(),
            "remotes": peers.len(),
            "in_msgs": stats.in_msgs,
            "out_msgs": stats.out_msgs,
            "in_bytes": stats.in_bytes,
            "out_bytes": stats.out_bytes,
            "slow_consumers": stats.slow_consumers,
            "cluster": {
                "name": self.nodes.is_clustered().then(|| self.nodes.cluster_name().to_owned()),
                "addr": config.cluster_listen.ip().to_string(),
                "cluster_port": config.cluster_listen.port(),
                "urls": peers.iter().map(|p| p.cluster_addr.as_str()).collect::<Vec<_>>(),
            },
            "jetstream": {
                "config": self.jsz.limits(&usage),
                "stats": self.jsz.stats(&usage),
                "meta": self.jsz.meta_cluster(),
            },
            "headwater": {
                "cluster_id": self.nodes.cluster_id(),
                "node_id": self.nodes.own_id().to_string(),
                "boot_id": self.nodes.boot_id(),
                "maintenance_ms": self.maintenance.remaining().map_or(0, |left| left.as_millis()),
                "nodes": self.nodes(),
            },
        });
        let limits = self.broker.limits();
        out["max_connections"] = limits.connections_max.into();
        out["max_subscriptions"] = self.config.budget.limits().max(Limit::Subscriptions).into();
        out["max_control_line"] = limits.control_line_bytes_max.into();
        out["max_pending"] = limits.pending_bytes_max.into();
        out["ping_interval"] = json!(limits.ping_interval.as_nanos());
        out["ping_max"] = limits.pings_unanswered_max.into();
        out["write_deadline"] = json!(limits.write_deadline.as_nanos());
        out["auth_timeout"] = limits.login_deadline.as_secs_f64().into();
        if let Some(launch) = &config.nats.launch {
            out["config_load_time"] = json!(launch.loaded_at());
            out["tls_timeout"] = limits.tls_deadline.as_secs_f64().into();
        }
        if self.nodes.is_clustered() || !peers.is_empty() {
            out["connect_urls"] = self.connect_urls().into();
        }
        Json(out)
    }

    /// Client addresses of this node and its connected peers. KEDA tries each host in turn to find a consumer's leader
    /// and gives up at the first that is down, so this differs from INFO, which lists every active member.
    fn connect_urls(&self) -> Vec<String> {
        let mut nodes: Vec<_> = self.meta.read(|c| {
            let members = c.nodes().filter(|n| n.state != NodeState::Removed);
            members.map(|n| (n.id(), reachable(n, &n.addresses.client))).collect()
        });
        nodes.retain(|(id, _)| self.nodes.is_up(*id));
        nodes.sort_by_key(|(id, _)| *id != self.nodes.own_id());
        nodes.into_iter().map(|(_, url)| url).collect()
    }

    /// Every node in the catalog with the URL of its admin API, so that a client that knows one node can find the
    /// others.
    fn nodes(&self) -> Vec<Value> {
        self.meta.read(|c| {
            c.nodes()
                .filter(|n| n.state != NodeState::Removed)
                .map(|n| json!({"name": n.name.as_str(), "url": admin_url(self.config.admin_port.scheme(), n), "client": n.addresses.client}))
                .collect()
        })
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct RoutezQuery {
    subs: String,
}

pub(crate) async fn routez(
    State(config): State<Arc<NodeConfig>>,
    State(transport): State<NodeTransport>,
    State(broker): State<Broker>,
    State(nodes): State<Arc<Nodes>>,
    Query(q): Query<RoutezQuery>,
) -> Result<Response, Refusal> {
    let subs = query::subs(&q.subs)?;
    Ok(respond(move || routes(&config, &transport, &broker, &nodes, subs)).await)
}

fn routes(config: &NodeConfig, transport: &NodeTransport, broker: &Broker, nodes: &Nodes, subs: Subs) -> Value {
    let mut peers = transport.peers();
    peers.sort_by(|a, b| a.node_name.cmp(&b.node_name));
    let wants: std::collections::HashMap<_, _> = broker.peer_interest_counts().into_iter().collect();
    let routes: Vec<Value> = peers
        .iter()
        .map(|peer| route(config, transport, broker, peer, wants.get(&peer.node_id).copied().unwrap_or(0), subs))
        .collect();
    json!({
        "server_id": server_id(nodes),
        "server_name": nodes.own_name(),
        "now": now(),
        "num_routes": routes.len(),
        "routes": routes,
    })
}

fn route(
    config: &NodeConfig,
    transport: &NodeTransport,
    broker: &Broker,
    peer: &PeerHello,
    subscriptions: usize,
    subs: Subs,
) -> Value {
    let (ip, port) = peer.cluster_addr.rsplit_once(':').unwrap_or((peer.cluster_addr.as_str(), "0"));
    let mut out = json!({
        "remote_id": format!("HW{:X}", peer.node()),
        "remote_name": peer.node_name,
        "did_solicit": true,
        "is_configured": config.seeds().iter().any(|seed| seed.name == peer.node_name),
        "ip": ip,
        "port": port.parse::<u16>().unwrap_or(0),
        "pending_size": transport.queued_bytes(peer.node()),
        "subscriptions": subscriptions,
        "version": peer.version,
        "http": peer.http_addr,
    });
    if subs == Subs::Count || subscriptions == 0 {
        return out;
    }
    let list = broker.peer_subscriptions(peer.node_id).into_iter();
    if subs == Subs::Detail {
        let details = list.map(|(account, subject, queue)| match queue {
            Some(queue) => json!({"account": account.as_str(), "subject": subject, "qgroup": queue}),
            None => json!({"account": account.as_str(), "subject": subject}),
        });
        out["subscriptions_list_detail"] = details.collect();
    } else {
        out["subscriptions_list"] = list.map(|(_, subject, _)| subject).collect();
    }
    out
}
