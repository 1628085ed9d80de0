//! Changes the number or the placement of a stream's replicas.
//!
//! The leader chooses the next placement, and takes its group there one membership change at a time. An R1 stream first
//! bootstraps a group on its files, and a group's last member leaves it. Both give the replica a new Raft id.
//!
//! The *placement* is the catalog's list of replicas, and those that were dropped from it are *leaving* until the group
//! has removed them. Each step is derived from the catalog and the group's membership, so any leader can continue.
//! Before voters are removed, those that stay verify their blocks (see `shrink`).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use headwater_core::catalog::{self, CatalogCommand, CatalogRefusal, CatalogResponse, Rejoined, StreamEntry};
use headwater_core::format_level::FormatLevel;
use headwater_core::ids::{RaftNodeId, StreamId};
use headwater_raft::{GroupState, RaftGroup};
use headwater_storage::replica_file::ReplicaFile;
use tokio::time::Instant;

use super::{salvage, shrink};
use crate::machine::Machine;
use crate::membership::{self, Change};
use crate::ports::Env;
use crate::{Replica, Replicas};

const APPLY_POLL: Duration = Duration::from_millis(5);
/// No stream starts to move while this many in the cluster have a replica that is catching up, because each copies all
/// of its data. A change of the replica count does not wait.
const MOVES_MAX: usize = 16;

impl Replicas {
    /// Takes a stream that is led here one step towards its placement. Call it periodically, which also retries.
    pub async fn keep_members(&self, replica: &Replica) {
        let (env, spec) = (&self.env, replica.spec());
        let ids =
            |replicas: &[catalog::Replica]| replicas.iter().map(|replica| replica.raft_id).collect::<BTreeSet<_>>();
        let placed = env.read_catalog(|catalog| {
            let entry = catalog.stream(spec.stream).filter(|entry| entry.group == spec.group)?;
            let must_change = entry.wanted_replicas() != entry.replicas.len()
                || entry.replicas.iter().any(|replica| catalog.must_move(entry, replica));
            Some((must_change.then(|| entry.clone()), ids(&entry.replicas), ids(&entry.leaving)))
        });
        let Some((misplaced, wanted, leaving)) = placed else { return };
        let is_changing = match misplaced {
            _ if salvage::is_corrupt_sole_voter(replica) => self.give_up_empty_learners(replica).await,
            Some(entry) => propose_placement(env, replica, &entry).await,
            None => false,
        };
        if is_changing {
            return;
        }
        if !spec.is_replicated {
            salvage::step_if_wanted(replica);
            return self.search_if_suspected(replica);
        }
        let Some(group) = replica.raft() else { return };
        let mut state = group.state();
        let recent_end = replica.0.recent_log_end.lock().replace(state.accepted, Instant::now());
        // Voters that stay when others leave are held to the current commit index, because no other copies will remain.
        if wanted.len() >= state.members.voters().len() {
            state.accepted = recent_end;
        }
        let may_be_sole_voter =
            || state.members.voters().len() == 1 || replica.0.turn_and_flush(Machine::may_be_sole_voter);
        let is_fewer = |voters: &BTreeSet<_>| state.members.configs.first().is_some_and(|now| voters.len() < now.len());
        if is_fewer(&wanted) && shrink::revert_if_corrupt(env, replica, &state).await {
            return;
        }
        // A joint membership may end in fewer voters than the placement has by now.
        if !is_fewer(&wanted) && !state.members.is_joint() {
            replica.0.verification.lock().expire();
        }
        let change = membership::next_change(&state, &wanted, &BTreeSet::new());
        let is_unverified = match &change {
            Some(Change::SetVoters(voters)) if is_fewer(voters) => !self.poll_all_verified(replica, &state).await,
            _ => false,
        };
        match change {
            _ if is_unverified => {}
            // This guard starts its check, and holds the change back until the check has passed.
            Some(Change::SetVoters(voters)) if voters.len() == 1 && !may_be_sole_voter() => {}
            Some(Change::HandOver) => {
                // This node may have the only record of a loss, and be stopped permanently as soon as it is removed.
                // Below level 4, a member may run a release that saves no copy.
                if !Box::pin(replica.0.copy_losses()).await && env.catalog.format_level() >= FormatLevel::LOSS_COPIES {
                    tracing::warn!(
                        stream = spec.name,
                        "the leader must leave, but no other replica has saved its loss report"
                    );
                    return;
                }
                let staying = wanted.iter().map(|member| env.node_of(*member)).collect();
                if let Err(error) = env.transfer_leadership(replica.clone(), staying).await {
                    tracing::warn!(stream = spec.name, %error, "the leader must leave, but no remaining voter took over");
                }
            }
            Some(change) => {
                replica.0.verification.lock().expire();
                membership::carry_out(&group, change, &spec.name).await;
            }
            None => {}
        }
        let state = group.state();
        report_promotions(env, spec.stream, &state).await;
        let left = membership::have_left(&state, &leaving);
        if !left.is_empty() && !membership::has_replaced_voter(&state, &wanted, &leaving) {
            let command = CatalogCommand::MembersLeft { id: spec.stream, raft_ids: left.into_iter().collect() };
            let _retried = env.catalog.propose(command).await;
        }
        // This member is the last one, so the stream becomes an R1 stream, without a group.
        if wanted.len() == 1 && leaving.is_empty() && state.members.nodes == wanted && !state.members.is_joint() {
            env.routing.close_for_reopening(replica.clone()).await;
            env.spawn(spec.stream, leave_group(replica.clone(), group));
        }
    }
}

/// Proposes the stream's next placement to the catalog. False if the placement stays as it is for now.
async fn propose_placement(env: &Env, replica: &Replica, entry: &StreamEntry) -> bool {
    let stream = &entry.key.name;
    let next = env.catalog.next_replicas_for(entry, replica.footprint());
    let next = next.inspect_err(|error| tracing::debug!(stream, %error, "no new placement"));
    let Ok(Some(replicas)) = next else { return false };
    if !entry.is_replicated() && !salvage::prepare_copy(replica, entry) {
        tracing::debug!(stream, "a corrupt R1 stream is not copied yet");
        return false;
    }
    if entry.replicas.len() == entry.wanted_replicas() && moving_streams(env) >= MOVES_MAX {
        return false;
    }
    if !entry.is_replicated() && !salvage::can_reopen(replica).await {
        return false;
    }
    if replicas.len() < entry.replicas.len()
        && shrink::corruption(replica, entry, &replicas).await.iter().any(|is_corrupt| *is_corrupt != Some(false))
    {
        tracing::debug!(stream, "the stream keeps its replicas until those that would stay are healthy");
        return false;
    }
    let on = replicas.iter().map(|replica| replica.node.as_str()).collect::<Vec<_>>().join(", ");
    match env.catalog.propose(CatalogCommand::ResizeStream { id: entry.id, from: entry.group, replicas }).await {
        Ok(CatalogResponse::Refused(why)) => {
            // The catalog may not know yet that this leader votes. It learns that only from the caller's remaining
            // steps, which `false` lets run.
            tracing::info!(stream, %why, "the catalog rejected the new placement");
            return false;
        }
        Ok(_) => tracing::info!(stream, wanted = entry.wanted_replicas(), on, "changing the stream's replicas"),
        Err(error) => tracing::debug!(stream, %error, "the new placement is not recorded yet"),
    }
    true
}

/// How many streams have a replica that is catching up.
fn moving_streams(env: &Env) -> usize {
    let catches_up = |member: &Rejoined| !member.votes && env.is_up(member.node());
    env.read_catalog(|catalog| catalog.streams().filter(|entry| entry.rejoined.values().any(catches_up)).count())
}

/// Tells the catalog which new members vote. They count when another replica wants to rejoin.
async fn report_promotions(env: &Env, id: StreamId, state: &GroupState) {
    if state.members.is_joint() {
        return;
    }
    let voters = state.members.voters();
    let promoted: Vec<RaftNodeId> = env.read_catalog(|catalog| {
        let rejoined = catalog.stream(id).into_iter().flat_map(|entry| &entry.rejoined);
        rejoined.filter(|(id, member)| !member.votes && voters.contains(id)).map(|(id, _)| *id).collect()
    });
    for raft_id in promoted {
        let _retried = env.catalog.propose(CatalogCommand::MemberVotes { id, raft_id }).await;
    }
}

/// Makes a group's last member persist everything, record that it leaves the group, and stop. Its supervisor then finds
/// the flag in the member file, also after a crash, and calls [`ask_to_leave`] instead of reopening it. So the member
/// takes no entry that the R1 stream's checkpoint would lack.
async fn leave_group(replica: Replica, group: RaftGroup) {
    while replica.0.read(Machine::applied) < group.state().accepted && !replica.is_stopped() {
        tokio::time::sleep(APPLY_POLL).await;
    }
    replica.persist_all().await;
    if !replica.is_stopped() {
        let driver = Arc::clone(&replica.0);
        // If the write fails, the replica reopens as a member and tries again.
        replica.0.env.blocking(move |_| driver.update_member_file(|file| file.leaves_group = true)).await;
        replica.0.turn(|machine, fx| machine.stop_to_reopen("the stream has one replica, which needs no group", fx));
    }
}

/// Asks the catalog to turn a group of one into an R1 stream.
pub(super) async fn ask_to_leave(env: &Arc<Env>, entry: &StreamEntry, file: ReplicaFile) {
    let (id, stream) = (entry.id, &entry.key.name);
    match env.catalog.propose(CatalogCommand::LeaveGroup { id, from: entry.group, to: env.random_id() }).await {
        Ok(CatalogResponse::Refused(CatalogRefusal::StillReplicated)) => {
            tracing::info!(stream, "the replica stays in its group, which has grown again");
            let file = ReplicaFile { leaves_group: false, ..file };
            if let Err(error) = env.blocking(move |env| file.save(&*env.disk, &env.node.store_dir, id)).await {
                tracing::warn!(stream, %error, "the replica's file is not saved");
            }
        }
        // Any other response means that this node's copy of the catalog is about to change.
        Ok(_) => {}
        Err(error) => tracing::debug!(stream, %error, "the replica has not left its group yet"),
    }
}

/// Stops a replica whose files now belong to another member, or to none, or must be reopened. An R1 stream first
/// persists what it has applied, because it has no log that holds it.
pub(super) fn retire(replica: &Replica, why: String) {
    if replica.0.turn(|machine, fx| machine.retire(&why, fx)) {
        let retiring = replica.clone();
        replica.0.spawn(async move {
            retiring.0.env.routing.close_for_reopening(retiring.clone()).await;
            retiring.persist_all().await;
            retiring.0.turn(|machine, fx| machine.stop_to_reopen(&why, fx));
        });
    }
}
