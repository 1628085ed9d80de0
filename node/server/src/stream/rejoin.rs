//! A replica that is kept out of its group, as it may have lost what it confirmed or cannot use its files: it asks the
//! others where they stand, and comes back as somebody new, or with everybody else. The decision is
//! [`headwater_core::rejoin`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut as _, Bytes, BytesMut};
use futures::future::join_all;
use headwater_core::catalog::{CatalogCommand, CatalogResponse, NodeName, StreamEntry};
use headwater_core::ids::{LogPosition, RaftNodeId, StreamId};
use headwater_core::rejoin::{Next, Standing, decide};
use serde::{Deserialize, Serialize};

use headwater_storage::replica_file::ReplicaFile;

use super::replica::StreamReplica;
use crate::node::Context;
use headwater_raft::refound::last_members;
use headwater_transport::{Kind, NodeId};

/// How often the others are asked.
const ASK_EVERY: Duration = Duration::from_secs(1);
const ASK_PATIENCE: Duration = Duration::from_secs(2);

/// How a time out of the group ended.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Ended {
    /// The catalogue has a new id for the replica.
    NewMember,
    /// It takes part with the log as it is.
    Resume { stands: bool, last: LogPosition },
    /// The stream is not kept here any more, or the node stops.
    Gone,
}

/// This node's answer to [`Kind::Standing`]: `None` while the replica is being opened.
pub(crate) fn standing(context: &Context, stream: StreamId) -> Option<Standing> {
    let replica = context.streams.local(stream).filter(|r| !r.is_stopped());
    let leads = replica.as_ref().and_then(|r| r.raft_state()).is_some_and(|state| state.leads_a_majority());
    // Once all go on and it leads, nobody is to go on with less beside it.
    if let Some(kept_out) = context.streams.kept_out(stream).filter(|_| !leads) {
        // Once it goes on with the others it gets more than it had.
        return Some(kept_out.with_log(replica.map(|replica| log_end(&replica))));
    }
    let replica = replica?;
    let is_rejoining = context.meta.read(|c| {
        let entry = c.stream(stream)?;
        Some(entry.rejoined.get(&replica.spec.raft_id).is_some_and(|rejoined| !rejoined.votes))
    })?;
    let raft = replica.raft_state();
    // The catalogue hears a moment later who votes.
    let votes = raft.as_ref().is_some_and(|raft| raft.members.voters().contains(&replica.spec.raft_id));
    if is_rejoining && !votes {
        return Some(Standing::Rejoining);
    }
    raft.map(|state| Standing::Sound {
        last: log_end(&replica),
        repairing: replica.lock().hole.is_some(),
        leads: state.leads_a_majority(),
    })
}

/// The end of a replica's log, or of its files if those reach further.
pub(super) fn log_end(replica: &StreamReplica) -> LogPosition {
    let log = replica.context.wal.group(replica.spec.group).and_then(|g| g.last).unwrap_or_default();
    log.max(replica.lock().state.applied())
}

#[derive(Serialize, Deserialize)]
struct Answer(Option<Standing>);

/// Serves [`Kind::Standing`].
pub(crate) fn serve_standing(context: &Context, body: &Bytes) -> Result<Vec<Bytes>, String> {
    let stream = body.get(..8).and_then(|b| b.try_into().ok()).map(u64::from_le_bytes).ok_or("no stream given")?;
    let answer = serde_json::to_vec(&Answer(standing(context, StreamId::new(stream)))).expect("plain data");
    Ok(vec![Bytes::from(answer)])
}

/// Takes [`Kind::StartOver`].
pub(crate) fn on_start_over(context: &Context, body: &Bytes) {
    let stream = body.get(..8).and_then(|b| b.try_into().ok()).map(u64::from_le_bytes);
    let Some(replica) = stream.and_then(|stream| context.streams.local(StreamId::new(stream))) else { return };
    if !replica.raft_state().is_some_and(|state| state.leads_a_majority()) {
        replica.start_over(body.get(8) == Some(&1));
    }
}

/// Serves [`Kind::RemoveLearner`].
pub(crate) async fn serve_remove_learner(context: &Context, body: &Bytes) -> Result<Vec<Bytes>, String> {
    let number = |at: usize| body.get(at..at + 8).and_then(|b| b.try_into().ok()).map(u64::from_le_bytes);
    let (Some(stream), Some(learner)) = (number(0), number(8)) else {
        return Err("no stream and member given".to_owned());
    };
    let raft = context
        .streams
        .local(StreamId::new(stream))
        .filter(|r| r.leads())
        .and_then(|r| r.raft())
        .ok_or("not led here")?;
    let members = raft.state().members;
    if members.is_joint() || members.voters().contains(&RaftNodeId::new(learner)) {
        return Err("it votes, or is about to".to_owned());
    }
    if members.nodes.contains(&RaftNodeId::new(learner)) {
        raft.remove_learners([RaftNodeId::new(learner)].into()).await.map_err(|error| error.to_string())?;
    }
    Ok(vec![])
}

/// Keeps a replica out until the catalogue gives it a new id, or all replicas go on together.
pub(super) async fn keep_out(context: &Arc<Context>, entry: &StreamEntry, own: RaftNodeId, why: Standing) -> Ended {
    let id = entry.id;
    let by_its_log = votes_by_its_log(context, id, own).await;
    let mut told = None;
    while context.streams.is_wanted(id) && !context.stopping.is_cancelled() {
        let votes = by_its_log || context.meta.read(|c| c.stream(id).is_none_or(|entry| entry.votes(own)));
        // Without a vote it has confirmed nothing, and nobody can elect it.
        let why = if votes || why == Standing::Damaged { why } else { Standing::Rejoining };
        context.streams.keep_out(id, Some(if votes { why } else { Standing::Rejoining }));
        // This node's copy of the catalogue has it, whoever asked for it.
        if is_replaced(context, id, own) {
            // Unless the group goes on from what it holds.
            if !context.meta.read(|c| c.stream(id).and_then(|entry| entry.regrouped).is_some_and(|r| r.source == own)) {
                forget_member(context, id).await;
            }
            return Ended::NewMember;
        }
        let others = ask(context, entry, own).await;
        let next = decide(own, why, votes, &others);
        if told.as_ref() != Some(&next) {
            tracing::info!(stream = entry.key.name, ?why, ?others, ?next, "this replica is kept out of its group");
            show(context, entry, why, &next);
            told = Some(next.clone());
        }
        match next {
            Next::Rejoin => ask_for_new_id(context, entry, own).await,
            Next::RejoinWithout(leader) => match leave_group(context, entry, own, leader).await {
                Ok(()) => ask_for_new_id(context, entry, own).await,
                Err(error) => {
                    tracing::info!(stream = entry.key.name, error, "its leader does not go on without it yet")
                }
            },
            Next::Resume { leader, last } => {
                tell_to_start_over(context, entry, &others, leader);
                tracing::warn!(
                    stream = entry.key.name,
                    furthest = %leader,
                    "most replicas may have lost what they confirmed: the log that reaches furthest goes on"
                );
                // Still kept out for those who ask: what this log says is not the group's word until there is a leader.
                return Ended::Resume { stands: leader == own, last };
            }
            Next::Wait { .. } | Next::Stuck => {}
        }
        tokio::select! {
            () = tokio::time::sleep(ASK_EVERY) => {}
            () = context.stopping.cancelled() => {}
        }
    }
    Ended::Gone
}

async fn ask_for_new_id(context: &Context, entry: &StreamEntry, own: RaftNodeId) {
    let to = crate::regroup::random_id();
    let node = NodeName::new(context.config.name.clone());
    let command = CatalogCommand::RejoinReplica { id: entry.id, node, from: own, to };
    match context.meta.write(None, command).await {
        Ok(CatalogResponse::Refused(why)) => tracing::info!(stream = entry.key.name, %why, "no new id yet"),
        Ok(_) => tracing::warn!(stream = entry.key.name, from = %own, %to, "rejoining as a new member"),
        Err(error) => tracing::debug!(stream = entry.key.name, %error, "asked again"),
    }
}

/// Has `leader` take this member, which has no vote, out of the group.
async fn leave_group(
    context: &Context,
    entry: &StreamEntry,
    own: RaftNodeId,
    leader: RaftNodeId,
) -> Result<(), String> {
    let leader = entry.members().find(|replica| replica.raft_id == leader).ok_or("the leader is no member")?;
    let mut body = BytesMut::with_capacity(16);
    body.put_u64_le(entry.id.get());
    body.put_u64_le(own.get());
    let node = entry.incarnation_of(leader).get();
    let answer =
        context.transport.request(RaftNodeId::new(node), Kind::RemoveLearner, &[body.freeze()], ASK_PATIENCE).await;
    answer.map(drop).map_err(|e| e.to_string())
}

/// Whether the replica's own log, or its checkpoint, gives it a vote: the catalogue hears of that later.
async fn votes_by_its_log(context: &Arc<Context>, id: StreamId, own: RaftNodeId) -> bool {
    let Some(replica) = context.streams.local(id) else { return false };
    let (wal, group) = (context.wal.clone(), replica.spec.group);
    let (members, persisted) = {
        let inner = replica.lock();
        (inner.members.clone(), inner.flushing.persisted())
    };
    let newest = tokio::task::spawn_blocking(move || last_members(&wal, group, persisted)).await;
    newest.ok().flatten().unwrap_or(members).voters().contains(&own)
}

/// What a person sees of it.
fn show(context: &Context, entry: &StreamEntry, why: Standing, next: &Next) {
    // A damaged replica's phase says what is damaged.
    let Some(replica) = context.streams.local(entry.id).filter(|_| why != Standing::Damaged) else { return };
    let waits = match next {
        Next::Wait { silent } => {
            let of = |id: &RaftNodeId| entry.members().find(|replica| replica.raft_id == *id);
            let names: Vec<&str> = silent.iter().filter_map(of).map(|replica| replica.node.as_str()).collect();
            format!("waits to hear from {}", names.join(" and "))
        }
        Next::Stuck => "most replicas are unsound, and one that may reach further is damaged".to_owned(),
        Next::Rejoin | Next::RejoinWithout(_) => "rejoins as a new member".to_owned(),
        Next::Resume { .. } => "goes on with all others".to_owned(),
    };
    replica.lock().phase.quarantined(format!("it may have lost what it confirmed; {waits}"));
}

/// What the disk remembers of the earlier member goes, readable or not: what is left belongs to nobody, and is removed
/// when the new one is opened.
async fn forget_member(context: &Arc<Context>, id: StreamId) {
    let context = Arc::clone(context);
    let removed = tokio::task::spawn_blocking(move || {
        ReplicaFile::remove(&*context.disk, &context.config.store_dir, id).map_err(|e| e.to_string())
    })
    .await;
    if let Err(error) = removed.map_err(|e| e.to_string()).flatten() {
        tracing::warn!(stream = %id, error, "the replica's file stays; it is read again");
    }
}

fn is_replaced(context: &Context, id: StreamId, own: RaftNodeId) -> bool {
    context.meta.read(|c| c.stream(id).is_some_and(|entry| entry.members().all(|r| r.raft_id != own)))
}

/// What every other replica says of itself.
pub(super) async fn ask(
    context: &Context,
    entry: &StreamEntry,
    own: RaftNodeId,
) -> BTreeMap<RaftNodeId, Option<Standing>> {
    let body = Bytes::copy_from_slice(&entry.id.get().to_le_bytes());
    let others = entry.members().filter(|replica| replica.raft_id != own);
    join_all(others.map(|replica| async {
        let node = entry.incarnation_of(replica).get();
        let asked = context
            .transport
            .request(RaftNodeId::new(node), Kind::Standing, std::slice::from_ref(&body), ASK_PATIENCE)
            .await;
        let answer = asked.ok().and_then(|answer| serde_json::from_slice::<Answer>(&answer).ok());
        (replica.raft_id, answer.and_then(|Answer(standing)| standing))
    }))
    .await
    .into_iter()
    .collect()
}

fn tell_to_start_over(
    context: &Context,
    entry: &StreamEntry,
    others: &BTreeMap<RaftNodeId, Option<Standing>>,
    leader: RaftNodeId,
) {
    for replica in entry.members() {
        // Of those that may have lost something, some have gone on before.
        if matches!(others.get(&replica.raft_id), Some(Some(Standing::Sound { .. } | Standing::MayHaveLost { .. }))) {
            let node: NodeId = entry.incarnation_of(replica);
            let mut out = BytesMut::with_capacity(9);
            out.put_u64_le(entry.id.get());
            out.put_u8(u8::from(replica.raft_id == leader));
            // One that went away meanwhile starts over anyway.
            let _down = context.transport.send(node, Kind::StartOver, &[out.freeze()]);
        }
    }
}
