//! Failure domains, tags and the balancer's pause. These calls are idempotent and part of no plan, so they take no fence.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};
use headwater_core::catalog::{CatalogCommand, CatalogResponse, NodeName, NodeState, Topology};
use headwater_core::format_level::FormatLevel;
use headwater_core::ids::StreamId;
use headwater_plan::topology::{BalancePause, NodeSpread, NodeTopology, TopologyReport, concentrations};

use super::Admin;
use super::call::Call;
use super::error::Refusal;
use crate::node::{Context, Owner};
use headwater_transport::NodeId;

const PAUSE_MS_MAX: u64 = 24 * 3_600_000;

/// `GET /v1/topology`.
pub(super) async fn get(State(admin): State<Arc<Admin>>) -> Json<TopologyReport> {
    let context = &admin.context;
    let leaders = leader_counts(context);
    let catalog_voters = context.meta.state().map(|state| state.members.voters()).unwrap_or_default();
    Json(context.meta.read(|c| {
        let mut groups: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        for stream in c.streams() {
            let voters = stream.members().filter(|replica| stream.votes(replica.raft_id));
            groups.insert(stream.key.name.as_str(), voters.map(|replica| replica.node.as_str()).collect());
        }
        let mut nodes = Vec::new();
        for node in c.nodes().filter(|node| node.state != NodeState::Removed) {
            if catalog_voters.contains(&node.incarnation) {
                groups.entry("").or_default().insert(node.name.as_str());
            }
            nodes.push(NodeSpread {
                name: node.name.to_string(),
                effective: to_wire(c.topology(&node.name)),
                assigned: to_wire(c.assigned_topology(&node.name)),
                replicas: c.replicas_on(&node.name) as u64,
                leaders: leaders.get(&node.incarnation).copied().unwrap_or(0),
            });
        }
        let domains = nodes.iter().map(|node| (node.name.clone(), node.effective.clone())).collect();
        TopologyReport { nodes, concentrations: concentrations(&domains, &groups) }
    }))
}

fn leader_counts(context: &Context) -> HashMap<NodeId, u64> {
    let streams: Vec<StreamId> =
        context.meta.read(|c| c.streams().filter(|s| s.is_replicated()).map(|s| s.id).collect());
    let mut counts = HashMap::new();
    for stream in streams {
        let leader = match context.streams.owner(stream) {
            Owner::Here(_) => context.node_id,
            Owner::Node(node) => node,
            Owner::Nobody => continue,
        };
        *counts.entry(leader).or_insert(0) += 1;
    }
    counts
}

fn to_wire(topology: Topology) -> NodeTopology {
    NodeTopology { host: topology.host, zone: topology.zone, tags: topology.tags.into_iter().collect() }
}

/// `PUT /v1/nodes/{name}/topology`.
pub(super) async fn put(
    State(admin): State<Arc<Admin>>,
    Path(name): Path<String>,
    call: Call,
) -> Result<Json<NodeTopology>, Refusal> {
    let NodeTopology { host, zone, tags } = call.parse()?;
    let topology = Topology { host, zone, tags: tags.into_iter().collect() };
    if let Some((field, why)) = topology.problems().pop() {
        return Err(Refusal::bad("bad_body", format!("{field} {why}")));
    }
    crate::format_level::require(&admin.context, FormatLevel::STREAM_FEATURES, "assigning a topology")
        .await
        .map_err(|why| Refusal::conflict("format_level", why))?;
    let command = CatalogCommand::AssignTopology { name: NodeName::new(name), topology: topology.clone() };
    match admin.context.meta.write(None, command).await? {
        CatalogResponse::Refused(why) => Err(why.into()),
        _ => Ok(Json(to_wire(topology))),
    }
}

/// `POST /v1/balance/pause`.
pub(super) async fn pause(State(admin): State<Arc<Admin>>, call: Call) -> Result<Json<BalancePause>, Refusal> {
    let body: BalancePause = call.parse()?;
    if body.ttl_ms > PAUSE_MS_MAX {
        return Err(Refusal::bad("bad_ttl", format!("ttl_ms must be at most {PAUSE_MS_MAX}")));
    }
    admin.context.holds.pause(Duration::from_millis(body.ttl_ms));
    Ok(Json(body))
}
