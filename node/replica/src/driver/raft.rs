//! The log task of a replicated stream.
//!
//! It starts the stream's Raft member, proposes the leader's frames (batches of messages, or commands), follows changes
//! of leadership, and tells Raft of checkpoints so that the log can be purged. If the Raft task dies, the log task
//! restarts it on the same log with a growing delay, and finally fails the replica.
//!
//! It also ends the quarantine of a replica that has *resumed*: most of its group may have lost acknowledged entries,
//! and all continue with the logs that they have (see `set::rejoin`). Until the group has a leader again, only the
//! replica with the most up-to-date log may campaign, so that no committed entry that a voter still has is overwritten.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use headwater_core::backoff::Backoff;
use headwater_core::catalog::StreamEntry;
use headwater_core::consumer::EndReason;
use headwater_core::ids::RaftNodeId;
use headwater_core::replica::lifecycle::{Candidacy, Failure};
use headwater_raft::{GroupKind, GroupParams, RaftGroup, Role, RoleState, StartError};
use tokio::time::{Instant, sleep};

use super::Driver;
use super::log::{Member, delays_proposals};
use super::state_machine::StateMachine;
use crate::folders;

/// The first delay before a dead Raft task is restarted. It doubles each time.
const RESTART_DELAY: Duration = Duration::from_millis(200);
/// The replica fails when the delay reaches this.
const RESTART_DELAY_MAX: Duration = Duration::from_secs(10);
/// A Raft task that ran this long resets the delay.
const STABLE: Duration = Duration::from_secs(60);
/// How long an entry that no caller waits for may be delayed, to share a Raft round with the next.
const LINGER: Duration = Duration::from_millis(2);
const QUORUM_POLL: Duration = Duration::from_millis(10);
const READMISSION_POLL: Duration = Duration::from_millis(100);
const CATALOG_POLL: Duration = Duration::from_millis(100);
/// How long the other replicas wait for the first one in the placement to bootstrap the group.
const BOOTSTRAP_DELAY: Duration = Duration::from_secs(3);

impl Driver {
    /// Runs the Raft member, and restarts it as needed. The member has been shut down when this returns.
    pub(super) async fn run_raft(self: &Arc<Self>, member: &Member, entry: &StreamEntry) {
        let mut backoff = Backoff::new(RESTART_DELAY, RESTART_DELAY_MAX);
        while !self.status.has_ended() {
            let group = match self.start_member(member, entry).await {
                Ok(group) => group,
                Err(error) => {
                    self.fail_if_log_is_corrupt();
                    // A lack of file descriptors is transient. A fault in the files would only be found again.
                    let is_transient = matches!(error, StartError::Raft { .. });
                    return self.fail(Failure { why: error.to_string(), is_transient });
                }
            };
            let started = Instant::now();
            self.drive(&group).await;
            let why = group.fatal().unwrap_or_else(|| "stopped".to_owned());
            self.turn(|machine, fx| machine.stop_leading(EndReason::LeadershipChange, fx));
            group.shutdown().await;
            self.turn(|machine, _| machine.stop_sideloading());
            self.fail_if_log_is_corrupt();
            self.status.set_leader(None);
            // A partly applied entry must be finished before a last checkpoint or the next Raft task can start.
            self.finish_entry().await;
            if self.status.has_ended() || self.env.stopping.is_cancelled() {
                return;
            }
            self.files_released().await;
            if started.elapsed() > STABLE {
                backoff.reset();
            }
            if self.turn(|machine, _| machine.take_restart()) {
                tracing::info!(
                    stream = self.spec.name,
                    "restarting the Raft task: peers resume with the logs they have"
                );
            } else if backoff.is_saturated() {
                // This replica's log may contradict the group's, so it must stop serving until it is repaired.
                return self.fail(Failure::permanent(format!("the group's task died repeatedly: {why}")));
            } else {
                tracing::error!(stream = self.spec.name, why, "the group's task died; reopening it on its storage");
                sleep(backoff.advance()).await;
            }
            self.turn(|machine, _| machine.prepare_restart());
        }
    }

    /// A sideloaded entry has its only copy in a block. If that is corrupt, the replica needs its peers' data.
    fn fail_if_log_is_corrupt(self: &Arc<Self>) {
        if let Some(damage) = self.env.wal.sideload_damage(self.spec.group) {
            self.fail(Failure::permanent(damage.to_string()));
        }
    }

    async fn start_member(self: &Arc<Self>, member: &Member, entry: &StreamEntry) -> Result<RaftGroup, StartError> {
        let env = &self.env;
        self.recovery.meter.lock().log_starts(Instant::now());
        let group = RaftGroup::start(GroupParams {
            kind: GroupKind::Stream,
            group: self.spec.group,
            raft_id: self.spec.raft_id,
            wal: env.wal.clone(),
            sync: Arc::clone(&member.sync),
            replica: Arc::new(StateMachine::new(Arc::clone(self))),
            net: env.net.clone(),
            receiver: env.receiver.clone(),
            staging: folders::incoming(&self.dir),
            own_files: Some(self.dir.clone()),
        })
        .await?;
        self.turn(|machine, _| machine.log_started());
        group.stand_for_election(!self.candidacy().elections_disabled());
        *member.group.lock() = Some(group.clone());
        let this = Arc::clone(self);
        self.spawn(
            group.clone().campaign_at_start(move || !this.candidacy().elections_disabled() && !this.status.has_ended()),
        );
        if let Some(voters) = self.bootstrap_voters(entry) {
            self.bootstrap(group.clone(), entry, voters);
        }
        Ok(group)
    }

    /// The voters that the stream was created with, if this member is one of them and may have to bootstrap the group.
    /// With any other voters, new members with empty logs could form a second group and outvote the one that holds the
    /// data.
    fn bootstrap_voters(&self, entry: &StreamEntry) -> Option<BTreeSet<RaftNodeId>> {
        let voters: BTreeSet<RaftNodeId> = if !entry.replaced {
            entry.replicas.iter().map(|replica| replica.raft_id).collect()
        } else if self.env.wal.group(self.spec.group).is_some_and(|log| log.last.is_some()) {
            return None;
        } else {
            self.env.read_catalog(|catalog| catalog.first_voters(entry.id).cloned())?
        };
        voters.contains(&self.spec.raft_id).then_some(voters)
    }

    /// Initializes a new group, unless another replica does it first. Two replicas may both do it, because they use the
    /// same voters.
    fn bootstrap(self: &Arc<Self>, group: RaftGroup, entry: &StreamEntry, voters: BTreeSet<RaftNodeId>) {
        let (spec, after_change) = (Arc::clone(&self.spec), entry.replaced.then(|| Arc::clone(self)));
        let is_first = entry.replicas.first().is_some_and(|replica| replica.raft_id == spec.raft_id);
        self.spawn(async move {
            if !is_first {
                sleep(BOOTSTRAP_DELAY).await;
            }
            if let Some(this) = after_change
                && !this.may_bootstrap_after_change().await
            {
                return;
            }
            let term = group.role_state().term;
            if group.is_initialized().await || term.get() > 0 {
                return;
            }
            if let Err(error) = group.initialize(voters).await {
                tracing::warn!(stream = spec.name, %error, "this replica could not bootstrap its group");
            }
        });
    }

    /// Waits for a current catalog, because an outdated one may list a member that has left and deleted its log. A
    /// bootstrap also starts an election, so a member that defers to a longer log must not do it.
    async fn may_bootstrap_after_change(&self) -> bool {
        let (env, stream, own) = (&self.env, self.spec.stream, self.spec.raft_id);
        while !env.catalog.is_current() {
            if self.status.has_ended() || env.stopping.is_cancelled() {
                return false;
            }
            env.pause(CATALOG_POLL).await;
        }
        let is_voter = |entry: &StreamEntry| entry.votes(own) && entry.members().any(|member| member.raft_id == own);
        !self.candidacy().elections_disabled()
            && env.read_catalog(|catalog| {
                catalog.first_voters(stream).is_some() && catalog.stream(stream).is_some_and(is_voter)
            })
    }

    fn candidacy(&self) -> Candidacy {
        self.read(|machine| machine.log().candidacy())
    }

    /// Returns when the replica has ended, or the Raft task has died or must restart.
    async fn drive(self: &Arc<Self>, group: &RaftGroup) {
        let mut watch = group.watch();
        let mut reported = self.read(|machine| machine.flush().persisted());
        let mut delayed_since: Option<Instant> = None;
        // The first pass finds out whether the replica has resumed after a possible loss.
        let mut awaits_readmission = true;
        loop {
            tokio::select! {
                () = self.log_task.notified() => {}
                () = async { self.log_task_soon.notified().await; sleep(LINGER).await } => {}
                () = async { sleep(QUORUM_POLL).await }, if delayed_since.is_some() => {}
                () = async { sleep(READMISSION_POLL).await }, if awaits_readmission => {}
                is_alive = watch.changed() => if !is_alive {
                    return;
                },
            }
            let (candidacy, persisted) = self.read(|machine| (machine.log().candidacy(), machine.flush().persisted()));
            if group.fatal().is_some() || self.status.has_ended() || matches!(candidacy, Candidacy::Restarting { .. }) {
                return;
            }
            let role_state = group.role_state();
            awaits_readmission = candidacy.elections_disabled() || self.recovery.quarantine.lock().is_some();
            if awaits_readmission {
                self.readmit_if_led(group, &role_state);
            }
            self.status.set_leader(role_state.leader.map(|leader| self.env.node_of(leader)));
            self.follow_role((role_state.role == Role::Leader).then_some(role_state.term));
            if role_state.role == Role::Leader && !self.propose_sealed(group).await {
                delayed_since.get_or_insert_with(Instant::now);
            } else if let Some(since) = delayed_since.take() {
                let ms = since.elapsed().as_millis();
                tracing::info!(stream = self.spec.name, ms, "proposals delayed: quorum unreachable");
            }
            if persisted > reported {
                reported = persisted;
                group.persisted_moved().await;
            }
        }
    }

    /// Enables elections and ends the quarantine, once an entry of the leader's term is applied. A majority then holds
    /// the leader's whole log. If this member campaigned any earlier, it could win with a shorter log.
    fn readmit_if_led(self: &Arc<Self>, group: &RaftGroup, role_state: &RoleState) {
        if role_state.leader.is_none() || self.read(|machine| machine.state().applied().term) != role_state.term {
            return;
        }
        self.turn(|machine, _| machine.enable_elections());
        group.stand_for_election(true);
        if self.recovery.quarantine.lock().take().is_some() {
            self.record_readmission();
        }
    }

    /// Proposes all sealed frames. False if the rest must wait for the quorum to answer again.
    async fn propose_sealed(self: &Arc<Self>, group: &RaftGroup) -> bool {
        while !delays_proposals(group) {
            let Some((term, ordinal, frame)) = self.turn(|machine, fx| machine.seal_for_raft(fx)) else { return true };
            let this = Arc::clone(self);
            let decided = move |verdict| this.turn(|machine, fx| machine.proposal_decided(term, ordinal, &verdict, fx));
            group.propose(term, frame, decided).await;
        }
        false
    }
}
