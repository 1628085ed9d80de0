//! A stream that gets another number of replicas, or others, as its nodes see it.
//!
//! Its leader compares the configuration, and which nodes are to leave, with where the stream lives, chooses the next
//! replicas ([`headwater_core::catalog::moves`]), and takes its group there one membership change at a time. Two conversions come with it: an only replica founds a group on
//! its files, and the last one of a group goes on without it. Each gives the replica a new Raft id, which is written on its
//! disk last, so that a crash in between repeats what is not done.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use headwater_core::catalog::{
    CatalogCommand, CatalogRefusal, CatalogResponse, PlacedHere, Regrouped, Rejoined, Replica, StreamEntry,
};
use headwater_core::ids::{GroupId, RaftNodeId, StreamId};
use headwater_core::loss::Losses;
use headwater_storage::checkpoint::Checkpoint;
use headwater_storage::disk::Disk;
use headwater_storage::loss_file;
use headwater_storage::replica_file::ReplicaFile;
use headwater_transport::NodeId;

use super::folders;
use super::open::{OpenError, clear_log, dir_of};
use super::replica::{Inner, ReplicaSpec, StreamReplica};
use crate::jetstream::streams::next_replicas;
use crate::meta::membership::{self, Change};
use crate::node::Context;
use crate::regroup::random_id;
use headwater_raft::{GroupState, Members, RaftGroup};

/// How often it is looked whether the last entries of a group are applied.
const LOOK_EVERY: Duration = Duration::from_millis(5);
/// At most so many streams begin to leave a node at a time: each copies all it has.
const MOVES_MAX: usize = 16;

/// What this node opens of a stream, and the member that its disk names.
pub(super) async fn placed_here(context: &Arc<Context>, entry: &StreamEntry) -> (PlacedHere, Option<ReplicaFile>) {
    let (disk, store, id) = (Arc::clone(&context.disk), context.config.store_dir.clone(), entry.id);
    let found = tokio::task::spawn_blocking(move || ReplicaFile::load(&*disk, &store, id)).await;
    let is_current = context.meta.replica.is_current();
    let name = &context.config.name;
    let at = |found| entry.at(name, context.node_id, found, is_current);
    match found {
        Ok(Ok(found)) => (at(found.map(|file| file.raft_id)), found),
        // Opening it says what is wrong with it.
        _ => (at(entry.replica_on(name).map(|replica| replica.raft_id)), None),
    }
}

/// Removes what is here of a stream that was removed, or has no replica on this node any more, and says so. Whatever is
/// asked for again is removed again.
pub(super) async fn remove(context: &Arc<Context>, id: StreamId, groups: BTreeSet<GroupId>) -> Result<(), String> {
    let here = Arc::clone(context);
    let removed = tokio::task::spawn_blocking(move || {
        let (disk, store) = (&*here.disk, &here.config.store_dir);
        // A log that lacks what a checkpoint has would keep the node from starting; the name goes last, as it says that
        // there is something left.
        folders::remove(disk, &dir_of(&here, id)).map_err(|e| e.to_string())?;
        for group in groups.into_iter().filter(|group| here.wal.group(*group).is_some()) {
            clear_log(&here, group)?;
        }
        loss_file::save(&Losses::default(), disk, store, id).map_err(|e| e.to_string())?;
        ReplicaFile::remove(disk, store, id).map_err(|e| e.to_string())
    });
    removed.await.map_err(|e| e.to_string()).flatten()?;
    let (context, node) = (Arc::clone(context), headwater_core::catalog::NodeName::new(context.config.name.clone()));
    tokio::spawn(async move {
        // Confirmed again at the next start or change if it did not take.
        let _again = context.meta.write(None, CatalogCommand::ConfirmRemoval { id, node }).await;
    });
    Ok(())
}

/// Makes the files of the last one of a group those of an only replica: the checkpoint, which has everything, says so.
/// Blocking.
pub(super) fn without_group(
    disk: &dyn Disk,
    store: &Path,
    dir: &Path,
    spec: &ReplicaSpec,
    regrouped: &Regrouped,
) -> Result<ReplicaFile, OpenError> {
    let found = ReplicaFile::load(disk, store, spec.stream)?;
    if found.is_none_or(|file| file.raft_id != regrouped.source) {
        return Err(OpenError::NotTheSource(spec.name.clone()));
    }
    let failed = |e: io::Error| OpenError::Regroup(spec.name.clone(), e);
    if let Some(mut checkpoint) = Checkpoint::load(disk, dir)?
        && checkpoint.state.group != spec.group
    {
        checkpoint.state.group = spec.group;
        checkpoint.state.membership = serde_json::to_vec(&Members::default()).expect("plain data").into();
        checkpoint.publish(disk, dir).map_err(failed)?;
    }
    let file = ReplicaFile::new(regrouped.founder);
    file.save(disk, store, spec.stream)?;
    Ok(file)
}

/// Asks the catalogue to let the last one of a group out of it; the files here have everything.
pub(super) async fn ask_to_leave(context: &Arc<Context>, entry: &StreamEntry, file: ReplicaFile) {
    let command = CatalogCommand::LeaveGroup { id: entry.id, from: entry.group, to: random_id() };
    match context.meta.write(None, command).await {
        // Any other refusal says that the catalogue is further than this node's copy.
        Ok(CatalogResponse::Refused(CatalogRefusal::StillReplicated)) => {
            tracing::info!(stream = entry.key.name, "it stays in its group: there are others again");
            let (here, id) = (Arc::clone(context), entry.id);
            let stays = ReplicaFile { leaves_group: false, ..file };
            let saved = tokio::task::spawn_blocking(move || stays.save(&*here.disk, &here.config.store_dir, id)).await;
            if let Err(error) = saved.map_err(|e| e.to_string()).and_then(|saved| saved.map_err(|e| e.to_string())) {
                tracing::warn!(stream = entry.key.name, error, "asked again");
            }
        }
        // This node's copy of the catalogue has it in a moment.
        Ok(_) => {}
        Err(error) => tracing::debug!(stream = entry.key.name, %error, "asked again"),
    }
}

/// Takes a stream that is led here one step closer to the replicas that it is to have. Called once a second.
pub(crate) async fn keep_members(context: &Arc<Context>, replica: &Arc<StreamReplica>) {
    let (id, name) = (replica.spec.stream, &replica.spec.name);
    let ids = |replicas: &[Replica]| replicas.iter().map(|r| r.raft_id).collect::<BTreeSet<RaftNodeId>>();
    let placed = context.meta.read(|c| {
        let entry = c.stream(id).filter(|entry| entry.group == replica.spec.group)?;
        let stays = |replica: &Replica| !c.must_move(entry, replica);
        let is_settled = entry.wanted_replicas() == entry.replicas.len() && entry.replicas.iter().all(stays);
        Some(((!is_settled).then(|| entry.clone()), ids(&entry.replicas), ids(&entry.leaving)))
    });
    let Some((unsettled, wanted, leaving)) = placed else { return };
    if let Some(entry) = unsettled
        && begin(context, replica, &entry).await
    {
        return;
    }
    let Some(raft) = replica.raft() else { return };
    let state = raft.state();
    match membership::next_change(&state, &wanted, &BTreeSet::new()) {
        Some(Change::SetVoters(last)) if last.len() == 1 && !replica.may_be_alone(&state) => {}
        Some(Change::HandOver) => {
            let stays = |node| wanted.iter().any(|id| context.node_of(*id) == node);
            if let Err(why) = crate::handover::hand_over_where(context, &raft, stays).await {
                tracing::warn!(stream = name, why, "the leader is to go, and nobody who stays takes over");
            }
        }
        Some(change) => carry_out(&raft, change, name).await,
        None => {}
    }
    let state = raft.state();
    say_who_votes(context, id, &state).await;
    let left = membership::have_left(&state, &leaving);
    if !left.is_empty() {
        let raft_ids = left;
        // Said again in a second if it did not take.
        let _again = context.meta.write(None, CatalogCommand::MembersLeft { id, raft_ids }).await;
    }
    if wanted.len() == 1 && leaving.is_empty() && state.members.nodes == wanted && !state.members.is_joint() {
        tokio::spawn(Arc::clone(replica).leave_group());
    }
}

/// Chooses the next replicas of a stream that is to have more or fewer, or is on a node that is to leave; false if nothing
/// changes now. While there is no place for them, nothing does.
async fn begin(context: &Arc<Context>, replica: &Arc<StreamReplica>, entry: &StreamEntry) -> bool {
    let (id, from, name) = (entry.id, entry.group, &entry.key.name);
    // Others would not know of what it has lost.
    let damage = |inner: &Inner| inner.hole.clone().or_else(|| inner.losses.damage(inner.state.first_seq()));
    if let Some(why) = damage(&replica.lock()).filter(|_| !replica.is_replicated()) {
        tracing::debug!(stream = name, why, "the only copy is damaged, and gets no others");
        return false;
    }
    let replicas = match next_replicas(context, entry) {
        Ok(Some(replicas)) => replicas,
        Ok(None) => return false,
        Err(error) => {
            tracing::debug!(stream = name, %error, "its replicas stay where they are");
            return false;
        }
    };
    if entry.replicas.len() == entry.wanted_replicas() && are_moving(context) >= MOVES_MAX {
        return false;
    }
    let on = replicas.iter().map(|replica| replica.node.as_str()).collect::<Vec<_>>().join(", ");
    match context.meta.write(None, CatalogCommand::ResizeStream { id, from, replicas }).await {
        Ok(CatalogResponse::Refused(why)) => tracing::info!(stream = name, %why, "other replicas are chosen"),
        Ok(_) => tracing::info!(stream = name, wanted = entry.wanted_replicas(), on, "its replicas change"),
        Err(error) => tracing::debug!(stream = name, %error, "tried again"),
    }
    true
}

/// Streams of the cluster that have a replica which is catching up.
fn are_moving(context: &Context) -> usize {
    context.meta.read(|c| {
        let is_up = |node: NodeId| node == context.node_id || context.transport.is_up(node);
        let catches_up = |rejoined: &Rejoined| !rejoined.votes && is_up(rejoined.incarnation);
        c.streams().filter(|entry| entry.rejoined.values().any(catches_up)).count()
    })
}

/// Makes one membership change of a group that is led here.
pub(crate) async fn carry_out(raft: &RaftGroup, change: Change, of: &str) {
    tracing::info!(group = of, ?change, "membership");
    let result = match change {
        Change::AddLearner(id) => raft.add_learner(id).await,
        Change::SetVoters(voters) => raft.set_voters(voters).await,
        Change::RemoveLearners(ids) => raft.remove_learners(ids).await,
        Change::HandOver => Ok(()),
    };
    if let Err(error) = result {
        tracing::warn!(group = of, %error, "membership change not made; tried again");
    }
}

/// Members that came later and vote by now count when another wants to rejoin.
async fn say_who_votes(context: &Context, id: StreamId, state: &GroupState) {
    if state.members.is_joint() {
        return;
    }
    let voters = state.members.voters();
    let new: Vec<RaftNodeId> = context.meta.read(|c| {
        let rejoined = c.stream(id).into_iter().flat_map(|entry| &entry.rejoined);
        rejoined.filter(|(id, r)| !r.votes && voters.contains(&id)).map(|(id, _)| *id).collect()
    });
    for raft_id in new {
        // Said again in a second if it did not take.
        let _again = context.meta.write(None, CatalogCommand::MemberVotes { id, raft_id }).await;
    }
}

impl StreamReplica {
    /// Whether the others may go: everything here can be read, and what was there when this was first asked is in synced
    /// files by now, so that a disk that fails is found while there are others. Asks for the flush.
    fn may_be_alone(self: &Arc<Self>, state: &GroupState) -> bool {
        let mut inner = self.lock();
        if state.members.voters().len() == 1 {
            return true;
        }
        if inner.hole.is_some() {
            return false;
        }
        let applied = inner.state.applied().index;
        let upto = *inner.alone_from.get_or_insert(applied);
        let is_done = inner.flushing.persisted() >= upto;
        if is_done {
            inner.alone_from = None;
        } else {
            inner.flushing.set_barrier(upto);
            self.flush_if_due(&mut inner);
        }
        is_done
    }

    /// The last one of its group takes in nothing more, persists all it has, writes down that it leaves, and is opened
    /// without a group once the catalogue agrees.
    async fn leave_group(self: Arc<Self>) {
        let Some(raft) = self.raft() else { return };
        self.close_intake();
        let is_applied = |state: &GroupState| self.lock().state.applied().index.get() >= state.accepted.get();
        while !is_applied(&raft.state()) && !self.is_stopped() {
            tokio::time::sleep(LOOK_EVERY).await;
        }
        self.persist_all().await;
        if !self.is_stopped() {
            let this = Arc::clone(&self);
            // Without the note it is a member as before.
            let _noted = tokio::task::spawn_blocking(move || this.note_that_it_leaves()).await;
            self.end_to_reopen("the stream has one replica, which needs no group");
        }
    }

    /// The files here are another member's by now, or nobody's. An only replica has no log: it first persists what it has
    /// confirmed from memory.
    pub(super) fn make_way(self: &Arc<Self>, why: String) {
        if self.is_replicated() {
            return self.end_to_reopen(&why);
        }
        if !self.starts_to_make_way() {
            return;
        }
        let this = Arc::clone(self);
        tokio::spawn(async move {
            this.close_intake();
            this.persist_all().await;
            this.end_to_reopen(&why);
        });
    }
}
