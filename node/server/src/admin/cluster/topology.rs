//! Failure domains, tags and the balancer's pause. These calls are idempotent and part of no plan, so they take no
//! fence.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};
use headwater_admin::topology::{BalancePause, NodeSpread, NodeTopology, TopologyReport, concentrations};
use headwater_core::catalog::{CatalogCommand, CatalogResponse, NodeName, NodeState, StreamEntry, Topology};
use headwater_core::format_level::FormatLevel;
use headwater_core::ids::{NodeId, StreamId};

use crate::admin::http::call::Call;
use crate::admin::http::error::Refusal;
use crate::cluster::balance::holds::Holds;
use crate::meta::Meta;
use crate::meta::formats::Formats;
use crate::meta::nodes::Nodes;
use crate::runtime::{TimeSlice, blocking};
use crate::shard::LocalStreams;
use crate::shard::routes::LeaderLocation;

const PAUSE_MS_MAX: u64 = 24 * 3_600_000;

/// `GET /v1/topology`.
pub(crate) async fn get(
    State(meta): State<Arc<Meta>>,
    State(nodes): State<Arc<Nodes>>,
    State(streams): State<Arc<LocalStreams>>,
) -> Json<TopologyReport> {
    let leaders = leader_counts(&meta, &nodes, &streams).await;
    let catalog_voters = meta.state().map(|state| state.members.voters()).unwrap_or_default();
    let voters_of = |stream: &StreamEntry| -> Vec<NodeName> {
        stream.members().filter(|replica| stream.votes(replica.raft_id)).map(|replica| replica.node.clone()).collect()
    };
    let mut voters = meta
        .scan_streams(|_, stream| {
            Some((headwater_admin::qualified_name(&stream.key.account, &stream.key.name), voters_of(stream)))
        })
        .await;
    let spreads = meta.read(|c| {
        let mut nodes = Vec::new();
        for node in c.nodes().filter(|node| node.state != NodeState::Removed) {
            if catalog_voters.contains(&node.id().member_id()) {
                voters.push((String::new(), vec![node.name.clone()]));
            }
            nodes.push(NodeSpread {
                name: node.name.to_string(),
                effective: to_wire(c.topology(&node.name)),
                assigned: to_wire(c.assigned_topology(&node.name)),
                replicas: c.replicas_on(&node.name) as u64,
                leaders: leaders.get(&node.id()).copied().unwrap_or(0),
            });
        }
        nodes
    });
    let report = blocking(move || {
        let mut groups: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        for (group, names) in &voters {
            groups.entry(group).or_default().extend(names.iter().map(NodeName::as_str));
        }
        let domains = spreads.iter().map(|node| (node.name.clone(), node.effective.clone())).collect();
        TopologyReport { nodes: spreads, concentrations: concentrations(&domains, &groups) }
    });
    Json(report.await)
}

async fn leader_counts(meta: &Meta, nodes: &Nodes, streams: &LocalStreams) -> HashMap<NodeId, u64> {
    let ids: Vec<StreamId> = meta.read(|c| c.streams().filter(|s| s.is_replicated()).map(|s| s.id).collect());
    let mut counts = HashMap::new();
    let mut slice = TimeSlice::start();
    for stream in ids {
        slice.yield_if_spent().await;
        let leader = match streams.routes().leader(stream) {
            LeaderLocation::Here(_) => nodes.own_id(),
            LeaderLocation::Node(node) => node,
            LeaderLocation::Unavailable => continue,
        };
        *counts.entry(leader).or_insert(0) += 1;
    }
    counts
}

fn to_wire(topology: Topology) -> NodeTopology {
    NodeTopology { host: topology.host, zone: topology.zone, tags: topology.tags.into_iter().collect() }
}

/// `PUT /v1/nodes/{name}/topology`.
pub(crate) async fn put(
    State(meta): State<Arc<Meta>>,
    State(formats): State<Arc<Formats>>,
    Path(name): Path<String>,
    call: Call,
) -> Result<Json<NodeTopology>, Refusal> {
    let NodeTopology { host, zone, tags } = call.parse()?;
    let topology = Topology { host, zone, tags: tags.into_iter().collect() };
    if let Some((field, why)) = topology.problems().pop() {
        return Err(Refusal::bad("bad_body", format!("{field} {why}")));
    }
    formats
        .require(FormatLevel::STREAM_FEATURES, "assigning a topology")
        .await
        .map_err(|why| Refusal::conflict("format_level", why.to_string()))?;
    let command = CatalogCommand::AssignTopology { name: NodeName::new(name), topology: topology.clone() };
    match meta.write(None, command).await? {
        CatalogResponse::Refused(why) => Err(why.into()),
        _ => Ok(Json(to_wire(topology))),
    }
}

/// `POST /v1/balance/pause`.
pub(crate) async fn pause(State(holds): State<Arc<Holds>>, call: Call) -> Result<Json<BalancePause>, Refusal> {
    let body: BalancePause = call.parse()?;
    if body.ttl_ms > PAUSE_MS_MAX {
        return Err(Refusal::bad("bad_ttl", format!("ttl_ms must be at most {PAUSE_MS_MAX}")));
    }
    holds.pause(Duration::from_millis(body.ttl_ms));
    Ok(Json(body))
}
