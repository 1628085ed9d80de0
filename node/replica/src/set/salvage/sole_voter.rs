//! The only voter of a group gives up its learners when it is corrupt, and so becomes an R1 stream again.

use std::collections::BTreeSet;

use headwater_core::catalog::{self, CatalogCommand, CatalogResponse, StreamEntry};
use headwater_core::ids::RaftNodeId;
use headwater_raft::force_recovery::last_members;
use headwater_storage::checkpoint::Checkpoint;

use super::progress::Stage;
use crate::{Replica, Replicas};

/// Whether the replica is corrupt, and its group has no other voter.
pub(in crate::set) fn is_corrupt_sole_voter(replica: &Replica) -> bool {
    let is_sole_voter = |voters: BTreeSet<RaftNodeId>| voters == BTreeSet::from([replica.spec().raft_id]);
    replica.corruption().is_some() && replica.raft_state().is_some_and(|state| is_sole_voter(state.members.voters()))
}

impl Replicas {
    /// Makes a [corrupt sole voter](is_corrupt_sole_voter) give up the learners that lack a copy. One that has a copy
    /// is promoted, and takes over. True if the placement is about to change.
    pub(in crate::set) async fn give_up_empty_learners(&self, leader: &Replica) -> bool {
        let (spec, Some(state)) = (leader.spec(), leader.raft_state()) else { return false };
        let Some(entry) = self.env.entry(spec.stream).filter(|entry| entry.group == spec.group) else { return false };
        leader.0.recovery.salvage.lock().stage = Stage::Suspected;
        // A learner whose node is down and will not keep it is never promoted. One that only restarts may be.
        let is_gone = |member: &catalog::Replica| {
            !self.env.is_up(entry.node_of(member))
                && self.env.read_catalog(|catalog| {
                    catalog.must_move(&entry, member) || catalog.node(&member.node).is_none_or(|node| node.is_lost())
                })
        };
        let has_copy = |member: &&catalog::Replica| {
            member.raft_id == spec.raft_id || (state.in_term.contains(&member.raft_id) && !is_gone(member))
        };
        let replicas: Vec<_> = entry.replicas.iter().filter(has_copy).cloned().collect();
        if replicas == entry.replicas {
            return false;
        }
        tracing::warn!(stream = spec.name, corruption = leader.corruption(), "a corrupt R1 stream cannot be copied");
        let command = CatalogCommand::ResizeStream { id: entry.id, from: entry.group, replicas };
        matches!(self.env.catalog.propose(command).await, Ok(CatalogResponse::Done))
    }

    /// Whether the log of the member `own`, which is not running, makes it its group's only voter. No other member can
    /// then have changed that.
    pub(in crate::set) async fn is_sole_voter(&self, entry: &StreamEntry, own: RaftNodeId) -> bool {
        let has_other_voter = entry.members().any(|other| other.raft_id != own && entry.votes(other.raft_id));
        // A log that is in doubt may have lost a promotion.
        if !entry.is_replicated() || has_other_voter || self.env.wal.doubt(entry.group).is_some() {
            return false;
        }
        let (id, group) = (entry.id, entry.group);
        let members = self.env.blocking(move |env| {
            let checkpoint = Checkpoint::load_without_image(&*env.disk, &env.dir_of(id)).ok()??.state;
            let logged = last_members(&env.wal, group, checkpoint.applied.index);
            logged.or_else(|| serde_json::from_slice(&checkpoint.membership).ok()).filter(|_| checkpoint.group == group)
        });
        members.await.is_some_and(|members| members.voters() == BTreeSet::from([own]))
    }

    /// Makes a [sole voter](Self::is_sole_voter) that corruption has stopped the last member of its group. Such a
    /// member opens corrupt files as an R1 stream does. False if it must be repeated.
    pub(in crate::set) async fn give_up_all_learners(&self, entry: &StreamEntry, own: RaftNodeId) -> bool {
        tracing::warn!(stream = entry.key.name, "the only voter is corrupt, so it continues without its learners");
        let (id, catalog) = (entry.id, &self.env.catalog);
        let replicas = entry.members().filter(|member| member.raft_id == own).cloned().collect();
        let raft_ids = entry.members().map(|member| member.raft_id).filter(|member| *member != own).collect();
        let shrink = CatalogCommand::ResizeStream { id, from: entry.group, replicas };
        for command in [shrink, CatalogCommand::MembersLeft { id, raft_ids }] {
            if !matches!(catalog.propose(command).await, Ok(CatalogResponse::Done)) {
                return false;
            }
        }
        true
    }
}
