//! Samples a stream's replicas for its audit, and follows what the faults so far allow it to lose.

use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use headwater_core::catalog;
use headwater_core::durability::SyncMode;
use headwater_raft::Role;
use headwater_replica::{Replica, ReplicaSpec};
use headwater_sim::awake_ms;

use super::Stream;
use crate::invariants::{PROMPT_FSYNC_MS, check_synced_blocks};
use crate::machine::Node;
use crate::world::{host_of, name_of};

impl Stream {
    /// The replica on `host` may have lost what it acknowledged in `mode` or a weaker one.
    pub(crate) fn expose(&self, host: usize, mode: SyncMode) {
        self.exposed.lock().entry(host).and_modify(|before| *before = mode.min(*before)).or_insert(mode);
        self.audit.lock().interval.interrupt();
        self.update_exposure();
    }

    /// What the replica on `host` had synced may be gone.
    pub(crate) fn distrust(&self, host: usize) {
        self.audit.lock().interval.waive();
        if let Some(member) = self.entry().replica_on(name_of(host).as_str()) {
            self.audit.lock().history.synced.remove(&member.raft_id);
        }
    }

    /// Whether the catalog lists this replica as a voter. It learns of a promotion or a removal after the leader.
    pub(crate) fn has_voter(&self, spec: &ReplicaSpec) -> bool {
        self.with_entry(|entry| {
            let is_member = entry.group == spec.group && entry.members().any(|member| member.raft_id == spec.raft_id);
            is_member && entry.votes(spec.raft_id)
        })
    }

    /// A mode can lose entries only if the voters that no fault has exposed in that mode are no majority.
    fn update_exposure(&self) {
        let (exposed, history) = (self.exposed.lock(), &mut self.audit.lock().history);
        self.with_entry(|entry| {
            let loses = |mode: &SyncMode| {
                if exposed.is_empty() {
                    return false;
                }
                let is_hit =
                    |member: &catalog::Replica| exposed.get(&host_of(&member.node)).is_some_and(|hit| hit <= mode);
                // While a stream shrinks, a quorum also needs a majority of the replicas that stay.
                [Vec::from_iter(entry.members()), Vec::from_iter(&entry.replicas)].iter().any(|group| {
                    let intact = group.iter().filter(|member| entry.votes(member.raft_id) && !is_hit(member));
                    group.iter().any(|member| is_hit(member)) && 2 * intact.count() <= group.len()
                })
            };
            let before = history.exposed.filter(|_| !exposed.is_empty());
            history.exposed = [SyncMode::Interval, SyncMode::NoWait].into_iter().filter(loses).chain(before).min();
            history.synced.retain(|voter, _| entry.replicas.iter().any(|replica| replica.raft_id == *voter));
        });
    }

    /// Samples every replica.
    pub(crate) fn poll(&self) -> Result<()> {
        if self.is_in_memory {
            return self.poll_memory();
        }
        for (host, replica) in self.replicas() {
            self.sample(host, &replica).with_context(|| name_of(host))?;
        }
        self.exposed.lock().retain(|host, _| {
            let is_member = self.with_entry(|entry| entry.replica_on(name_of(*host).as_str()).is_some());
            let is_recovering = is_member && !self.replica(*host).is_some_and(|replica| replica.is_healthy());
            if !is_recovering && let Some(replica) = self.replica(*host) {
                self.audit.lock().effects.recovered(&replica, &self.world.journal);
            }
            is_recovering || self.world.host(*host).is_faulty
        });
        self.update_exposure();
        self.check_unsynced()
    }

    /// Holds what a power cut of all nodes could take now to the bound of `interval`.
    fn check_unsynced(&self) -> Result<()> {
        let hosts = self.with_entry(|entry| Vec::from_iter(entry.members().map(|member| host_of(&member.node))));
        let synced = |host: &usize| {
            let replica = self.replica(*host).filter(|replica| !replica.is_stopped() && replica.is_recovered())?;
            Some(replica.watermarks().synced.get())
        };
        let keeps_up = |host: &usize| {
            let runs =
                |node: Arc<Node>| node.process.is_running() && !node.process.is_disk_hung() && !node.is_in_slow_fsync();
            self.world.node(*host).is_some_and(runs) && self.world.host(*host).sync_ms <= PROMPT_FSYNC_MS
        };
        // A replica that has not recovered may have synced more than it shows.
        let synced = hosts.iter().map(synced).collect::<Option<Vec<_>>>().filter(|_| self.exposed.lock().is_empty());
        let is_prompt = synced.is_some() && hosts.iter().all(keeps_up);
        let bound = &mut self.audit.lock().interval;
        if is_prompt {
            bound.disks_keep_up(awake_ms())
        } else {
            bound.interrupt()
        }
        let Some(synced) = synced.into_iter().flatten().max() else { return Ok(()) };
        let has_publish = bound.check_at_risk(synced + 1);
        let has_publish = has_publish.with_context(|| format!("no replica has synced the entries after {synced}"))?;
        self.world.journal.count("interval-at-risk", has_publish.into());
        Ok(())
    }

    fn sample(&self, host: usize, replica: &Replica) -> Result<()> {
        let (spec, marks, mut audit) = (replica.spec(), replica.watermarks(), self.audit.lock());
        // I-4
        marks.check()?;
        if replica.read(|view| view.state.is_applying()) {
            self.world.journal.count("seen-between-slices", 1);
        } else if spec.is_replicated && replica.read(|view| audit.history.is_lost(view.state)) {
            let votes = replica.raft_state().is_some_and(|group| group.members.counts(spec.raft_id));
            ensure!(!votes, "a voter holds entries that its group has lost");
            self.world.journal.count("learner-diverged", 1);
        } else {
            replica.read(|view| audit.history.check_state(view.state))?;
            replica.read(|view| audit.effects.reached(spec, view.state, 0, &self.world.journal));
        }
        if let Some(raft_state) = replica.raft().map(|raft| raft.role_state()) {
            if raft_state.role == Role::Leader {
                audit.leads(spec, raft_state.term)?;
            }
            if self.with_entry(|entry| entry.votes(spec.raft_id)) {
                let synced = audit.history.synced.entry(spec.raft_id).or_default();
                *synced = marks.synced.min(marks.applied).get().max(*synced);
            }
            let before = self.purged.lock().insert(host, marks.purged);
            self.world.journal.count("log-purged", before.is_some_and(|before| before < marks.purged).into());
        } else if !spec.is_replicated {
            audit.history.promise_as(marks.stored.get(), SyncMode::Interval);
            audit.history.promise_as(marks.synced.get(), SyncMode::Always);
            check_synced_blocks(replica, &self.world.host(host))?;
        }
        Ok(())
    }
}
