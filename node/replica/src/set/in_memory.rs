//! Streams that live in memory (ADR 74).
//!
//! Their files are on a RAM disk, and the WAL gets no payload of theirs, so a restart takes a replica's whole copy. Only
//! its votes and membership entries remain, which show that it was a member. Such a member is never opened again. It is
//! quarantined as one with an empty log, and rejoins under a new Raft id if its peers have a quorum (see `rejoin`).
//!
//! Without a quorum, the replicas cannot resume as those of other streams do, because some have no log to resume with.
//! Once every member has answered, the stream moves to a new group that starts from the longest remaining log, as in a
//! forced recovery. So it starts empty only if every member has reported that it holds nothing (I-16). A member
//! whose store was replaced is not waited for.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use headwater_core::catalog::{CatalogResponse, StreamEntry};
use headwater_core::ids::{LogPosition, RaftNodeId, StreamId, Term};
use headwater_core::loss::Losses;
use headwater_core::refill::is_in_every_quorum;
use headwater_core::rejoin::{Next, Resumption, Standing, decide};
use headwater_raft::in_memory_log;
use headwater_storage::disk::memory::MEMORY_ROOT;
use headwater_storage::loss_file;
use headwater_storage::replica_file::ReplicaFile;

use super::groups_of;
use super::rejoin::logged_members;
use crate::ports::{Env, Node};
use crate::{Replica, Replicas};

/// Longer than an election takes.
const LEARNER_POLL: Duration = Duration::from_secs(10);

/// What the node's in-memory streams run on.
pub(super) fn env_of(env: &Env) -> Env {
    Env {
        node: Node { name: env.node.name.clone(), store_dir: PathBuf::from(MEMORY_ROOT), ..env.node },
        disk: Arc::clone(&env.disk),
        wal: in_memory_log(&env.wal),
        budget: Arc::clone(&env.budget),
        net: env.net.clone(),
        receiver: env.receiver.clone(),
        host: Arc::clone(&env.host),
        clients: Arc::clone(&env.clients),
        peers: Arc::clone(&env.peers),
        catalog: Arc::clone(&env.catalog),
        routing: Arc::clone(&env.routing),
        told_to_stop: env.told_to_stop.clone(),
        stopping: env.stopping.clone(),
    }
}

/// Whether the WAL has a record of the stream's present group or a former one.
pub(super) fn has_log(env: &Env, entry: &StreamEntry) -> bool {
    groups_of(entry).into_iter().any(|group| env.wal.group(group).is_some())
}

/// Whether an earlier process has taken part in the stream's group. It is only valid before this one has.
///
/// A member fsyncs a vote before it acknowledges anything. So one that the WAL does not know may start empty.
pub(super) fn was_member(env: &Env, entry: &StreamEntry) -> bool {
    env.wal.group(entry.group).is_some() || env.wal.doubt(entry.group).is_some()
}

/// Whether the member `own` was to bootstrap the stream's group from files that a restart has taken.
pub(super) fn lacks_source(entry: &StreamEntry, own: RaftNodeId, file: Option<ReplicaFile>) -> bool {
    entry.regrouped.is_some_and(|regrouped| {
        let is_there = file.is_some_and(|file| file.raft_id == regrouped.source || file.raft_id == own);
        regrouped.founder == own && !regrouped.starts_empty() && !is_there
    })
}

/// Purges the entries of a member that has lost their payloads, so that they keep no WAL segment alive while it waits.
/// Its vote stays until it has a successor, so that another restart detects the loss again.
pub(super) fn purge_lost_log(env: &Env, entry: &StreamEntry) {
    for group in groups_of(entry) {
        if let Some(last) = env.wal.group(group).and_then(|log| log.last)
            && let Err(error) = env.wal.purge(group, last)
        {
            tracing::warn!(stream = entry.key.name, %error, "the log of a lost in-memory replica is not purged");
        }
    }
}

/// Deletes the record of losses of a stream that has started empty. Its sequences now name other messages.
pub(super) async fn forget_losses(env: &Arc<Env>, stream: StreamId) {
    let saved = env.blocking(move |env| loss_file::save(&Losses::default(), &*env.disk, &env.node.store_dir, stream));
    if let Err(error) = saved.await {
        tracing::warn!(%stream, %error, "the record of an emptied stream's earlier losses is not deleted");
    }
}

/// As [`Env::ask_standings`]. A member of an in-memory stream whose store was replaced will never answer, and has no
/// copy to wait for.
pub(super) async fn ask_standings(
    env: &Env,
    entry: &StreamEntry,
    own: RaftNodeId,
) -> BTreeMap<RaftNodeId, Option<Standing>> {
    let mut others = env.ask_standings(entry, own).await;
    if env.is_in_memory() {
        for gone in entry.members().filter(|member| !env.read_catalog(|catalog| catalog.hosts(entry, member))) {
            others.entry(gone.raft_id).and_modify(|standing| *standing = standing.or(Some(Standing::Rejoining)));
        }
    }
    others
}

/// Polls the peers for as long as this replica is a learner, and asks for a new group if this one stays without a
/// quorum. No member is quarantined if the voters were lost with their stores, because new learners take their places.
pub(super) async fn watch_as_learner(replica: Replica) {
    let (driver, env, own) = (&replica.0, &replica.0.env, replica.spec().raft_id);
    let mut before = None;
    loop {
        env.pause(LEARNER_POLL).await;
        let is_running = !replica.is_stopped() && !env.stopping.is_cancelled();
        let Some(entry) = env.entry(replica.spec().stream).filter(|entry| is_running && !entry.votes(own)) else {
            return;
        };
        let others = ask_standings(env, &entry, own).await;
        let next = decide(own, Standing::MayHaveLost { last: driver.log_end() }, true, &others);
        // An election in between would have changed the longest log.
        if before.replace(next.clone()).as_ref() == Some(&next)
            && let Next::Resume { leader, last } = next
            && env.catalog.is_current()
        {
            regroup(env, &entry, leader, last).await;
        }
    }
}

/// Asks the catalog for a new group that starts from the log of `source`, which ends at `last`. Of several members that
/// ask, the first succeeds.
pub(super) async fn regroup(env: &Env, entry: &StreamEntry, source: RaftNodeId, last: LogPosition) {
    let (stream, is_empty) = (&entry.key.name, entry.would_start_empty(last));
    // Empty logs tie, and one node would win for every stream. The placement spreads them.
    let first = env.read_catalog(|catalog| entry.replicas.iter().find(|replica| catalog.hosts(entry, replica)));
    let source = first.filter(|_| is_empty).map_or(source, |first| first.raft_id);
    match env.catalog.propose(entry.regroup(source, last, || env.random_id())).await {
        Ok(CatalogResponse::Refused(why)) => tracing::debug!(stream, %why, "the catalog has not assigned a new group"),
        Ok(_) if is_empty => {
            tracing::warn!(stream, "no replica has a copy of this in-memory stream, so it starts empty")
        }
        Ok(_) => tracing::warn!(stream, %source, "there is no quorum to rejoin: continuing from the longest log"),
        Err(error) => tracing::debug!(stream, %error, "the catalog has not assigned a new group yet"),
    }
}

/// Whether the member `own` is about to bootstrap a group from a log that may lack committed entries. Must be called
/// before it is opened.
pub(super) async fn may_inherit_a_loss(
    set: &Replicas,
    entry: &StreamEntry,
    own: RaftNodeId,
    file: Option<ReplicaFile>,
) -> bool {
    let Some(regrouped) = entry.regrouped.filter(|regrouped| regrouped.founder == own) else { return false };
    let takes_over_log = entry.is_replicated() && !regrouped.had_no_log && !regrouped.starts_empty();
    if !takes_over_log || file.is_none_or(|file| file.raft_id == own) {
        return false;
    }
    let was_in_every_quorum = logged_members(set, entry.id)
        .await
        .is_some_and(|members| is_in_every_quorum(regrouped.source, &members.configs));
    !was_in_every_quorum
}

/// Makes a replica that has just bootstrapped its group record a possible loss, once it has applied the log that it
/// took over. That log is followed by one entry of a new term.
pub(super) fn record_inherited_loss(replica: &Replica) {
    let (driver, end) = (&replica.0, replica.0.log_end());
    let inherited = LogPosition { term: Term::new(end.term.get().saturating_sub(1)), ..end };
    let resumption = Resumption::new(inherited, &Default::default(), driver.now());
    driver.turn(|machine, _| machine.resume_after_loss(resumption, true, end.index));
}
