//! Applies entries to the catalog. The result depends only on the catalog and the entry, so all nodes agree.
//!
//! A command is proposed from a view that may be outdated, and may be retried after a lost reply. So it is checked
//! here, against the state at its place in the log, and every check comes before the first change.
//!
//! An *incarnation* is the random Raft id of one node's store. *Log time* is the highest timestamp among the entries.

use std::collections::{BTreeMap, BTreeSet};

use headwater_protocol::subject::{self, FilterSet};

use super::Catalog;
use super::command::{CatalogCommand, CatalogEntry, CatalogRefusal, CatalogResponse};
use super::compare::same_config;
use super::fence::FenceNumber;
use super::node::{NodeEntry, NodeName, NodeState};
use super::restore::RestoreCommand;
use super::stream::{Owner, Rejoined, Removal, Replica, StreamEntry, StreamKey, StreamState};
use crate::format_level::FormatLevel;
use crate::ids::{Generation, LogIndex, RaftNodeId, StreamId};

type Outcome = Result<CatalogResponse, CatalogRefusal>;

impl CatalogCommand {
    /// The one stream that this command can change if it is applied at `index`. See also [`Self::changes_nodes`].
    pub fn stream(&self, index: LogIndex) -> Option<StreamId> {
        match self {
            Self::CreateStream { .. } => Some(StreamId::new(index.get())),
            Self::UpdateStream { id, .. }
            | Self::Restore(RestoreCommand::Commit { id, .. })
            | Self::ResizeStream { id, .. }
            | Self::MembersLeft { id, .. }
            | Self::LeaveGroup { id, .. }
            | Self::PlaceStream { id, .. }
            | Self::RejoinReplica { id, .. }
            | Self::MemberVotes { id, .. }
            | Self::RegroupStream { id, .. }
            | Self::RemoveStream { id, .. }
            | Self::ConfirmRemoval { id, .. } => Some(*id),
            Self::InitCluster { .. }
            | Self::RegisterNode { .. }
            | Self::SetNodeState { .. }
            | Self::AssignTopology { .. }
            | Self::LoseNodes { .. }
            | Self::Restore(_)
            | Self::RaiseFormatLevel { .. }
            | Self::AcquireFence { .. }
            | Self::RenewFence { .. }
            | Self::ReleaseFence { .. } => None,
        }
    }

    /// Whether this command can change a node, and with it the state of any stream's replicas.
    pub fn changes_nodes(&self) -> bool {
        matches!(self, Self::RegisterNode { .. } | Self::SetNodeState { .. } | Self::LoseNodes { .. })
    }
}

impl Catalog {
    /// Applies the entry at `index`. A refusal changes nothing but the applied index and the log time.
    pub fn apply(&mut self, index: LogIndex, entry: &CatalogEntry) -> CatalogResponse {
        self.applied = index;
        self.clock = self.clock.max(entry.ts);
        // Take the stream out of the lookup tables while it changes, and put it back as it is afterwards.
        let changed = entry.command.stream(index);
        if let Some(stream) = changed.and_then(|id| self.streams.get(&id)) {
            self.index.remove(stream);
        }
        let voters = changed.and_then(|id| self.unchanged_voters(id));
        let response = self.decide(index, entry).unwrap_or_else(CatalogResponse::Refused);
        if let Some(id) = changed {
            self.track_first_voters(id, voters);
        }
        if let Some(stream) = changed.and_then(|id| self.streams.get(&id)) {
            self.index.insert(stream);
        }
        response
    }

    fn decide(&mut self, index: LogIndex, entry: &CatalogEntry) -> Outcome {
        if let Some(number) = entry.fence {
            self.fence.check(number, self.clock)?;
        }
        match entry.command.clone() {
            CatalogCommand::InitCluster { cluster_id } => {
                Ok(CatalogResponse::Cluster { cluster_id: self.cluster_id.get_or_insert(cluster_id).clone() })
            }
            CatalogCommand::RegisterNode { name, incarnation, addresses, boot_epoch, last_boot_epoch, tags, zone } => {
                let reported = NodeEntry {
                    name,
                    incarnation,
                    past: BTreeSet::new(),
                    addresses,
                    boot_epoch,
                    tags,
                    zone,
                    state: NodeState::Active,
                    joined: self.clock,
                };
                self.register_node(reported, last_boot_epoch)
            }
            CatalogCommand::SetNodeState { name, state } => self.set_node_state(&name, state),
            CatalogCommand::AssignTopology { name, topology } => self.assign_topology(name, topology),
            CatalogCommand::CreateStream { key, subjects, config, replicas, owner } => {
                self.create_stream(index, key, subjects, config, replicas, owner)
            }
            CatalogCommand::Restore(step) => self.restore(index, step),
            CatalogCommand::UpdateStream { id, subjects, config, expected_generation, owner } => {
                self.update_stream(id, subjects, config, expected_generation, owner)
            }
            CatalogCommand::ResizeStream { id, from, replicas } => self.resize_stream(id, from, replicas),
            CatalogCommand::MembersLeft { id, raft_ids } => self.members_left(id, &raft_ids),
            CatalogCommand::LeaveGroup { id, from, to } => self.leave_group(id, from, to),
            CatalogCommand::PlaceStream { id, replicas } => self.place_stream(id, replicas),
            CatalogCommand::RejoinReplica { id, node, from, to } => self.rejoin_replica(id, &node, from, to),
            CatalogCommand::MemberVotes { id, raft_id } => {
                let stream = self.streams.get_mut(&id).ok_or(CatalogRefusal::StreamNotFound)?;
                if let Some(rejoined) = stream.rejoined.get_mut(&raft_id) {
                    rejoined.votes = true;
                }
                Ok(CatalogResponse::Done)
            }
            CatalogCommand::RegroupStream { id, from, source, replicas } => {
                self.regroup_stream(id, from, source, replicas)
            }
            CatalogCommand::LoseNodes { incarnations } => {
                // A node whose current incarnation is among its past ones counts as lost.
                for node in self.nodes.values_mut().filter(|node| incarnations.contains(&node.incarnation)) {
                    node.past.insert(node.incarnation);
                }
                Ok(CatalogResponse::Done)
            }
            CatalogCommand::RaiseFormatLevel { to, ready } => self.raise_format_level(to, &ready),
            CatalogCommand::RemoveStream { id, expected_owner } => {
                self.remove_stream(index, id, expected_owner.as_ref())
            }
            CatalogCommand::ConfirmRemoval { id, node } => {
                self.confirm_removal(id, &node);
                Ok(CatalogResponse::Done)
            }
            CatalogCommand::AcquireFence { holder, ttl_ns } => {
                let number = self.fence.acquire(&holder, ttl_ns, self.clock)?;
                Ok(self.fenced(number))
            }
            CatalogCommand::RenewFence { number, ttl_ns } => {
                self.fence.renew(number, ttl_ns, self.clock)?;
                Ok(self.fenced(number))
            }
            CatalogCommand::ReleaseFence { number } => {
                self.fence.release(number)?;
                Ok(CatalogResponse::Done)
            }
        }
    }

    fn fenced(&self, number: FenceNumber) -> CatalogResponse {
        CatalogResponse::Fenced { number, expires: self.fence.expires }
    }

    fn register_node(&mut self, mut reported: NodeEntry, last_boot_epoch: Option<u64>) -> Outcome {
        self.admits(&reported.name, reported.incarnation, reported.boot_epoch, last_boot_epoch)?;
        let known = self.nodes.get(&reported.name);
        match known {
            Some(known) if known.incarnation == reported.incarnation => {
                reported.past = known.past.clone();
                reported.state = known.state;
            }
            _ => {
                if let Some(known) = known {
                    reported.past = known.past.clone();
                    reported.past.insert(known.incarnation);
                    // A removed node that returns with a new disk joins as an active node. A draining one keeps
                    // draining.
                    if known.state == NodeState::Draining {
                        reported.state = NodeState::Draining;
                    }
                }
            }
        }
        if let Some(known) = known {
            reported.joined = known.joined;
        }
        self.nodes.insert(reported.name.clone(), reported);
        Ok(CatalogResponse::Done)
    }

    /// Whether a node may be a member with its current store. `boot_epoch` numbers this boot, and `last_boot_epoch` is
    /// the previous boot according to that store.
    ///
    /// # Errors
    /// [`CatalogRefusal::RolledBack`] for an older copy of a store, [`CatalogRefusal::IncarnationReused`] for a store
    /// that was replaced or whose node was renamed, [`CatalogRefusal::NodeLost`] for one that was declared lost, and
    /// [`CatalogRefusal::NodeForgotten`] for one that has left the cluster.
    pub fn admits(
        &self,
        name: &NodeName,
        incarnation: RaftNodeId,
        boot_epoch: u64,
        last_boot_epoch: Option<u64>,
    ) -> Result<(), CatalogRefusal> {
        match self.nodes.get(name) {
            Some(known) if known.incarnation == incarnation && known.is_lost() => Err(CatalogRefusal::NodeLost),
            Some(known) if known.incarnation == incarnation && known.state == NodeState::Removed => {
                Err(CatalogRefusal::NodeForgotten)
            }
            Some(known) if known.incarnation == incarnation => {
                // Boot epochs follow the clock, so an older copy of a store can boot with a higher one. But it does not
                // remember the last boot that the catalog knows, which ran on a newer copy.
                let remembers = last_boot_epoch.is_none_or(|last| known.boot_epoch <= last);
                if boot_epoch < known.boot_epoch || (boot_epoch > known.boot_epoch && !remembers) {
                    let given = last_boot_epoch.unwrap_or(boot_epoch);
                    return Err(CatalogRefusal::RolledBack { given, known: known.boot_epoch });
                }
                Ok(())
            }
            _ if self.incarnations().contains(&incarnation) => Err(CatalogRefusal::IncarnationReused { incarnation }),
            _ => Ok(()),
        }
    }

    /// Refuses unless `ready` lists every member, because a node may have joined after the others were polled.
    fn raise_format_level(&mut self, to: FormatLevel, ready: &BTreeSet<RaftNodeId>) -> Outcome {
        let is_member = |node: &&NodeEntry| node.state != NodeState::Removed && !node.is_lost();
        let mut members = self.nodes.values().filter(is_member);
        if let Some(other) = members.find(|node| !ready.contains(&node.incarnation)) {
            return Err(CatalogRefusal::NotReadyForLevel { node: other.name.clone(), level: to });
        }
        if self.format_level < FormatLevel::EMPTY_STARTS && to >= FormatLevel::EMPTY_STARTS {
            self.record_empty_starts();
        }
        self.format_level = self.format_level.max(to);
        Ok(CatalogResponse::Done)
    }

    fn set_node_state(&mut self, name: &NodeName, state: NodeState) -> Outcome {
        let not_found = || CatalogRefusal::NodeNotFound { node: name.clone() };
        match (self.nodes.get(name).ok_or_else(not_found)?.state, state) {
            (now, wanted) if now == wanted => return Ok(CatalogResponse::Done),
            (NodeState::Removed, _) => return Err(CatalogRefusal::NodeForgotten),
            (NodeState::Active, NodeState::Removed) => return Err(CatalogRefusal::NodeStays { node: name.clone() }),
            (_, NodeState::Draining) => self.may_leave(name)?,
            (_, NodeState::Active | NodeState::Removed) => {}
        }
        if state == NodeState::Removed {
            let holds = |stream: &&StreamEntry| stream.replica_on(name.as_str()).is_some();
            let streams = self.streams.values().filter(holds).count() as u64;
            if streams > 0 {
                return Err(CatalogRefusal::NodeInUse { streams });
            }
        }
        self.nodes.get_mut(name).ok_or_else(not_found)?.state = state;
        if state == NodeState::Removed {
            self.topologies.remove(name);
            // A removed node will never report that it has deleted its files, so stop waiting for it.
            let waiting: Vec<StreamId> = self.removals.keys().chain(self.streams.keys()).copied().collect();
            for id in waiting {
                self.confirm_removal(id, name);
            }
        }
        Ok(CatalogResponse::Done)
    }

    pub(super) fn create_stream(
        &mut self,
        index: LogIndex,
        key: StreamKey,
        subjects: Vec<String>,
        config: serde_json::Value,
        replicas: Vec<Replica>,
        owner: Option<Owner>,
    ) -> Outcome {
        if let Some(existing) = self.stream_by_name(&key) {
            let same_owner = owner.is_none() || owner == existing.owner;
            return match same_config(&existing.config, &config) {
                true if same_owner => Ok(CatalogResponse::Existing { id: existing.id }),
                true => Err(CatalogRefusal::WrongOwner),
                false => Err(CatalogRefusal::StreamExists),
            };
        }
        self.check_subjects(&key, &subjects)?;
        self.check_replicas(&replicas, &[])?;
        let id = StreamId::new(index.get());
        let group = self.next_group();
        self.names.insert(key.clone(), id);
        self.streams.insert(
            id,
            StreamEntry {
                id,
                group,
                key,
                subjects,
                config,
                generation: Generation::new(1),
                replicas,
                leaving: Vec::new(),
                left: BTreeSet::new(),
                keeps_group: false,
                owner,
                replaced: false,
                rejoined: BTreeMap::new(),
                regrouped: None,
                past_groups: BTreeSet::new(),
                created: self.clock,
                state: StreamState::Active,
            },
        );
        Ok(CatalogResponse::Created { id, group })
    }

    fn update_stream(
        &mut self,
        id: StreamId,
        subjects: Vec<String>,
        config: serde_json::Value,
        expected_generation: Option<Generation>,
        owner: Option<Owner>,
    ) -> Outcome {
        let stream = self.streams.get(&id).ok_or(CatalogRefusal::StreamNotFound)?;
        if let Some(expected) = expected_generation.filter(|expected| *expected != stream.generation) {
            return Err(CatalogRefusal::WrongGeneration { expected, current: stream.generation });
        }
        self.check_subjects(&stream.key, &subjects)?;
        let stream = self.streams.get_mut(&id).ok_or(CatalogRefusal::StreamNotFound)?;
        let is_changed = stream.config != config || stream.subjects != subjects;
        if is_changed {
            stream.subjects = subjects;
            stream.generation = stream.generation.next();
        }
        if owner.is_some() {
            stream.owner = owner;
        }
        let generation = stream.generation;
        if is_changed {
            self.streams.set_config(&id, config);
        }
        Ok(CatalogResponse::Updated { generation })
    }

    /// Gives the replicas on replaced disks their nodes' new incarnations as Raft ids. They start as learners.
    fn place_stream(&mut self, id: StreamId, replicas: Vec<Replica>) -> Outcome {
        let stream = self.streams.get(&id).ok_or(CatalogRefusal::StreamNotFound)?;
        self.check_replicas(&replicas, &stream.replicas)?;
        let nodes = |replicas: &[Replica]| replicas.iter().map(|replica| replica.node.clone()).collect::<BTreeSet<_>>();
        if nodes(&replicas) != nodes(&stream.replicas) {
            // The stream was resized or moved after this command was proposed.
            return Err(CatalogRefusal::StillReplicated);
        }
        // A rejoin or a new group has given a replica another id since then. Its former id must not return (I-9).
        let is_reverted = |now: &&Replica| {
            !replicas.contains(now) && replicas.iter().any(|listed| listed.raft_id == stream.incarnation_of(now))
        };
        if let Some(now) =
            stream.replicas.iter().find(is_reverted).filter(|_| self.format_level >= FormatLevel::CHECKED_PLACEMENTS)
        {
            return Err(CatalogRefusal::BadReplica { node: now.node.clone() });
        }
        if let Some(stream) = self.streams.get_mut(&id) {
            let is_new = |new: &&Replica| stream.replicas.iter().all(|old| old.raft_id != new.raft_id);
            let without_vote = |new: &Replica| (new.raft_id, Rejoined { incarnation: new.raft_id, votes: false });
            let added: Vec<_> = replicas.iter().filter(is_new).map(without_vote).collect();
            stream.replaced |= !added.is_empty();
            stream.rejoined.extend(added);
            stream.replicas = replicas;
            stream.forget_past_members();
        }
        Ok(CatalogResponse::Done)
    }

    fn rejoin_replica(&mut self, id: StreamId, node: &NodeName, from: RaftNodeId, to: RaftNodeId) -> Outcome {
        let known = self.nodes.get(node).ok_or_else(|| CatalogRefusal::NodeNotFound { node: node.clone() })?;
        let incarnation = known.incarnation;
        if self.raft_ids().contains(&to) {
            return Err(CatalogRefusal::IncarnationReused { incarnation: to });
        }
        let stream = self.streams.get_mut(&id).ok_or(CatalogRefusal::StreamNotFound)?;
        let had_vote = stream.votes(from);
        // The other voters must remain a majority, or the group could not commit the membership change that adds this
        // replica again. A learner may always rejoin, because no quorum depends on it.
        let without_vote = stream.rejoined.iter().filter(|(id, rejoined)| **id != from && !rejoined.votes).count();
        if had_vote && without_vote >= stream.members().count().saturating_sub(1) / 2 {
            return Err(CatalogRefusal::TooManyRejoining { rejoining: without_vote as u64 });
        }
        let mut replicas = stream.replicas.iter_mut().chain(&mut stream.leaving);
        let Some(replica) = replicas.find(|replica| replica.node == *node && replica.raft_id == from) else {
            return Err(CatalogRefusal::BadReplica { node: node.clone() });
        };
        replica.raft_id = to;
        stream.rejoined.remove(&from);
        stream.rejoined.insert(to, Rejoined { incarnation, votes: false });
        stream.replaced = true;
        Ok(CatalogResponse::Done)
    }

    fn remove_stream(&mut self, index: LogIndex, id: StreamId, expected_owner: Option<&Owner>) -> Outcome {
        let Some(stream) = self.streams.get(&id) else {
            // The command is a retry, for example after a lost reply.
            return match self.removals.contains_key(&id) {
                true => Ok(CatalogResponse::Done),
                false => Err(CatalogRefusal::StreamNotFound),
            };
        };
        if expected_owner.is_some() && expected_owner != stream.owner.as_ref() {
            return Err(CatalogRefusal::WrongOwner);
        }
        let mut stream = self.streams.remove(&id).ok_or(CatalogRefusal::StreamNotFound)?;
        self.names.remove(&stream.key);
        self.emptied.remove(&id);
        stream.state = StreamState::Removing;
        let awaiting = stream.members().map(|replica| replica.node.clone()).chain(stream.left.clone()).collect();
        self.removals.insert(id, Removal { stream, index, removed: self.clock, awaiting });
        Ok(CatalogResponse::Done)
    }

    fn confirm_removal(&mut self, id: StreamId, node: &NodeName) {
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.left.remove(node);
        }
        let Some(removal) = self.removals.get_mut(&id) else {
            return;
        };
        removal.awaiting.remove(node);
        if removal.awaiting.is_empty() {
            self.removals.remove(&id);
        }
    }

    pub(super) fn check_subjects(&self, key: &StreamKey, subjects: &[String]) -> Result<(), CatalogRefusal> {
        let mut ours = FilterSet::new();
        for filter in subjects {
            if !subject::is_valid(filter.as_bytes()) || ours.overlapping(filter.as_bytes()).is_some() {
                return Err(CatalogRefusal::InvalidSubject { subject: filter.clone() });
            }
            ours.insert(filter.as_bytes());
        }
        if !self.index.may_overlap(&key.account, subjects) {
            return Ok(());
        }
        match self.overlapping(key, &mut ours) {
            Some(other) => Err(CatalogRefusal::SubjectsOverlap { with: other.key.name.clone() }),
            None => Ok(()),
        }
    }

    /// The first other stream of the account with a subject that overlaps one of `ours`. It costs one lookup for each
    /// subject of the account, which matters because it runs on every node and again at every replay.
    fn overlapping(&self, key: &StreamKey, ours: &mut FilterSet<'_>) -> Option<&StreamEntry> {
        let mut others = self.streams_of(&key.account).filter(|other| other.key != *key);
        others.find(|other| other.subjects.iter().any(|theirs| ours.overlapping(theirs.as_bytes()).is_some()))
    }

    /// Checks that no node has two replicas, and that each replica outside `kept` is on a known node that has not
    /// left, with that node's incarnation as its Raft id.
    pub(super) fn check_replicas(&self, replicas: &[Replica], kept: &[Replica]) -> Result<(), CatalogRefusal> {
        if replicas.is_empty() {
            return Err(CatalogRefusal::NoReplicas);
        }
        for (at, replica) in replicas.iter().enumerate() {
            let twice = replicas[..at].iter().any(|earlier| earlier.node == replica.node);
            let fits = self
                .nodes
                .get(&replica.node)
                .is_some_and(|node| self.takes_replicas(node) && node.id().member_id() == replica.raft_id);
            if twice || !(fits || kept.contains(replica)) {
                return Err(CatalogRefusal::BadReplica { node: replica.node.clone() });
            }
        }
        Ok(())
    }
}
