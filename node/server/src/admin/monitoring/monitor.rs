//! `/varz` in nats-server's shape, and what all monitoring pages share.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use headwater_broker::Broker;
use headwater_core::catalog::NodeState;
use headwater_core::memory::Limit;
use headwater_credentials::auth_file::SYSTEM_ACCOUNT;
use headwater_protocol::rfc3339::ApiTime;
use headwater_transport::NodeTransport;
use serde_json::{Value, json};

use super::jsz::Jsz;
use super::{process, routes, settings};
use crate::admin::http::address::{admin_url, reachable};
use crate::admin::node::maintenance::MaintenanceMode;
use crate::config::NodeConfig;
use crate::meta::Meta;
use crate::meta::nodes::Nodes;
use crate::runtime::blocking;
use crate::shard::Handles;

const INDEX: &str = "livez healthz readyz metrics varz jsz connz subsz routez leafz gatewayz accountz accstatz v1/config v1/memory v1/recovery v1/restart-check ui";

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

/// Whether `GET /` lists `path`.
pub(crate) fn is_listed(path: &str) -> bool {
    INDEX.split(' ').any(|listed| path.strip_prefix('/') == Some(listed))
}

/// `GET /v1/server`: this node as the `server` of a system response.
pub(crate) async fn server(State(broker): State<Broker>) -> Json<Value> {
    Json(broker.describe_server())
}

pub(crate) fn server_id(nodes: &Nodes) -> String {
    super::server_id::of(nodes.own_id())
}

pub(crate) fn now() -> Value {
    json!(ApiTime::from_ns(headwater_host::clock::now().get()))
}

pub(super) fn time_before(elapsed: Duration) -> ApiTime {
    let elapsed_ns = u64::try_from(elapsed.as_nanos()).unwrap_or(u64::MAX);
    ApiTime::from_ns(headwater_host::clock::now().get().saturating_sub(elapsed_ns))
}

/// Builds and serializes a page that may be large, away from the data thread.
pub(crate) async fn respond(page: impl FnOnce() -> Value + Send + 'static) -> Response {
    blocking(|| Json(page()).into_response()).await
}

pub(crate) async fn varz(State(varz): State<Arc<Varz>>) -> Json<Value> {
    varz.page().await
}

impl Varz {
    pub(crate) fn new(handles: &Handles, jsz: &Arc<Jsz>, maintenance: &Arc<MaintenanceMode>) -> Arc<Self> {
        let Handles { config, transport, broker, meta, nodes, .. } = handles.clone();
        Arc::new(Self {
            config,
            transport,
            broker,
            meta,
            nodes,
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
        let peers = self.transport.peers();
        let usage = self.jsz.usage().await;
        let mut out = json!({
            "server_id": server_id(&self.nodes),
            "server_name": config.name,
            "version": env!("CARGO_PKG_VERSION"),
            "proto": 1,
            "port": config.listen.port(),
            "http_port": config.http.port(),
            "auth_required": self.broker.server_info().auth_required,
            "tls_required": config.tls.is_some(),
            "tls_verify": config.tls.as_ref().is_some_and(|tls| tls.now().asks_for_certificates),
            "max_payload": config.max_payload,
            "start": time_before(uptime),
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
                "cluster_port": config.cluster_listen.port(),
                "urls": peers.iter().map(|p| p.cluster_addr.as_str()).collect::<Vec<_>>(),
            },
            "jetstream": {
                "config": self.jsz.config(&usage, &self.broker),
                "stats": self.jsz.stats(&usage),
                "meta": self.jsz.meta_cluster(),
                "limits": {},
            },
            "headwater": {
                "cluster_id": self.nodes.cluster_id(),
                "node_id": self.nodes.own_id().to_string(),
                "boot_id": self.nodes.boot_id(),
                "maintenance_ms": self.maintenance.remaining().map_or(0, |left| left.as_millis()),
                "nodes": self.nodes(),
            },
        });
        settings::add_to_varz(&mut out, config);
        out["gomaxprocs"] = config.threads.into();
        out["leafnodes"] = 0.into();
        out["in_client_msgs"] = stats.in_msgs.into();
        out["in_client_bytes"] = stats.in_bytes.into();
        out["out_client_msgs"] = stats.out_msgs.into();
        out["out_client_bytes"] = stats.out_bytes.into();
        out["slow_consumer_stats"] = json!({"clients": stats.slow_consumers});
        out["headwater"]["routes"] = peers.iter().map(|peer| routes::stats(&self.transport, peer)).collect();
        out["headwater"]["route_traffic"] = json!(self.transport.traffic());
        if self.broker.credentials().is_some_and(|file| file.now().accounts().contains_key(SYSTEM_ACCOUNT)) {
            out["system_account"] = self.broker.account_name(SYSTEM_ACCOUNT).into();
        }
        let tags = self.meta.read(|c| c.node_by_id(self.nodes.own_id()).map(|node| node.tags.clone()));
        if let Some(tags) = tags.filter(|tags| !tags.is_empty()) {
            out["tags"] = json!(tags);
        }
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
        if let Some(urls) = Some(self.broker.websocket_urls()).filter(|urls| !urls.is_empty()) {
            out["ws_connect_urls"] = urls.into();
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
