//! Runs the balancer: the catalog leader polls every node, plans with [`headwater_core::balance`], and asks the
//! leaders of the streams to make the moves.

mod holds;
mod local;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use headwater_core::balance::{Balancer, Mode, Move, NodeLoad, Reports};
use headwater_core::catalog::NodeName;
use headwater_core::format_level::FormatLevel;
use headwater_core::ids::{StreamId, Term};
use serde::{Deserialize, Serialize};

pub(crate) use self::holds::{AFTER_TRANSFER, Holds};
use crate::node::Context;
use crate::stream::StreamReplica;
use headwater_transport::{Kind, NodeId};

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Longer than a leadership transfer may take.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);
/// Concurrent moves. Each transfer is an election, which syncs the WAL on every replica.
const CONCURRENCY: usize = 32;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    /// Answered with a [`NodeLoad`].
    Report,
    Move(Move),
    /// An administrator made the receiver the leader of this term.
    Pin {
        stream: StreamId,
        term: Term,
        expires: bool,
    },
}

/// Runs until the node is told to stop.
pub(crate) async fn run(context: Arc<Context>) {
    let mut balancer = Balancer::default();
    while context.told_to_stop.run_until_cancelled(tokio::time::sleep(POLL_INTERVAL)).await.is_some() {
        let is_enabled =
            context.config.spread.mode != Mode::Off && context.format_level.allows(FormatLevel::STREAM_FEATURES);
        if !is_enabled || !context.meta.leads() {
            balancer = Balancer::default();
        } else if let Err(error) = round(&context, &mut balancer).await {
            tracing::debug!(error, "balancing skipped: a node did not report");
        }
    }
}

async fn round(context: &Context, balancer: &mut Balancer) -> Result<(), String> {
    let mut nodes: BTreeMap<NodeName, NodeId> =
        context.meta.read(|c| c.nodes().map(|node| (node.name.clone(), node.incarnation)).collect());
    nodes.retain(|_, id| *id == context.node_id || context.transport.is_up(*id));
    if nodes.len() < 2 {
        return Ok(());
    }
    let loads = try_join_all(nodes.values().map(|id| poll(context, *id))).await?;
    let reports: Reports = nodes.keys().cloned().zip(loads).collect();
    let now_ms = || u64::try_from(context.started.elapsed().as_millis()).unwrap_or(u64::MAX);
    let moves = context.meta.read(|c| balancer.plan(c, &reports, now_ms()));
    for batch in moves.chunks(CONCURRENCY) {
        let asked = batch.iter().map(|planned| ask(context, nodes[&planned.leader], Request::Move(planned.clone())));
        let results = join_all(asked).await;
        for (planned, result) in batch.iter().zip(&results) {
            if let Err(error) = result {
                tracing::info!(stream = %planned.stream, to = %planned.to, %error, "a balancing move failed");
            }
            balancer.record(planned, result.is_ok(), now_ms());
        }
        if results.iter().any(Result::is_err) {
            // The rest of the plan may be stale too.
            break;
        }
    }
    Ok(())
}

async fn poll(context: &Context, node: NodeId) -> Result<NodeLoad, String> {
    let answer = ask(context, node, Request::Report).await?;
    serde_json::from_slice(&answer).map_err(|e| e.to_string())
}

async fn ask(context: &Context, node: NodeId, request: Request) -> Result<Bytes, String> {
    if node == context.node_id {
        return answer(context, request).await;
    }
    let body = Bytes::from(serde_json::to_vec(&request).expect("plain data"));
    context.transport.request(node, Kind::Balance, &[body], REQUEST_TIMEOUT).await.map_err(|e| e.to_string())
}

/// Serves [`Kind::Balance`].
pub(crate) async fn serve(context: &Context, body: Bytes) -> Result<Vec<Bytes>, String> {
    let request: Request = serde_json::from_slice(&body).map_err(|e| e.to_string())?;
    Ok(vec![answer(context, request).await?])
}

async fn answer(context: &Context, request: Request) -> Result<Bytes, String> {
    match request {
        Request::Report => return Ok(serde_json::to_vec(&local::report(context)).expect("plain data").into()),
        Request::Move(planned) => local::execute(context, &planned).await?,
        Request::Pin { stream, term, expires } => context.holds.pin(stream, term, expires),
    }
    Ok(Bytes::new())
}

/// Transfers leadership on request, and keeps the balancer from undoing it: for the new leader's whole term if `to`
/// names it, otherwise for [`AFTER_TRANSFER`]. The transfer that a durability change needs pins nothing.
pub(crate) async fn transfer_and_pin(
    context: &Context,
    replica: &StreamReplica,
    to: Option<&NodeName>,
) -> Result<(), String> {
    let pins = context.format_level.allows(FormatLevel::STREAM_FEATURES) && !local::is_changing_durability(replica);
    replica.hand_over(context, to).await?;
    let elected = replica.raft_state().and_then(|state| Some((state.leader?, state.term)));
    if let Some((leader, term)) = elected.filter(|_| pins) {
        let pin = Request::Pin { stream: replica.spec.stream, term, expires: to.is_none() };
        if let Err(error) = ask(context, context.node_of(leader), pin).await {
            tracing::warn!(stream = replica.spec.name, error, "the new leader is not pinned: the balancer may move it");
        }
    }
    Ok(())
}
