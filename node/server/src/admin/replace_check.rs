//! `GET /v1/nodes/{name}/replace-check`: does every group have a healthy voting quorum without this node's store?

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, Request, State};
use futures::future::join_all;
use headwater_core::catalog::{NodeName, StreamEntry};
use headwater_core::ids::RaftNodeId;
use headwater_plan::redundancy::{self, PlacedGroup, ReplaceCheck};
use headwater_plan::wire::RecoveryReport;

use super::error::Refusal;
use super::{Admin, address, peer, recovery};
use crate::meta;
use crate::node::Context;

/// A node that takes longer to report counts as unhealthy.
const REPORT_TIMEOUT: Duration = Duration::from_millis(1500);
/// Time between the two rounds of reports, for entries in flight to arrive.
const IN_FLIGHT: Duration = Duration::from_millis(250);
const LEADER_TIMEOUT: Duration = Duration::from_secs(4);

pub(super) async fn get(
    State(admin): State<Arc<Admin>>,
    Path(name): Path<String>,
    request: Request,
) -> Result<Json<ReplaceCheck>, Refusal> {
    let forwarded = request.extensions().get::<peer::FromPeer>().is_some();
    let answer = if forwarded { as_leader(&admin.context, &name).await } else { check(&admin.context, &name).await };
    answer.map(Json)
}

/// Gets the answer of the catalog's leader. Another node's catalog may lack the newest streams.
pub(crate) async fn check(context: &Arc<Context>, name: &str) -> Result<ReplaceCheck, Refusal> {
    let Some(leader) = context.meta.leader().filter(|leader| *leader != context.node_id) else {
        return as_leader(context, name).await;
    };
    if context.meta.read(|c| c.node(&NodeName::new(name)).is_none()) {
        return Err(unknown(name));
    }
    let path = address::path(&["v1", "nodes", name, "replace-check"]);
    let answer = peer::get(context, leader, &path, LEADER_TIMEOUT).await;
    answer.map_err(|error| Refusal::no_leader(format!("the catalog's leader gave no answer: {error}")))
}

async fn as_leader(context: &Arc<Context>, name: &str) -> Result<ReplaceCheck, Refusal> {
    let peers = context.transport.peers().into_iter().map(|hello| hello.node_id).collect::<Vec<_>>();
    let earlier = collect(context, peers).await;
    tokio::time::sleep(IN_FLIGHT).await;
    let answered = earlier
        .iter()
        .map(|report| RaftNodeId::new(report.node_id))
        .filter(|id| *id != context.node_id)
        .collect::<Vec<_>>();
    let reports = collect(context, answered).await;

    // The catalog is read last, so that a stream created meanwhile is not overlooked.
    let state = context.meta.state().filter(|state| state.leads_a_majority() && state.commit_known);
    let state = state.ok_or_else(|| Refusal::no_leader("the catalog has no leader with a quorum"))?;
    let incarnation = context.meta.read(|c| c.node(&NodeName::new(name)).map(|node| node.incarnation));
    let incarnation = incarnation.ok_or_else(|| unknown(name))?;
    let names = context.node_names();
    let nodes = state.members.voters().into_iter().map(|id| names.get(&id).cloned().unwrap_or_default()).collect();
    let mut groups = vec![PlacedGroup { group: meta::GROUP.get(), stream: String::new(), nodes, held: true }];
    let placed = |stream: &StreamEntry| PlacedGroup {
        group: stream.group.get(),
        stream: stream.key.name.clone(),
        nodes: stream.replicas.iter().map(|replica| replica.node.as_str().to_owned()).collect(),
        held: is_held(stream, name, incarnation),
    };
    context.meta.read(|c| groups.extend(c.streams().map(placed)));
    let up = reports.iter().any(|report| report.node_id == incarnation.get()) || context.transport.is_up(incarnation);
    Ok(redundancy::check(name, up, &groups, &earlier, &reports))
}

async fn collect(context: &Arc<Context>, peers: Vec<RaftNodeId>) -> Vec<RecoveryReport> {
    let asked = peers.into_iter().map(|id| peer::get::<RecoveryReport>(context, id, "/v1/recovery", REPORT_TIMEOUT));
    let mut reports: Vec<RecoveryReport> = join_all(asked).await.into_iter().flatten().collect();
    reports.push(recovery::report(context));
    reports
}

/// An R1 memory stream has nothing in the store, nor has an R1 stream that was lost with an earlier one.
fn is_held(stream: &StreamEntry, name: &str, incarnation: RaftNodeId) -> bool {
    stream.replica_on(name).is_some_and(|replica| {
        stream.members().count() > 1
            || (stream.incarnation_of(replica) == incarnation && stream.config["storage"] != "memory")
    })
}

fn unknown(name: &str) -> Refusal {
    Refusal::not_found(format!("there is no node {name}"))
}
