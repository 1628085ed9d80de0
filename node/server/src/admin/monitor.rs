//! `/varz` and `/routez` in nats-server's shape, and what all monitoring pages share.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Query, State};
use axum::response::{IntoResponse, Response};
use headwater_core::catalog::NodeState;
use headwater_protocol::rfc3339::ApiTime;
use serde::Deserialize;
use serde_json::{Value, json};

use super::address::{admin_url, reachable};
use super::error::Refusal;
use super::jsz::{Usage, meta_cluster};
use super::{Admin, process, query};
use crate::node::{ACCOUNT, Context};
use headwater_broker::stats::Subs;
use headwater_transport::PeerHello;

const INDEX: &str =
    "livez healthz readyz metrics varz jsz connz subsz routez accountz accstatz v1/config v1/recovery v1/restart-check";

/// What there is, for people.
pub(super) async fn index() -> String {
    INDEX.split(' ').map(|path| format!("/{path}\n")).collect()
}

pub(super) fn server_id(context: &Context) -> String {
    format!("HW{:X}", context.node_id)
}

pub(super) fn now() -> Value {
    json!(ApiTime::from_ns(headwater_host::clock::now().get()))
}

/// Builds and serializes a page that may be large, away from the data thread.
pub(super) async fn respond(context: &Arc<Context>, page: impl FnOnce(&Context) -> Value + Send + 'static) -> Response {
    context.aside(|context| Json(page(context)).into_response()).await
}

pub(super) async fn varz(State(admin): State<Arc<Admin>>) -> Json<Value> {
    let context = &admin.context;
    let config = &context.config;
    let stats = context.broker.stats();
    let uptime = context.started.elapsed();
    let started =
        headwater_host::clock::now().get().saturating_sub(u64::try_from(uptime.as_nanos()).unwrap_or(u64::MAX));
    let peers = context.transport.peers();
    let usage = Usage::of(context);
    let mut out = json!({
        "server_id": server_id(context),
        "server_name": config.name,
        "version": env!("CARGO_PKG_VERSION"),
        "proto": 1,
        "host": config.listen.ip().to_string(),
        "port": config.listen.port(),
        "http_host": config.http.ip().to_string(),
        "http_port": config.http.port(),
        "auth_required": config.credentials.is_some(),
        "tls_required": config.tls.is_some(),
        "tls_verify": config.tls.as_ref().is_some_and(|tls| tls.now().asks_for_certificates),
        "max_payload": config.max_payload,
        "start": ApiTime::from_ns(started),
        "now": now(),
        "uptime": format!("{}s", uptime.as_secs()),
        "mem": process::resident_bytes(),
        "cpu": admin.cpu.percent(),
        "cores": std::thread::available_parallelism().map_or(1, std::num::NonZero::get),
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
            "name": context.is_clustered().then(|| context.cluster_name()),
            "addr": config.cluster_listen.ip().to_string(),
            "cluster_port": config.cluster_listen.port(),
            "urls": peers.iter().map(|p| p.cluster_addr.as_str()).collect::<Vec<_>>(),
        },
        "jetstream": {
            "config": usage.config(context),
            "stats": usage.stats(context),
            "meta": meta_cluster(context),
        },
        "headwater": {
            "cluster_id": context.identity.cluster_id(),
            "node_id": context.node_id.to_string(),
            "boot_id": context.boot_id,
            "maintenance_ms": admin.maintenance.remaining().map_or(0, |left| left.as_millis()),
            "nodes": nodes(context),
        },
    });
    let limits = context.broker.limits();
    out["max_connections"] = limits.connections_max.into();
    out["max_control_line"] = limits.control_line_bytes_max.into();
    out["max_pending"] = limits.pending_bytes_max.into();
    out["ping_interval"] = json!(limits.ping_interval.as_nanos());
    out["ping_max"] = limits.pings_unanswered_max.into();
    out["write_deadline"] = json!(limits.write_deadline.as_nanos());
    out["auth_timeout"] = limits.login_deadline.as_secs_f64().into();
    if context.is_clustered() || !peers.is_empty() {
        out["connect_urls"] = connect_urls(context).into();
    }
    Json(out)
}

/// Client addresses of this node and its connected peers. KEDA tries each host in turn to find a consumer's leader and
/// gives up at the first that is down, so this differs from INFO, which lists every active member.
fn connect_urls(context: &Context) -> Vec<String> {
    let mut nodes: Vec<_> = context.meta.read(|c| {
        let members = c.nodes().filter(|n| n.state != NodeState::Removed);
        members.map(|n| (n.incarnation, reachable(n, &n.addresses.client))).collect()
    });
    nodes.retain(|(id, _)| *id == context.node_id || context.transport.is_up(*id));
    nodes.sort_by_key(|(id, _)| *id != context.node_id);
    nodes.into_iter().map(|(_, url)| url).collect()
}

/// Every node of the catalogue and where its admin API is: how a client that knows one node finds the others.
fn nodes(context: &Context) -> Vec<Value> {
    context.meta.read(|c| {
        c.nodes()
            .filter(|n| n.state != NodeState::Removed)
            .map(|n| json!({"name": n.name.as_str(), "url": admin_url(n), "client": n.addresses.client}))
            .collect()
    })
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct RoutezQuery {
    subs: String,
}

pub(super) async fn routez(State(admin): State<Arc<Admin>>, Query(q): Query<RoutezQuery>) -> Result<Response, Refusal> {
    let subs = query::subs(&q.subs)?;
    Ok(respond(&admin.context, move |context| routes(context, subs)).await)
}

fn routes(context: &Context, subs: Subs) -> Value {
    let mut peers = context.transport.peers();
    peers.sort_by(|a, b| a.node_name.cmp(&b.node_name));
    let wants: std::collections::HashMap<_, _> = context.broker.peer_interest_counts().into_iter().collect();
    let routes: Vec<Value> =
        peers.iter().map(|peer| route(context, peer, wants.get(&peer.node_id).copied().unwrap_or(0), subs)).collect();
    json!({
        "server_id": server_id(context),
        "server_name": context.config.name,
        "now": now(),
        "num_routes": routes.len(),
        "routes": routes,
    })
}

fn route(context: &Context, peer: &PeerHello, subscriptions: usize, subs: Subs) -> Value {
    let (ip, port) = peer.cluster_addr.rsplit_once(':').unwrap_or((peer.cluster_addr.as_str(), "0"));
    let mut out = json!({
        "remote_id": format!("HW{:X}", peer.node_id),
        "remote_name": peer.node_name,
        "did_solicit": true,
        "is_configured": context.config.peers.iter().any(|seed| seed.name == peer.node_name),
        "ip": ip,
        "port": port.parse::<u16>().unwrap_or(0),
        "pending_size": context.transport.queued_bytes(peer.node_id),
        "subscriptions": subscriptions,
        "version": peer.version,
        "http": peer.http_addr,
    });
    if subs == Subs::Count || subscriptions == 0 {
        return out;
    }
    let list = context.broker.peer_subscriptions(peer.node_id).into_iter();
    if subs == Subs::Detail {
        let details = list.map(|(subject, queue)| match queue {
            Some(queue) => json!({"account": ACCOUNT, "subject": subject, "qgroup": queue}),
            None => json!({"account": ACCOUNT, "subject": subject}),
        });
        out["subscriptions_list_detail"] = details.collect();
    } else {
        out["subscriptions_list"] = list.map(|(subject, _)| subject).collect();
    }
    out
}
