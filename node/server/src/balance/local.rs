//! One node's part in balancing: it reports its load, and makes the moves of the streams that it leads.

use std::collections::HashMap;

use headwater_core::balance::{Leadership, Mode, Move, NodeLoad};
use headwater_core::catalog::{CatalogCommand, CatalogResponse, NodeName, Replica};
use headwater_core::ids::RaftNodeId;

use crate::node::Context;
use crate::stream::StreamReplica;

/// A follower counts as current if it answered within this time and is at most `LAG_ENTRIES_MAX` behind.
const SILENCE_MS_MAX: u64 = 3_000;
const LAG_ENTRIES_MAX: u64 = 256;

fn mode(context: &Context) -> Mode {
    let is_held = context.holds.is_paused() || context.told_to_stop.is_cancelled() || context.space.is_low();
    if is_held { Mode::Off } else { context.config.spread.mode }
}

pub(super) fn report(context: &Context) -> NodeLoad {
    context.holds.retain_pins(|stream| context.streams.local(stream).is_some());
    let names = context.node_names();
    let mut load = NodeLoad {
        boot_id: context.boot_id.clone(),
        mode: mode(context),
        spare_bytes: context.space.report().map_or(0, |space| space.free_bytes.saturating_sub(space.min_free_bytes)),
        quota_bytes: context.config.max_store_size.map(|cap| cap.saturating_sub(crate::space::stored_bytes(context))),
        ..NodeLoad::default()
    };
    for replica in context.streams.all_local() {
        load.leads.extend(leadership(context, &replica, &names));
        let inner = replica.lock();
        if !inner.phase.is_recovered() || inner.failed.is_some() || inner.hole.is_some() {
            load.unhealthy.insert(replica.spec.stream);
        }
    }
    load
}

fn leadership(context: &Context, replica: &StreamReplica, names: &HashMap<RaftNodeId, String>) -> Option<Leadership> {
    if !replica.leads() {
        return None;
    }
    let state = replica.raft_state()?;
    let is_current = |voter: &RaftNodeId| {
        *voter != replica.spec.raft_id
            && state.heard_ms.iter().any(|(id, ms)| id == voter && *ms < SILENCE_MS_MAX)
            && state.matched.iter().any(|(id, at)| id == voter && at.lag_behind(state.committed) <= LAG_ENTRIES_MAX)
    };
    let current = state.members.voters().into_iter().filter(is_current);
    let followers = current.filter_map(|voter| names.get(&voter).cloned()).map(NodeName::new).collect();
    let bytes = replica.lock().state.bytes();
    Some(Leadership {
        stream: replica.spec.stream,
        term: state.term.get(),
        bytes,
        is_pinned: context.holds.is_pinned(replica.spec.stream, state.term),
        is_busy: is_changing_durability(replica),
        followers,
    })
}

pub(super) fn is_changing_durability(replica: &StreamReplica) -> bool {
    let voters = replica.voters();
    let inner = replica.lock();
    let (state, storage) = (inner.state.durability(), inner.state.settings().storage);
    !crate::planner::is_in_sync(state, state.desired(), &voters, replica.is_replicated(), storage)
}

/// Makes a move, unless what it was planned from has changed.
pub(super) async fn execute(context: &Context, planned: &Move) -> Result<(), String> {
    let replica = context.streams.local(planned.stream).ok_or("the stream has no replica here")?;
    let names = context.node_names();
    let led = leadership(context, &replica, &names);
    let led = led.filter(|led| led.term == planned.term).ok_or("the leader has changed")?;
    if led.is_busy || mode(context) == Mode::Off {
        return Err("balancing is paused".to_owned());
    }
    if let Some(from) = &planned.replica_from {
        return move_replica(context, planned, from).await;
    }
    if led.is_pinned || !led.followers.contains(&planned.to) {
        return Err("the leader is pinned, or the target has fallen behind".to_owned());
    }
    replica.hand_over(context, Some(&planned.to)).await?;
    let elected = replica.raft_state().and_then(|state| names.get(&state.leader?));
    if let Some(other) = elected.filter(|name| name.as_str() != planned.to.as_str()) {
        return Err(format!("{other} won the election instead"));
    }
    tracing::info!(stream = replica.spec.name, to = %planned.to, "balancing: leadership transferred");
    Ok(())
}

/// Records the new set of replicas. The old replica keeps its vote until the new one has caught up.
async fn move_replica(context: &Context, planned: &Move, from: &NodeName) -> Result<(), String> {
    let _exclusive = context.keeping_members.lock().await;
    let entry = context.meta.read(|c| c.stream(planned.stream).cloned()).ok_or("the stream was deleted")?;
    // Only a cancellation returns to a replica that is leaving.
    let new = match &entry.leaving[..] {
        [] => Replica { node: planned.to.clone(), raft_id: crate::regroup::random_id() },
        [old] if old.node == planned.to => old.clone(),
        _ => return Err("another move is in progress".to_owned()),
    };
    let mut replicas = entry.replicas;
    *replicas.iter_mut().find(|replica| replica.node == *from).ok_or("the replicas have changed")? = new;
    let command = CatalogCommand::ResizeStream { id: entry.id, from: entry.group, replicas };
    if let CatalogResponse::Refused(why) = context.meta.write(None, command).await.map_err(|e| e.to_string())? {
        return Err(why.to_string());
    }
    tracing::info!(stream = entry.key.name, %from, to = %planned.to, "balancing: moving a replica");
    Ok(())
}
