//! Changes the set of a stream's replicas.
//!
//! The configuration gives the number of replicas, and the stream's leader chooses their nodes and starts the change.
//! New replicas join the Raft group as learners, and are promoted once they have caught up. An R1 stream (one replica)
//! has no group, so its replica bootstraps one. Leaving replicas stay members until the group has committed the
//! membership change. When only one replica remains, it persists everything and then drops the group.
//!
//! This file only records the steps in the catalog. `node/replica/src/set/resize.rs` works towards what is recorded, so
//! after a crash the next leader continues from there.

use std::collections::BTreeSet;

use super::Catalog;
use super::command::{CatalogRefusal, CatalogResponse};
use super::stream::{Regrouped, Rejoined, Replica, StreamEntry};
use crate::ids::{GroupId, RaftNodeId, StreamId};

impl StreamEntry {
    /// Whether a replica is a voter. One without a `rejoined` record has been a voter from the start. The catalog
    /// learns of a promotion later than the Raft group does.
    pub fn votes(&self, raft_id: RaftNodeId) -> bool {
        self.rejoined.get(&raft_id).is_none_or(|rejoined| rejoined.votes)
    }

    /// Whether a member is leaving, or one other than `own` has no vote yet.
    pub fn members_change(&self, own: RaftNodeId) -> bool {
        !self.leaving.is_empty() || self.members().any(|member| member.raft_id != own && !self.votes(member.raft_id))
    }

    /// Drops the `rejoined` records of replicas that are no longer members.
    pub(super) fn forget_past_members(&mut self) {
        let members: BTreeSet<RaftNodeId> = self.members().map(|replica| replica.raft_id).collect();
        self.rejoined.retain(|id, _| members.contains(id));
    }
}

impl Catalog {
    /// The Raft ids that are taken: those of all current and past stores (incarnations), and of all current replicas.
    /// The ids of former replicas are not kept, so only their randomness prevents reuse.
    pub(super) fn raft_ids(&self) -> BTreeSet<RaftNodeId> {
        let members = self.streams.values().flat_map(StreamEntry::members).map(|replica| replica.raft_id);
        members.chain(self.incarnations()).collect()
    }

    pub(super) fn resize_stream(
        &mut self,
        id: StreamId,
        from: GroupId,
        replicas: Vec<Replica>,
    ) -> Result<CatalogResponse, CatalogRefusal> {
        let stream = self.streams.get(&id).ok_or(CatalogRefusal::StreamNotFound)?;
        if stream.group != from {
            return Err(CatalogRefusal::WrongGroup { current: stream.group });
        }
        if replicas == stream.replicas {
            return Ok(CatalogResponse::Done);
        }
        let added = self.added_replicas(stream, &replicas)?;
        let bootstrap = match stream.replicas.first().filter(|_| !stream.is_replicated()) {
            Some(only) => Some((self.bootstrap_from(stream, only, &replicas)?, self.next_group())),
            None => None,
        };
        let Some(stream) = self.streams.get_mut(&id) else { return Err(CatalogRefusal::StreamNotFound) };
        // A leaving replica that is kept after all may already be out of the group, so it counts as a learner.
        let without_vote = |back: &Replica| (back.raft_id, stream.incarnation_of(back));
        let back: Vec<_> = stream.leaving.iter().filter(|gone| replicas.contains(gone)).map(without_vote).collect();
        let back = back.into_iter().map(|(id, incarnation)| (id, Rejoined { incarnation, votes: false }));
        stream.rejoined.extend(added.into_iter().chain(back));
        if let Some((regrouped, group)) = bootstrap {
            stream.past_groups.insert(from);
            stream.group = group;
            stream.regrouped = Some(regrouped);
            stream.rejoined.entry(regrouped.founder).and_modify(|first| first.votes = true);
        } else {
            let gone = std::mem::take(&mut stream.replicas).into_iter().chain(std::mem::take(&mut stream.leaving));
            stream.leaving = gone.filter(|replica| !replicas.contains(replica)).collect();
            stream.keeps_group = replicas.len() == 1;
        }
        // A new replica deletes the files that an earlier one left on its node.
        stream.left.retain(|node| replicas.iter().all(|replica| replica.node != *node));
        stream.replicas = replicas;
        // The group already exists, or is bootstrapped from the R1 replica's data. Empty replicas must never bootstrap
        // it.
        stream.replaced = true;
        stream.forget_past_members();
        Ok(CatalogResponse::Done)
    }

    /// Validates `replicas` and returns the new ones. Each must have a node to itself and an unused Raft id.
    fn added_replicas(
        &self,
        stream: &StreamEntry,
        replicas: &[Replica],
    ) -> Result<Vec<(RaftNodeId, Rejoined)>, CatalogRefusal> {
        let (used, mut nodes, mut added) = (self.raft_ids(), BTreeSet::new(), Vec::new());
        for replica in replicas {
            let bad = || CatalogRefusal::BadReplica { node: replica.node.clone() };
            if !nodes.insert(&replica.node) {
                return Err(bad());
            }
            if stream.members().any(|member| member == replica) {
                continue;
            }
            // A node holds at most one replica of a stream. Only an R1 replica may stay on its node under a new Raft
            // id.
            let is_taken = stream.is_replicated() && stream.replica_on(replica.node.as_str()).is_some();
            let node = self.nodes.get(&replica.node).filter(|node| self.takes_replicas(node) && !node.is_lost());
            let node = node.filter(|_| !is_taken).ok_or_else(bad)?;
            if used.contains(&replica.raft_id) || added.iter().any(|(id, _)| *id == replica.raft_id) {
                return Err(CatalogRefusal::IncarnationReused { incarnation: replica.raft_id });
            }
            added.push((replica.raft_id, Rejoined { incarnation: node.incarnation, votes: false }));
        }
        let first = replicas.first().ok_or(CatalogRefusal::NoReplicas)?;
        // At least one replica that has the data must stay.
        let has_data = |member: &Replica| match stream.is_replicated() {
            true => stream.votes(member.raft_id) && replicas.contains(member),
            false => nodes.contains(&member.node),
        };
        match stream.members().any(has_data) {
            true => Ok(added),
            false => Err(CatalogRefusal::BadReplica { node: first.node.clone() }),
        }
    }

    /// Records that an R1 stream's replica bootstraps the new Raft group, under its new id in `replicas`.
    fn bootstrap_from(
        &self,
        stream: &StreamEntry,
        only: &Replica,
        replicas: &[Replica],
    ) -> Result<Regrouped, CatalogRefusal> {
        let founder = replicas.iter().find(|replica| replica.node == only.node && replica.raft_id != only.raft_id);
        let founder = founder.filter(|_| replicas.len() > 1 && self.hosts(stream, only));
        let founder = founder.ok_or(CatalogRefusal::NotAMember { raft_id: only.raft_id })?.raft_id;
        Ok(Regrouped { from: stream.group, source: only.raft_id, founder, had_no_log: true })
    }

    pub(super) fn members_left(
        &mut self,
        id: StreamId,
        raft_ids: &BTreeSet<RaftNodeId>,
    ) -> Result<CatalogResponse, CatalogRefusal> {
        let stream = self.streams.get_mut(&id).ok_or(CatalogRefusal::StreamNotFound)?;
        let (left, leaving) =
            std::mem::take(&mut stream.leaving).into_iter().partition(|replica| raft_ids.contains(&replica.raft_id));
        stream.leaving = leaving;
        stream.left.extend(Vec::<Replica>::into_iter(left).map(|replica| replica.node));
        stream.forget_past_members();
        Ok(CatalogResponse::Done)
    }

    pub(super) fn leave_group(
        &mut self,
        id: StreamId,
        from: GroupId,
        to: RaftNodeId,
    ) -> Result<CatalogResponse, CatalogRefusal> {
        let stream = self.streams.get(&id).ok_or(CatalogRefusal::StreamNotFound)?;
        if !stream.is_replicated() && stream.past_groups.contains(&from) {
            // The command is a retry, for example after a lost reply.
            return Ok(CatalogResponse::Done);
        }
        if !stream.is_replicated() || stream.group != from {
            return Err(CatalogRefusal::WrongGroup { current: stream.group });
        }
        let [only] = &stream.replicas[..] else { return Err(CatalogRefusal::StillReplicated) };
        if !stream.leaving.is_empty() {
            return Err(CatalogRefusal::StillReplicated);
        }
        if self.raft_ids().contains(&to) {
            return Err(CatalogRefusal::IncarnationReused { incarnation: to });
        }
        let (source, incarnation) = (only.raft_id, stream.incarnation_of(only));
        let group = self.next_group();
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.past_groups.insert(from);
            stream.group = group;
            stream.replicas[0].raft_id = to;
            stream.rejoined.insert(to, Rejoined { incarnation, votes: true });
            // The Raft id changes so that a node with an outdated catalog does not open these files as a member of the
            // old group.
            stream.regrouped = Some(Regrouped { from, source, founder: to, had_no_log: false });
            stream.keeps_group = false;
            stream.forget_past_members();
        }
        Ok(CatalogResponse::Done)
    }
}
