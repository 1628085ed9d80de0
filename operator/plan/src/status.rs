//! Computes `Stream.status` from the plan and the observation.
//!
//! Alerts page on `Ready`, so it covers only availability: the stream has a leader, has its configuration and
//! acknowledges publishes. A change in progress or a missing replica shows as `Reconciling`, and as `DurabilityInSync`
//! or `Recovered` being false.

mod blocked;
mod details;
mod floor;
mod loss;
mod overrides;
mod stalls;
mod warnings;
mod write;

use headwater_admin::config::is_in_memory;
use headwater_crds::{
    Condition, ConditionStatus, ConditionType, DurabilityStatus, FlushMode, FlushStatus, GoDuration, LastApplied,
    OperationStatus, Reason, ReplicaRole, ReplicaStatus, SnapshotStatus, Storage, StreamStatus, SyncMode,
};
use serde_json::Value;

use crate::desired::Desired;
use crate::observed::{GroupView, Observed, Reach, ReplicaView, ServerStream, StreamView};
use crate::rollout;
use crate::safety::{self, Acting, Progress};
use crate::step::{Plan, Step, WaitingOn};
use crate::switch::Switch;
use crate::time::Now;
use crate::wire::Durability;
use crate::wording::{self, BY_ITSELF, CHECK_NODES, CHECK_REPLICA, Kind};

pub use blocked::{
    account_not_found, awaiting_restore, cluster_not_found, cluster_trouble, invalid, refused, restore_not_found,
    unreachable,
};
#[doc(hidden)]
pub use blocked::{fallbacks, obstructed};
pub use details::{add_details, add_subjects};
#[doc(hidden)]
pub use details::{add_replays, keep_rejoining};
#[doc(hidden)]
pub use floor::cluster_floor_warning;
pub(crate) use loss::has_later_loss;
#[doc(hidden)]
pub use loss::{acknowledged_losses, with_empty_start};
#[doc(hidden)]
pub use overrides::{note_owners_pause, note_partial_pause};
#[doc(hidden)]
pub use warnings::sharing_warning;
pub use warnings::{copy_warning, resource_warnings, subject_warning};
pub use write::{INDEX_WRITE_BUSY_MS, INDEX_WRITE_LAG_MS, INDEX_WRITE_STEADY_MS, write_due};

/// The message of the conditions that replace a status which cannot be written.
pub(crate) const REJECTED: &str = "the API server rejects this object's status; see the condition ReconcileFailed";
/// What a status says of an in-memory stream, in place of its durability settings.
pub(crate) const IN_MEMORY: &str = "the stream lives in memory, so syncMode and allowAsyncFlush have no effect";
/// The promise of an in-memory stream. Like the weakest sync mode, it acknowledges what a quorum has in memory.
pub(crate) const IN_MEMORY_PROMISE: Durability =
    Durability { sync_mode: SyncMode::NoWait, sync_interval_ms: None, allow_async_flush: false };

/// The status that follows from the desired state, the observation and the plan.
pub fn report(
    desired: &Desired,
    observed: &Observed,
    plan: &Plan,
    previous: Option<&StreamStatus>,
    now: Now,
) -> StreamStatus {
    let server = match &observed.stream {
        StreamView::Present(server) => Some(server),
        StreamView::Absent | StreamView::Unknown { .. } => None,
    };
    let report =
        Report { kind: Kind::of(desired), desired, observed, plan, server, previous, at: now, now: now.to_string() };
    let mut status = report.status();
    if observed.stream != StreamView::Absent {
        details::keep_recoveries(&mut status, previous);
    }
    status
}

/// Carries the previous `DataLost` condition over, into a status that was made without the nodes.
fn keep_data_lost(conditions: &mut Vec<Condition>, old: &[Condition]) {
    conditions.extend(headwater_crds::conditions::find(old, ConditionType::DataLost).cloned());
}

struct Report<'a> {
    kind: Kind,
    desired: &'a Desired,
    observed: &'a Observed,
    plan: &'a Plan,
    server: Option<&'a ServerStream>,
    previous: Option<&'a StreamStatus>,
    at: Now,
    /// `at`, as conditions show it.
    now: String,
}

/// A condition's status, reason and message.
type Answer = (ConditionStatus, Reason, String);

const YES: ConditionStatus = ConditionStatus::True;
const NO: ConditionStatus = ConditionStatus::False;
const UNKNOWN: ConditionStatus = ConditionStatus::Unknown;

impl Report<'_> {
    fn status(&self) -> StreamStatus {
        let config = self.config_synced();
        let durability = self.durability();
        let recovered = self.recovered();
        let ready = self.ready(&config);
        let stalled = match self.plan.stalled() {
            Some(waiting) => self.wait(YES, waiting),
            None => match self.damage() {
                Some(lost) if self.plan.step.is_none() && self.plan.waiting.is_empty() => (
                    YES,
                    Reason::MessagesDamaged,
                    format!("{lost}; purge up to the last damaged message, or accept the loss"),
                ),
                _ => (NO, Reason::NotStalled, String::new()),
            },
        };
        let reconciling = self.reconciling(&stalled, &recovered);
        let mut conditions: Vec<Condition> = [
            (ConditionType::Ready, ready),
            (ConditionType::Reconciling, reconciling),
            (ConditionType::Stalled, stalled),
            (ConditionType::ConfigSynced, config.clone()),
            (ConditionType::Recovered, recovered),
            (ConditionType::DurabilityInSync, durability),
        ]
        .into_iter()
        .map(|(kind, (status, reason, text))| self.condition(kind, status, reason, text))
        .collect();
        conditions.extend(self.data_lost());
        self.keep_ready_during_edit(&mut conditions);
        self.report_cluster_stalls(&mut conditions);
        conditions.extend(self.floor_warning());
        self.report_lost_volume(&mut conditions);
        let ready_replicas = self.observed.voters().filter(|voter| voter.is_sound()).count();
        let applied = self.observed.replicas.iter().filter_map(|replica| {
            let marks = replica.watermarks?;
            Some(marks.applied.saturating_sub(marks.persisted))
        });
        StreamStatus {
            observed_generation: Some(self.desired.generation),
            name: Some(self.desired.name.clone()),
            account: self.previous.and_then(|previous| previous.account.clone()),
            leader: self.observed.leader().map(str::to_owned),
            promise: self.promise().map(durability_status),
            flush: self.flush(),
            commit_index: self.observed.group.as_ref().map(|group| index(group.committed)),
            max_persist_lag: applied.max().map(index),
            ready_replicas: self.server.map(|server| format!("{ready_replicas}/{}", server.replicas())),
            replicas: self.replicas(),
            operation: self.operation(),
            last_applied: self.last_applied(config.0 == YES),
            conditions,
            ..StreamStatus::default()
        }
    }

    fn old(&self) -> &[Condition] {
        self.previous.map(|previous| previous.conditions.as_slice()).unwrap_or_default()
    }

    fn condition(&self, kind: ConditionType, status: ConditionStatus, reason: Reason, text: String) -> Condition {
        let generation = self.desired.generation;
        let old = self.old();
        Condition::new(kind, status, reason.as_str(), text, generation, old, &self.now)
    }

    fn step(&self, status: ConditionStatus, reason: Reason, step: &Step) -> Answer {
        (status, reason, wording::step(self.kind, step))
    }

    fn wait(&self, status: ConditionStatus, waiting: &WaitingOn) -> Answer {
        (status, wording::wait_reason(waiting), wording::wait(self.kind, waiting))
    }

    fn absent(&self) -> Answer {
        (NO, Reason::StreamMissing, format!("the {} does not exist", self.kind.noun()))
    }

    /// The leader's view of the group, if a majority of the voters has answered. A leader that is cut off does not know
    /// that its successor has weakened the promise. Any majority includes a voter that knows of the later term.
    fn confirmed_group(&self) -> Option<&GroupView> {
        let knows_term = |voter: &&ReplicaView| voter.reach.is_reachable() && voter.role != ReplicaRole::Unknown;
        let is_confirmed = self.observed.voters().filter(knows_term).count() * 2 > self.observed.voters().count();
        self.observed.group.as_ref().filter(|_| is_confirmed)
    }

    fn is_in_memory(&self) -> bool {
        self.server.is_some_and(|server| is_in_memory(&server.config))
    }

    /// The nodes report the settings of an in-memory stream like any other's, although they have no effect.
    fn promise(&self) -> Option<Durability> {
        let group = self.confirmed_group()?;
        match (self.server, self.desired.new_config()) {
            (Some(server), _) if is_in_memory(&server.config) => Some(IN_MEMORY_PROMISE),
            // Only the catalog says whether a memory stream lives in memory.
            (None, Some(config)) if Desired::storage(config) == Storage::Memory => None,
            _ => Some(group.promise),
        }
    }

    fn config_synced(&self) -> Answer {
        match (&self.plan.step, &self.observed.stream) {
            (_, StreamView::Unknown { why }) => (UNKNOWN, Reason::ClusterUnreachable, why.clone()),
            (Some(step @ Step::CreateStream { .. }), _) => self.step(NO, Reason::Creating, step),
            (Some(step @ Step::UpdateStream { .. }), _) => self.step(NO, Reason::Updating, step),
            (Some(step @ Step::Adopt { .. }), _) => self.step(NO, Reason::Adopting, step),
            (Some(step @ Step::DeleteStream { .. }), _) => self.step(NO, Reason::Deleting, step),
            _ => {
                let differs = self.plan.waiting.iter().find(|waiting| {
                    matches!(
                        waiting,
                        WaitingOn::StreamMissing
                            | WaitingOn::TooFewNodes { .. }
                            | WaitingOn::AdoptionRefused { .. }
                            | WaitingOn::ImmutableField { .. }
                            | WaitingOn::DriftIgnored { .. }
                            | WaitingOn::ReplicasChange
                    )
                });
                if let Some(waiting) = differs {
                    return self.wait(NO, waiting);
                }
                self.config_compared()
            }
        }
    }

    /// `ConfigSynced` when the plan does not mention the configuration: it either matches, or changes are paused.
    fn config_compared(&self) -> Answer {
        let Some(server) = self.server else {
            return self.absent();
        };
        let adopted = !self.desired.manages(server) || server.owner.as_ref().is_some_and(|owner| owner.adopted);
        let wanted = self.desired.config_for(server, adopted);
        let mut changes = headwater_crds::jetstream::differences(&server.config, &wanted);
        changes.retain(|change| !headwater_crds::jetstream::is_bookkeeping(&change.field));
        if changes.is_empty() {
            let text = "the server's configuration equals the spec".to_owned();
            return (YES, Reason::InSync, text);
        }
        let fields = self.kind.fields(changes.iter().map(|change| change.field.as_str()));
        let reason = if self.desired.paused { Reason::Paused } else { Reason::Updating };
        (NO, reason, format!("differs: {fields}"))
    }

    fn ready(&self, config: &Answer) -> Answer {
        if let StreamView::Unknown { why } = &self.observed.stream {
            return (UNKNOWN, Reason::ClusterUnreachable, why.clone());
        }
        if self.server.is_none() {
            return match (&self.plan.step, self.plan.waiting.first()) {
                (Some(step @ Step::CreateStream { .. }), _) => self.step(NO, Reason::Creating, step),
                (_, Some(waiting)) => self.wait(NO, waiting),
                (_, None) => self.absent(),
            };
        }
        if self.desired.deleting {
            return (NO, Reason::Deleting, "the object is being deleted".to_owned());
        }
        let Some(group) = &self.observed.group else {
            let why = self.observed.no_leader.clone().unwrap_or_default();
            return (NO, Reason::NoLeader, format!("no leader: {why}"));
        };
        if let Err(why) = self.observed.serves() {
            return (NO, Reason::NoQuorum, why);
        }
        if let Some(why) = self.observed.no_room() {
            return (NO, Reason::VolumeFull, why);
        }
        if let Some(lost) = self.damage() {
            return (NO, Reason::MessagesDamaged, format!("all other messages are available: {lost}"));
        }
        if config.0 != YES {
            // Drift that the update policy or a pause leaves uncorrected does not make the stream unready. Nor does a
            // pending change of replica count, because all other fields are applied before it.
            let other_size =
                |waiting: &WaitingOn| matches!(waiting, WaitingOn::TooFewNodes { .. } | WaitingOn::ReplicasChange);
            let resizes = matches!(&self.plan.step, Some(Step::UpdateStream { changes, .. })
                if changes.iter().all(|change| change.field == "num_replicas"));
            let tolerated = config.1 == Reason::DriftIgnored
                || config.1 == Reason::Paused
                || resizes
                || self.plan.waiting.iter().any(other_size);
            if !tolerated {
                let reason = match config.1 {
                    Reason::Adopting | Reason::Updating | Reason::Rolling => Reason::ConfigNotApplied,
                    other => other,
                };
                return (NO, reason, config.2.clone());
            }
            return (YES, config.1, config.2.clone());
        }
        let promise = self.confirmed_group().map(|group| wording::durability(group.promise, None));
        let promise = match promise {
            _ if self.is_in_memory() => format!("; {IN_MEMORY}"),
            Some(promise) => format!("; durability is {promise}"),
            None => String::new(),
        };
        let text = format!("{} leads in term {}{promise}", group.leader, group.term);
        (YES, Reason::Available, text)
    }

    fn reconciling(&self, stalled: &Answer, recovered: &Answer) -> Answer {
        if stalled.0 == YES {
            return (NO, stalled.1, stalled.2.clone());
        }
        if self.desired.paused {
            return self.wait(NO, &WaitingOn::Paused);
        }
        if let Some(step) = &self.plan.step {
            let reason = match step {
                Step::CreateStream { .. } => Reason::Creating,
                Step::UpdateStream { .. } => Reason::Updating,
                Step::Adopt { .. } => Reason::Adopting,
                Step::DeleteStream { .. } => Reason::Deleting,
                Step::ProposeDurability { .. } => Reason::Proposing,
                Step::GrantDurability { .. } | Step::TransferLeadership { .. } => Reason::Rolling,
            };
            return match Switch::of(step, self.observed) {
                Some(switch) => (YES, reason, switch.planned()),
                None => self.step(YES, reason, step),
            };
        }
        let awaited: Vec<&WaitingOn> =
            self.plan.waiting.iter().filter(|waiting| !matches!(waiting, WaitingOn::DriftIgnored { .. })).collect();
        if let Some(first) = awaited.first() {
            let texts: Vec<String> = awaited.iter().map(|waiting| wording::wait(self.kind, waiting)).collect();
            return (YES, wording::wait_reason(first), texts.join("; "));
        }
        // Damaged messages do not recover, so they are nothing to wait for.
        if recovered.0 == NO && recovered.1 != Reason::MessagesDamaged {
            let advice = match recovered.1 {
                Reason::ReplicaFailed => CHECK_REPLICA,
                Reason::ReplicaMissing => CHECK_NODES,
                _ => BY_ITSELF,
            };
            return (YES, recovered.1, format!("{}; {advice}", recovered.2));
        }
        if let Some(why) = self.observed.no_room() {
            return (YES, Reason::VolumeFull, why);
        }
        (NO, Reason::Converged, "no change is in progress".to_owned())
    }

    fn recovered(&self) -> Answer {
        if self.observed.replicas.is_empty() {
            let why = self.observed.no_leader.clone().unwrap_or_default();
            return (UNKNOWN, Reason::Unknown, why);
        }
        let mut reason = Reason::AllRecovered;
        let mut texts = Vec::new();
        let has_former_voter = |node: &str| self.observed.voters().any(|voter| voter.node == node);
        for replica in self.by_node() {
            match &replica.reach {
                Reach::Unreachable { why } => {
                    reason = worse(reason, Reason::ReplicaMissing);
                    texts.push(format!("{} does not answer: {why}", replica.node));
                }
                Reach::Reachable if replica.phase.serves() && !replica.voter && has_former_voter(&replica.node) => {
                    reason = worse(reason, Reason::ReplicaRecovering);
                    texts.push(format!("{} has a new replica, which does not vote yet", replica.node));
                }
                Reach::Reachable if replica.phase.serves() => {}
                Reach::Reachable => {
                    let kind = if crate::observed::failed(replica.phase) {
                        Reason::ReplicaFailed
                    } else {
                        Reason::ReplicaRecovering
                    };
                    reason = worse(reason, kind);
                    let why = replica.phase_why.as_deref().map(|why| format!(": {why}"));
                    let why = why.unwrap_or_default();
                    texts.push(format!("{} is {}{why}", replica.node, replica.phase.as_str()));
                }
            }
        }
        if let Some(lost) = self.damage() {
            let reason = if texts.is_empty() { Reason::MessagesDamaged } else { reason };
            texts.push(lost);
            return (NO, reason, texts.join("; "));
        }
        if texts.is_empty() {
            let text = format!("{} of {0} replicas", self.by_node().count());
            return (YES, Reason::AllRecovered, text);
        }
        (NO, reason, texts.join("; "))
    }

    fn acting(&self) -> Option<(Acting, &GroupView, &ServerStream)> {
        let server = self.server?;
        let group = self.confirmed_group()?;
        // A stream of one replica has a Raft log while it moves or shrinks. Only a Raft leader hears from a quorum.
        let has_raft_log = self.observed.replicas.len() > 1 || group.quorum_acked_ms.is_some();
        let configured = rollout::acting(server);
        let replicas = configured.replicas.max(if has_raft_log { 2 } else { 1 });
        Some((Acting { replicas, ..configured }, group, server))
    }

    fn durability(&self) -> Answer {
        let Some((acting, group, server)) = self.acting() else {
            let unconfirmed = self.observed.leader().filter(|_| self.server.is_some());
            let unconfirmed =
                unconfirmed.map(|leader| format!("too few voters answer to confirm that {leader} still leads"));
            let why = self.observed.no_leader.clone().or(unconfirmed).unwrap_or_default();
            return (UNKNOWN, Reason::Unknown, why);
        };
        // If a new configuration is about to be applied, compare with that one. Otherwise `kubectl wait` would succeed
        // while the old durability is still in force.
        let is_held = self.desired.paused && self.desired.update == headwater_crds::UpdatePolicy::Enforce;
        let held = is_held.then(|| self.desired.config_for(server, crate::policy::is_adopted(self.desired, server)));
        let config = match &self.plan.step {
            Some(Step::UpdateStream { config, .. } | Step::Adopt { config, .. }) => config,
            _ => held.as_ref().unwrap_or(&server.config),
        };
        let target = Durability::target(config, group.desired).acting(acting.storage, acting.replicas);
        if !acting.same(target, group.desired) {
            let current = group.desired.acting(acting.storage, acting.replicas);
            let text = format!("the change to {} has not started yet", wording::durability(target, Some(current)));
            return (NO, if self.desired.paused { Reason::Paused } else { Reason::Proposing }, text);
        }
        let mut texts = Vec::new();
        let mut reason = Reason::InSync;
        for voter in self.observed.voters() {
            let stage = match safety::progress(voter, group, acting) {
                Progress::Done => continue,
                // An unreachable voter restarts with the durability that the Raft log records for it.
                Progress::Settling if !voter.reach.is_reachable() && recorded(voter, group, acting) => {
                    continue;
                }
                Progress::Moving => {
                    reason = Reason::Draining;
                    "is flushing"
                }
                Progress::Settling => "has not reported the change yet",
                Progress::Pending => "is waiting for its turn",
            };
            if reason == Reason::InSync {
                reason = Reason::Rolling;
            }
            texts.push(format!("{} {stage}", voter.node));
        }
        if texts.is_empty() {
            let text = match self.is_in_memory() {
                true => IN_MEMORY.to_owned(),
                false => format!("every voter uses {}", wording::durability(target, None)),
            };
            return (YES, Reason::InSync, text);
        }
        (NO, reason, format!("changing to {}: {}", wording::durability(target, None), texts.join(", ")))
    }

    fn flush(&self) -> Option<FlushStatus> {
        let (acting, group, _) = self.acting()?;
        let lagging = group.promise.acting(acting.storage, acting.replicas).allow_async_flush;
        let wanted = group.desired.acting(acting.storage, acting.replicas).allow_async_flush;
        let mode = match (lagging, wanted) {
            (true, true) => FlushMode::Async,
            (false, _) => FlushMode::Sync,
            (true, false) => FlushMode::Draining,
        };
        let draining = mode == FlushMode::Draining;
        let earlier = self
            .previous
            .and_then(|previous| previous.flush.as_ref())
            .filter(|flush| flush.mode == FlushMode::Draining)
            .and_then(|flush| flush.started_at.clone());
        let past = self.observed.voters().filter(|voter| match (group.barrier, voter.persisted()) {
            (Some(barrier), Some(persisted)) => persisted >= barrier,
            (None, _) => true,
            (Some(_), None) => false,
        });
        Some(FlushStatus {
            mode,
            note: flush_note(group.desired, acting, self.is_in_memory()),
            barrier_index: group.barrier.filter(|_| draining).map(index),
            started_at: draining.then(|| earlier.unwrap_or_else(|| self.now.clone())),
            replicas_past_barrier: draining.then(|| count(past.count())),
            replicas_total: draining.then(|| count(self.observed.voters().count())),
        })
    }

    /// One replica for each node. A node that refills its replica is both the former voter and a learner, and the one
    /// that answers stands for it.
    fn by_node(&self) -> impl Iterator<Item = &ReplicaView> {
        let nodes = self.observed.replicas.chunk_by(|a, b| a.node == b.node);
        nodes.filter_map(|members| members.iter().max_by_key(|member| member.reach.is_reachable()))
    }

    fn replicas(&self) -> Vec<ReplicaStatus> {
        let desired = self.observed.group.as_ref().map(|group| group.desired);
        self.by_node()
            .map(|replica| {
                let marks = replica.watermarks;
                let known = replica.reach.is_reachable();
                ReplicaStatus {
                    node: replica.node.clone(),
                    pod: replica.pod.clone(),
                    role: if known { replica.role } else { ReplicaRole::Unknown },
                    applied_index: marks.map(|marks| index(marks.applied)),
                    persisted_index: marks.map(|marks| index(marks.persisted)),
                    synced_index: marks.map(|marks| index(marks.synced)),
                    snapshot: replica.snapshot.map(|snapshot| SnapshotStatus {
                        index: index(snapshot.index),
                        r#async: snapshot.r#async,
                        missing: index(snapshot.missing),
                    }),
                    phase: replica.phase,
                    message: match &replica.reach {
                        Reach::Unreachable { why } => Some(why.clone()),
                        Reach::Reachable => replica.phase_why.clone(),
                    },
                    desired: desired.map(durability_status),
                    effective: replica.effective.map(durability_status),
                    boot_id: replica.boot_id.clone(),
                    observed_at: Some(replica.at.to_string()),
                }
            })
            .collect()
    }

    fn operation(&self) -> Option<OperationStatus> {
        let step = self.plan.step.as_ref()?;
        let mut operation = OperationStatus {
            r#type: step.kind().to_owned(),
            node: step.node().map(str::to_owned),
            generation: step.generation().map(index),
            fence: None,
            started_at: None,
        };
        // The same step again is still the same operation.
        let earlier = self.previous.and_then(|previous| previous.operation.as_ref()).filter(|earlier| {
            earlier.r#type == operation.r#type
                && earlier.node == operation.node
                && earlier.generation == operation.generation
        });
        operation.fence = earlier.and_then(|earlier| earlier.fence);
        operation.started_at =
            earlier.and_then(|earlier| earlier.started_at.clone()).or_else(|| Some(self.now.clone()));
        Some(operation)
    }

    fn last_applied(&self, synced: bool) -> Option<LastApplied> {
        let earlier = self.previous.and_then(|previous| previous.last_applied.clone());
        let Some(server) = self.server.filter(|server| synced && self.desired.manages(server)) else {
            return earlier;
        };
        let config_hash = fingerprint(&server.config);
        match earlier {
            Some(earlier)
                if earlier.config_hash == config_hash && earlier.created.as_deref() == Some(&server.created) =>
            {
                Some(earlier)
            }
            _ => Some(LastApplied { config_hash, time: self.now.clone(), created: Some(server.created.clone()) }),
        }
    }
}

/// The more severe of two reasons.
fn worse(a: Reason, b: Reason) -> Reason {
    let rank = |reason| match reason {
        Reason::ReplicaFailed => 3,
        Reason::ReplicaMissing => 2,
        Reason::ReplicaRecovering => 1,
        _ => 0,
    };
    if rank(b) > rank(a) { b } else { a }
}

/// Whether the Raft log records that the voter has switched to the desired durability.
fn recorded(voter: &ReplicaView, group: &GroupView, acting: Acting) -> bool {
    voter.recorded.is_some_and(|recorded| recorded.granted.is_none() && acting.same(recorded.effective, group.desired))
}

/// Whether a status is that of an in-memory stream. It cannot tell while the stream has no leader.
pub(crate) fn shows_in_memory(status: &StreamStatus) -> bool {
    status.flush.as_ref().is_some_and(|flush| flush.note.as_deref() == Some(IN_MEMORY))
}

fn flush_note(desired: Durability, acting: Acting, lives_in_memory: bool) -> Option<String> {
    let text = if lives_in_memory {
        IN_MEMORY
    } else if acting.storage == Storage::Memory {
        "allowAsyncFlush has no effect: a memory stream never waits for its files"
    } else if acting.replicas <= 1 {
        "allowAsyncFlush has no effect: with one replica there is no Raft log for the store to lag behind"
    } else if desired.sync_mode == SyncMode::NoWait && !desired.allow_async_flush {
        "allowAsyncFlush: false has no effect: syncMode noWait implies asynchronous flush"
    } else {
        return None;
    };
    Some(text.to_owned())
}

fn durability_status(durability: Durability) -> DurabilityStatus {
    DurabilityStatus {
        sync_mode: durability.sync_mode,
        sync_interval: durability.sync_interval_ms.map(|ms| GoDuration::from_millis(ms).to_string()),
        allow_async_flush: durability.allow_async_flush,
    }
}

/// Kubernetes integers are signed. No log reaches an index beyond 2^63.
fn index(index: u64) -> i64 {
    i64::try_from(index).unwrap_or(i64::MAX)
}

fn count(n: usize) -> i32 {
    i32::try_from(n).unwrap_or(i32::MAX)
}

/// FNV-1a over the canonical text. It detects changes, and is not a secure hash.
fn fingerprint(config: &Value) -> String {
    let mut hash: u64 = 0xcbf2_9ce4_8422_2325;
    for byte in canonical(config).bytes() {
        hash = (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    }
    format!("{hash:016x}")
}

/// JSON with sorted keys, whatever order the map type keeps.
fn canonical(value: &Value) -> String {
    match value {
        Value::Object(map) => {
            let sorted: std::collections::BTreeMap<&String, String> =
                map.iter().map(|(key, value)| (key, canonical(value))).collect();
            let fields: Vec<String> = sorted.iter().map(|(k, v)| format!("{k:?}:{v}")).collect();
            format!("{{{}}}", fields.join(","))
        }
        Value::Array(items) => {
            let items: Vec<String> = items.iter().map(canonical).collect();
            format!("[{}]", items.join(","))
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => value.to_string(),
    }
}
