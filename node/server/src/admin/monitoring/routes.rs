//! `/routez`, `/leafz` and `/gatewayz`: this node's links to other servers. Its peers are the only ones.

use std::collections::HashMap;
use std::sync::Arc;

use axum::Json;
use axum::extract::{Query, State};
use axum::response::Response;
use headwater_broker::Broker;
use headwater_broker::stats::Subs;
use headwater_transport::{NodeTransport, PeerHello};
use serde::Deserialize;
use serde_json::{Value, json};

use super::monitor::{now, respond, server_id, time_before};
use crate::admin::http::error::Refusal;
use crate::admin::http::query;
use crate::config::NodeConfig;
use crate::meta::nodes::Nodes;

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

pub(crate) async fn leafz(State(nodes): State<Arc<Nodes>>) -> Json<Value> {
    Json(json!({"server_id": server_id(&nodes), "now": now(), "leafnodes": 0, "leafs": []}))
}

pub(crate) async fn gatewayz(State(nodes): State<Arc<Nodes>>) -> Json<Value> {
    Json(json!({"server_id": server_id(&nodes), "now": now(), "outbound_gateways": {}, "inbound_gateways": {}}))
}

/// A route as STATSZ lists it.
pub(super) fn stats(transport: &NodeTransport, peer: &PeerHello) -> Value {
    let (rid, traffic) = transport.traffic_with(peer.node_id).unwrap_or_default();
    json!({
        "rid": rid,
        "name": peer.node_name,
        "sent": traffic.sent,
        "received": traffic.received,
        "pending": transport.queued_bytes(peer.node()),
    })
}

fn routes(config: &NodeConfig, transport: &NodeTransport, broker: &Broker, nodes: &Nodes, subs: Subs) -> Value {
    let wants: HashMap<_, _> = broker.peer_interest_counts().into_iter().collect();
    let routes: Vec<Value> = transport
        .peers()
        .iter()
        .map(|peer| {
            let mut route =
                route(config, transport, broker, peer, wants.get(&peer.node_id).copied().unwrap_or(0), subs);
            if let Some(relay) = nodes.relay_of(peer.node()) {
                route["relay"] = nodes.node_label(relay).into();
            }
            route
        })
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
    let (rid, traffic) = transport.traffic_with(peer.node_id).unwrap_or_default();
    let age = transport.link_age(peer.node_id).unwrap_or_default();
    let mut out = json!({
        "rid": rid,
        "remote_id": super::server_id::of(peer.node()),
        "remote_name": peer.node_name,
        "did_solicit": true,
        "is_configured": config.seeds().iter().any(|seed| seed.name == peer.node_name),
        "ip": ip,
        "port": port.parse::<u16>().unwrap_or(0),
        "start": time_before(age),
        "uptime": format!("{}s", age.as_secs()),
        "pending_size": transport.queued_bytes(peer.node()),
        "in_msgs": traffic.received.msgs,
        "in_bytes": traffic.received.bytes,
        "out_msgs": traffic.sent.msgs,
        "out_bytes": traffic.sent.bytes,
        "subscriptions": subscriptions,
        "version": peer.version,
        "http": peer.http_addr,
    });
    if subs == Subs::Count || subscriptions == 0 {
        return out;
    }
    let list = broker.peer_subscriptions(peer.node_id).into_iter();
    if subs == Subs::Detail {
        let details = list.map(|(account, subject, queue)| {
            let mut detail = json!({"account": broker.account_name(account.as_str()), "subject": subject});
            if let Some(queue) = queue {
                detail["qgroup"] = queue.into();
            }
            detail
        });
        out["subscriptions_list_detail"] = details.collect();
    } else {
        out["subscriptions_list"] = list.map(|(_, subject, _)| subject).collect();
    }
    out
}
