//! [`RaftGroup`], this node's member of one Raft group: starts it, proposes entries, changes the membership, reports
//! its state and stops it.
//!
//! `persisted` is the last entry that the replica's checkpoint covers. An idle group *sleeps*: keepalives between nodes
//! replace its heartbeats (see `sleep`). A member's *supervisor* is the task that watches it. If openraft stops, a
//! stream's supervisor reopens the member, and the catalog's restarts the node.

mod lease;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use headwater_core::ids::{GroupId, LogIndex, RaftNodeId, Term};
use headwater_storage::disk::Disk;
use headwater_storage::wal::Wal;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::network::{NetSnapshot, RaftNetworkFactory};
use openraft::{ChangeMembers, EntryPayload, Precondition, ServerState, SnapshotPolicy};
use tokio::sync::oneshot;

use super::clock::BootInstant;
use super::containment::{Containment, uncontained};
use super::elections::VoteSyncs;
use super::log_pins::LogPins;
use super::log_reads::LogReads;
use super::log_store::{EffectiveSync, LogStore};
use super::machine::{Machine, Raft, Replica, SnapshotBody};
use super::member::{Incoming, Member};
use super::member_state::MemberState;
use super::network::{Factory, RaftNet};
use super::receiver::Receiver;
use super::sleep_state::Contact;
use super::timing::Timing;
use super::types::*;

/// After all nodes have restarted, no group has a leader. Instead of waiting for an election timeout, the members of a
/// group campaign one after the other, this far apart.
const CAMPAIGN_STAGGER: Duration = Duration::from_millis(120);
/// How many more rounds the members campaign once the old leader's lease, which a restarted follower still honors, has
/// expired. After that, the ordinary election timeouts take over.
const CAMPAIGN_ROUNDS: u32 = 3;

/// The pause before the proposal that follows a rejected one. A leader that has no quorum or is transferring leadership
/// rejects at once, and the proposer's retries would otherwise occupy the data thread.
const REJECTION_BACKOFF: Duration = Duration::from_millis(10);

/// How often a leadership transfer checks whether this member's vote waits for a hung disk.
const STUCK_POLL: Duration = Duration::from_millis(10);

/// The capacity of a group's request channel, so large that it never fills. Each sender has its own limit. A request
/// that had to wait for capacity could be overtaken by the next one, and openraft would mistake that for a truncated
/// log.
const API_CHANNEL: u64 = 1 << 20;

fn config(kind: GroupKind, group: GroupId, log_entries_to_keep: u64) -> openraft::Config {
    let timing = Timing::of(kind);
    openraft::Config {
        cluster_name: format!("group-{group}"),
        // openraft also uses this as a heartbeat's timeout. `pace` triggers heartbeats at least this often.
        heartbeat_interval: timing.heartbeat_timeout,
        heartbeat_min_interval: Some(timing.heartbeat_min_interval),
        election_timeout_min: timing.election_min,
        election_timeout_max: timing.election_max,
        enable_pre_vote: Some(true),
        // A restarted leader must not campaign at once, which would bypass `stand_for_election`.
        enable_leader_restore: Some(false),
        // A follower whose log has shrunk ends the leader's Raft task, which restarts without assumptions about its
        // followers. openraft checks this in a debug assertion, which release builds keep for that reason (ADR 4).
        allow_log_reversion: Some(false),
        quorum_loss_probe_interval: None,
        // Only checkpoints trigger snapshots. The size of the log never does.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: log_entries_to_keep,
        purge_batch_size: (log_entries_to_keep / 4).max(1),
        max_payload_entries: 256,
        max_append_entries: Some(1024),
        api_channel_size: Some(API_CHANNEL),
        notification_channel_size: Some(1024),
        // A full channel blocks the group and its heartbeats, and commits queue here while a large entry is applied.
        state_machine_channel_size: Some(1 << 14),
        // Six buffers of this size are allocated for statistics that are turned off.
        log_stage_capacity: Some(1),
        ..openraft::Config::default()
    }
}

fn index(id: &Option<LogId>) -> u64 {
    id.as_ref().map_or(0, openraft::LogId::index)
}

/// What a group member is started from.
pub struct GroupParams {
    pub kind: GroupKind,
    pub group: GroupId,
    pub raft_id: RaftNodeId,
    pub wal: Wal,
    pub sync: Arc<EffectiveSync>,
    pub replica: Arc<dyn Replica>,
    pub net: RaftNet,
    pub receiver: Receiver,
    /// The directory in which incoming snapshots are assembled.
    pub staging: PathBuf,
    /// The replica's directory, if an incoming snapshot may reuse its blocks.
    pub own_files: Option<PathBuf>,
}

/// Why a member did not start. The data is left as it is.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(
        "the Raft log of group {group} was purged up to {purged}, past the store's {persisted}: \
         the checkpoint that covered the entries in between is missing"
    )]
    PurgedPastPersisted { group: GroupId, purged: u64, persisted: u64 },
    #[error("group {group} did not start: {why}")]
    Raft { group: GroupId, why: String },
}

/// The outcome of one proposal.
#[derive(Debug)]
pub enum Proposed {
    Applied,
    /// Rejected before it was appended, so it never takes effect.
    Refused,
    /// It may or may not take effect.
    Unknown,
}

/// Why a write did not complete.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    #[error("not the leader")]
    NotLeader,
    #[error("outcome unknown: {0}")]
    Unknown(String),
}

/// The log and the state machine that one member's openraft instance runs on.
pub(super) struct Storage {
    pub(super) kind: GroupKind,
    pub(super) group: GroupId,
    pub(super) raft_id: RaftNodeId,
    pub(super) wal: Wal,
    pub(super) sync: Arc<EffectiveSync>,
    pub(super) replica: Arc<dyn Replica>,
    /// Set when the member is shut down.
    pub(super) closed: Arc<AtomicBool>,
    pub(super) log_entries_to_keep: u64,
    pub(super) vote_syncs: VoteSyncs,
    pub(super) pins: LogPins,
    pub(super) reads: Arc<LogReads>,
}

/// Starts openraft on a member's storage and `net`.
pub(super) async fn open_raft<N>(storage: Storage, net: N) -> Result<Raft, StartError>
where
    N: RaftNetworkFactory<TypeConfig>,
    N::Network: NetSnapshot<TypeConfig, SnapshotData = SnapshotBody>,
{
    let Storage { kind, group, raft_id, wal, sync, replica, closed, log_entries_to_keep, vote_syncs, pins, reads } =
        storage;
    let fail = |why: String| StartError::Raft { group, why };

    // The log must not be purged past the store (I-4). Left to openraft, that is an error in one case, and a panic at
    // the first apply in another.
    let persisted = replica.recovered().0.map_or(0, |p| p.index.get());
    let found = wal.group(group);
    let purged = found.as_ref().and_then(|f| f.purged).map_or(0, |p| p.index.get());
    if purged > persisted {
        return Err(StartError::PurgedPastPersisted { group, purged, persisted });
    }

    let files = Arc::clone(&replica);
    let persisted = Arc::new(move || files.snapshot().map_or(LogIndex::new(0), |head| head.at.index));
    let found = match replica.recovered().0 {
        Some(at) if uncontained(|| drop_conflicting_log(&wal, group, at)).map_err(|e| fail(e.to_string()))? => {
            wal.group(group)
        }
        _ => found,
    };
    let mut log = LogStore::open(wal, group, found.as_ref(), sync, persisted).map_err(|e| fail(e.to_string()))?;
    log.vote_syncs = vote_syncs;
    let files = Arc::clone(&replica);
    log.sideload = Arc::new(move |entries, need| files.sideload(entries, need));
    let config = config(kind, group, log_entries_to_keep).validate().map_err(|e| fail(e.to_string()))?;
    let mut machine = Machine::new(replica, closed);
    machine.pins = Some((group, pins));
    machine.log = Some(log.clone());
    // Streams may wait for the catalog, so it never waits for them. That adds one chunk to the bound.
    machine.reads = matches!(kind, GroupKind::Stream).then_some(reads);
    Raft::new(raft_id.get(), Arc::new(config), net, log, machine).await.map_err(|e| fail(e.to_string()))
}

/// Drops the log if its entry at the checkpoint's position `at` is from another term, or if it ends before `at` in a
/// later term. Returns whether it did.
///
/// Such a checkpoint came from a leader as a snapshot, and this member's conflicting entries were never committed.
/// openraft would have removed them after the install, but the process ended first. At its start, it purges only a log
/// whose last position is lower than `at`, and it compares terms first.
fn drop_conflicting_log(wal: &Wal, group: GroupId, at: LogPos) -> std::io::Result<bool> {
    let Some(log) = wal.group(group) else { return Ok(false) };
    let Some(last) = log.last.filter(|_| log.purged.is_none_or(|purged| purged.index < at.index)) else {
        return Ok(false);
    };
    let missing = || std::io::Error::other(format!("the Raft log of group {group} has no entry {}", at.index));
    let conflicts = match last.index < at.index {
        true => last.term > at.term,
        false => wal.position(group, at.index).ok_or_else(missing)?.term != at.term,
    };
    if !conflicts {
        return Ok(false);
    }
    tracing::warn!(%group, index = %at.index, "truncating the Raft log, which conflicts with the received snapshot");
    if last.index >= at.index {
        wal.truncate_after(group, at.index.get().checked_sub(1).map(LogIndex::new)).map_err(std::io::Error::other)?;
    }
    wal.purge(group, at).map_err(std::io::Error::other)?;
    Ok(true)
}

/// This node's member of one Raft group. Clones refer to the same member.
#[derive(Clone)]
pub struct RaftGroup {
    raft: Raft,
    receiver: Receiver,
    net: Arc<RaftNet>,
    kind: GroupKind,
    group: GroupId,
    raft_id: RaftNodeId,
    shared: Arc<MemberState>,
    incoming: Arc<Incoming>,
    closed: Arc<AtomicBool>,
    was_rejected: Arc<AtomicBool>,
    containment: Containment,
    pins: LogPins,
}

impl RaftGroup {
    /// Opens the member. Before it returns, it applies the entries after [`Replica::recovered`] up to the commit index
    /// that the WAL has saved, if any.
    pub async fn start(params: GroupParams) -> Result<Self, StartError> {
        // An `async fn` is compiled in each crate that awaits it. Behind this box, openraft is compiled once, here.
        #[inline(never)]
        fn boxed(params: GroupParams) -> BoxFuture<'static, Result<RaftGroup, StartError>> {
            Box::pin(RaftGroup::open(params))
        }
        boxed(params).await
    }

    async fn open(params: GroupParams) -> Result<Self, StartError> {
        let GroupParams { kind, group, raft_id, wal, sync, replica, net, receiver, staging, own_files } = params;
        let shared = Arc::new(MemberState::new(receiver.liveness(), replica.tags()));
        // Does nothing unless a corrupt WAL tail may have cost this member acknowledged entries or votes.
        let raised = shared.floor.raise(&wal, kind, group, raft_id).await;
        raised.map_err(|error| StartError::Raft { group, why: error.to_string() })?;
        let wal_in_doubt = wal.doubt(group).map(|_| wal.clone());
        let factory = Factory { net: net.clone(), group, kind, shared: Arc::clone(&shared), wal: wal.clone() };
        let closed = Arc::<AtomicBool>::default();
        let member = Arc::clone(&replica);
        let pins = net.transfers.pins.clone();
        let storage = Storage {
            kind,
            group,
            raft_id,
            wal,
            sync,
            replica,
            closed: Arc::clone(&closed),
            log_entries_to_keep: net.log_entries_to_keep,
            vote_syncs: shared.vote_syncs.clone(),
            pins: pins.clone(),
            reads: Arc::clone(&net.log_reads),
        };
        let containment = Containment::default();
        let opened = containment.clone().run(open_raft(storage, factory)).await;
        let raft = opened.map_err(|_| StartError::Raft { group, why: containment.panic().unwrap_or_default() })??;
        // The metrics include when the leader was last heard. Without this filter, each append would wake every
        // watcher.
        raft.server_metrics().wake_only_for(|m| {
            let members = (*m.membership_config.log_id(), *m.committed_membership_config.log_id());
            (m.vote, m.state, m.current_leader, members)
        });
        // These repeat a part of the full metrics, and would be compared and copied several times for each entry.
        raft.data_metrics().freeze();
        let (incoming, net) = (Incoming::new(staging, own_files), Arc::new(net));
        receiver.add(
            group,
            Member {
                id: raft_id,
                kind,
                raft: raft.clone(),
                replica: member,
                shared: Arc::clone(&shared),
                incoming: Arc::clone(&incoming),
                net: Arc::clone(&net),
            },
        );
        if let Some((member, wal)) = receiver.member(group, raft_id).zip(wal_in_doubt) {
            spawn(super::doubt_poll::resolve(member, wal, group));
        }
        let was_rejected = Arc::default();
        Ok(Self {
            raft,
            receiver,
            net,
            kind,
            group,
            raft_id,
            shared,
            incoming,
            closed,
            was_rejected,
            containment,
            pins,
        })
    }

    pub fn group(&self) -> GroupId {
        self.group
    }

    pub fn raft_id(&self) -> RaftNodeId {
        self.raft_id
    }

    /// Bootstraps the group with these voters. Only the first call on an empty group has an effect.
    pub async fn initialize(&self, voters: BTreeSet<RaftNodeId>) -> Result<(), GroupError> {
        let members: std::collections::BTreeMap<u64, openraft::EmptyNode> =
            voters.into_iter().map(|v| (v.get(), openraft::EmptyNode::new())).collect();
        match self.raft.initialize(members).await {
            Ok(()) | Err(RaftError::APIError(openraft::errors::InitializeError::NotAllowed(_))) => Ok(()),
            Err(e) => Err(e.into()),
        }
    }

    /// How long ago a leader was last heard in this boot.
    pub fn leader_heard(&self) -> Option<Duration> {
        self.shared.since_leader_heard()
    }

    /// Makes this leader tell its followers of commits at once, for as long as they may serve reads.
    pub fn expect_follower_reads(&self, time: Duration) {
        self.shared.follower_reads.expect(time);
    }

    /// The highest commit index that this member has sent to a follower, which may apply it before this member does.
    /// The heartbeat that puts the group to sleep does not count, because it reports only what is applied here.
    #[doc(hidden)]
    pub fn sent_commit(&self) -> LogIndex {
        LogIndex::new(self.shared.sent_commit())
    }

    /// Whether keepalives stand in for the group's heartbeats, because it is idle.
    pub fn is_asleep(&self) -> bool {
        self.shared.sleep.is_asleep()
    }

    /// Wakes the group if it sleeps. A leader must be awake before it proposes, changes members or transfers
    /// leadership, because openraft does not count keepalives towards its lease.
    async fn wake_leader(&self) {
        if let Some(member) = self.receiver.member(self.group, self.raft_id) {
            Box::pin(self.receiver.sleepers.wake_leader(self.group, &member)).await;
        }
    }

    /// Sets whether an election timeout makes this member campaign. Either way it grants votes, follows a leader and
    /// accepts a leadership transfer, for which it needs the whole log of that leader.
    pub fn stand_for_election(&self, may: bool) {
        self.shared.allow_elections(&self.raft, self.kind, may);
    }

    /// Shortens the first election after a start. The voters campaign in turn, in an order that differs from group to
    /// group. This member stops once it leads or hears a leader, when `may` returns false, or after a few rounds.
    ///
    /// Each attempt is a pre-vote, so it has no effect if there is a leader or this member's log is too short to win.
    pub async fn campaign_at_start(self, may: impl Fn() -> bool + Send) {
        let voters: Vec<u64> =
            self.raft.metrics().borrow_watched().membership_config.membership().voter_ids().collect();
        let (Some(place), Ok(count)) =
            (voters.iter().position(|id| *id == self.raft_id.get()), u32::try_from(voters.len()))
        else {
            return;
        };
        let turn = (place as u64 + self.group.get()) % u64::from(count.max(1));
        let mut wait = CAMPAIGN_STAGGER * (1 + u32::try_from(turn).unwrap_or(0));
        let rounds_in_lease = u128::from(Timing::of(self.kind).election_max) / (CAMPAIGN_STAGGER * count).as_millis();
        for _ in 0..rounds_in_lease + u128::from(CAMPAIGN_ROUNDS) {
            tokio::time::sleep(wait).await;
            let led = self.state().role == Role::Leader
                || self.shared.heard_leader_within(CAMPAIGN_STAGGER * CAMPAIGN_ROUNDS * count);
            if led || !may() || self.shared.awaits_slow_election() || self.raft.trigger().elect(true).await.is_err() {
                return;
            }
            wait = CAMPAIGN_STAGGER * count;
        }
    }

    /// The released name of [`campaign_at_start`](Self::campaign_at_start).
    #[doc(hidden)]
    pub async fn stand_early(self, may: impl Fn() -> bool + Send) {
        self.campaign_at_start(may).await;
    }

    pub async fn is_initialized(&self) -> bool {
        self.raft.is_initialized().await.unwrap_or(false)
    }

    /// Proposes a frame for exactly this term; `done` is called once, on the data thread.
    pub async fn propose(&self, term: Term, frame: Bytes, done: impl FnOnce(Proposed) + Send + 'static) {
        // If the group falls asleep just after this check, the entry wakes its followers, and they wake the leader.
        if !self.shared.sleep.is_awake() {
            self.wake_leader().await;
        }
        if self.was_rejected.load(Ordering::Relaxed) {
            tokio::time::sleep(REJECTION_BACKOFF).await;
            self.was_rejected.store(false, Ordering::Relaxed);
        }
        let was_rejected = Arc::clone(&self.was_rejected);
        let responder = CallbackResponder::new(move |result: Option<openraft::raft::ClientWriteResult<TypeConfig>>| {
            was_rejected.store(!matches!(result, Some(Ok(_))), Ordering::Relaxed);
            done(match result {
                Some(Ok(_)) => Proposed::Applied,
                Some(Err(ClientWriteError::ForwardToLeader(_))) => Proposed::Refused,
                Some(Err(_)) | None => Proposed::Unknown,
            });
        });
        if let Err(error) = self.raft.write(Command(frame)).responder(responder).with_leader(term.get()).await {
            tracing::warn!(group = %self.group, %error, "the group does not take proposals");
        }
    }

    /// Writes one command and waits until it is applied here.
    pub async fn write(&self, command: Bytes) -> Result<Bytes, WriteError> {
        self.wake_leader().await;
        let (tx, rx) = oneshot::channel();
        let responder = CallbackResponder::new(move |result| {
            // The waiter may have timed out.
            let _gone = tx.send(result);
        });
        self.raft.write(Command(command)).responder(responder).await.map_err(|e| WriteError::Unknown(e.to_string()))?;
        match rx.await {
            Ok(Some(Ok(response))) => Ok(response.data.0),
            Ok(Some(Err(ClientWriteError::ForwardToLeader(_)))) => Err(WriteError::NotLeader),
            Ok(Some(Err(e))) => Err(WriteError::Unknown(e.to_string())),
            Ok(None) | Err(_) => Err(WriteError::Unknown("the group stopped".to_owned())),
        }
    }

    /// This member's role, leader and term. Much cheaper than [`RaftGroup::state`].
    pub fn role_state(&self) -> RoleState {
        self.role_state_in(&self.raft.metrics().borrow_watched())
    }

    /// The released name of [`role_state`](Self::role_state).
    #[doc(hidden)]
    pub fn standing(&self) -> RoleState {
        self.role_state()
    }

    /// The keepalives that followers have answered in the current term. Empty unless this member leads.
    fn keepalives(&self, m: &openraft::RaftMetrics<TypeConfig>) -> Contact {
        let contact = (m.state == ServerState::Leader).then(|| self.shared.sleep.contact());
        contact.filter(|contact| contact.term.get() == m.current_term).unwrap_or_default()
    }

    fn role_state_in(&self, m: &openraft::RaftMetrics<TypeConfig>) -> RoleState {
        // A member with a hung disk has left its term, although openraft cannot report that.
        if let Some(term) = self.shared.vote_syncs.stuck_term().filter(|term| *term > m.current_term)
            && m.state != ServerState::Shutdown
        {
            let role = if m.state == ServerState::Learner { Role::Learner } else { Role::Follower };
            return RoleState { role, leader: None, term: Term::new(term), quorum_ack_ms: None };
        }
        RoleState {
            role: match m.state {
                ServerState::Leader => Role::Leader,
                ServerState::Follower => Role::Follower,
                ServerState::Candidate => Role::Candidate,
                ServerState::Learner => Role::Learner,
                ServerState::Shutdown => Role::Stopped,
            },
            // openraft reports the last leader until an election starts, however long that leader has been silent.
            leader: m
                .current_leader
                .filter(|id| {
                    *id == self.raft_id.get()
                        || self.shared.heard_leader_within(Duration::from_millis(QUORUM_SILENT_MS))
                })
                .map(RaftNodeId::new),
            term: Term::new(m.current_term),
            quorum_ack_ms: age_ms(m.last_quorum_acked.as_deref(), self.keepalives(m).quorum_acked),
        }
    }

    /// How far the log reaches, and who leads and shares it. Much cheaper than [`RaftGroup::state`].
    #[doc(hidden)]
    pub fn log_state(&self) -> LogState {
        let metrics = self.raft.metrics();
        let m = metrics.borrow_watched();
        self.log_state_in(&m, self.role_state_in(&m))
    }

    fn log_state_in(&self, m: &openraft::RaftMetrics<TypeConfig>, role_state: RoleState) -> LogState {
        let (RoleState { role, leader, term, .. }, leader_commit) = (role_state, self.shared.leader_commit());
        let of_term = m.cluster_committed.as_ref().is_some_and(|id| id.committed_leader_id().term == term.get());
        LogState {
            leader,
            term,
            accepted: LogIndex::new(m.last_log_index.unwrap_or(0)),
            committed: LogIndex::new(index(&m.local_committed).max(index(&m.cluster_committed)).max(leader_commit)),
            commit_known: match role {
                Role::Leader => of_term,
                _ => m.current_leader.is_some() && leader_commit > 0,
            },
            members: self.shared.members(&m.membership_config),
        }
    }

    pub fn state(&self) -> GroupState {
        let m = self.raft.metrics().borrow_watched().clone();
        let (role_state, keepalives) = (self.role_state_in(&m), self.keepalives(&m));
        let RoleState { role, quorum_ack_ms, .. } = role_state;
        let LogState { leader, term, accepted, committed, commit_known, members } = self.log_state_in(&m, role_state);
        GroupState {
            role,
            leader,
            term,
            accepted,
            committed,
            commit_known,
            applied: LogIndex::new(index(&m.last_applied)),
            members: Members::clone(&members),
            matched: m
                .replication
                .iter()
                .flatten()
                .map(|(id, at)| (RaftNodeId::new(*id), LogIndex::new(index(at))))
                .collect(),
            in_term: m
                .replication
                .iter()
                .flatten()
                .filter(|(_, at)| at.is_some_and(|at| at.committed_leader_id().term == term.get()))
                .map(|(id, _)| RaftNodeId::new(*id))
                .collect(),
            heard_ms: m
                .heartbeat
                .iter()
                .flatten()
                .filter_map(|(id, at)| {
                    let id = RaftNodeId::new(*id);
                    let kept = keepalives.followers_acked.iter().find(|(follower, _)| *follower == id);
                    Some((id, age_ms(at.as_deref(), kept.map(|(_, at)| *at))?))
                })
                .collect(),
            quorum_ack_ms,
        }
    }

    /// Watches for changes of role, leader, term or membership.
    pub fn watch(&self) -> GroupWatch {
        GroupWatch(self.raft.server_metrics())
    }

    /// The reason, if the group's Raft task stopped with an error or one of its tasks panicked.
    pub fn fatal(&self) -> Option<String> {
        let error = || self.raft.metrics().borrow_watched().running_state.as_ref().err().map(ToString::to_string);
        self.containment.panic().or_else(error)
    }

    /// Call after a checkpoint is published. Purges the log up to it, except for the entries kept for lagging
    /// followers. Does nothing while the log is pinned for a member that catches up by snapshot.
    pub async fn persisted_moved(&self) {
        // Fails only when the group has stopped, which its supervisor sees.
        let _stopped = self.raft.trigger().snapshot().await;
    }

    /// Purges the log up to `upto`, but not past `persisted`. This includes the entries kept for lagging followers,
    /// which then need a snapshot, and those that are pinned. It can take a second call to get past a pin.
    pub async fn purge_log(&self, upto: LogIndex) {
        // openraft purges no further than its snapshot, which stays behind the checkpoints that a pin has withheld.
        let snapshot = self.raft.metrics().borrow_watched().snapshot.map(|id| id.index());
        if snapshot < Some(upto.get()) {
            if self.pins.break_all(self.group) {
                tracing::warn!(
                    group = %self.group,
                    "purging the Raft log that a member needs after its snapshot, to bound the WAL, to free memory \
                     or to erase a message; it may need another snapshot"
                );
            }
            self.persisted_moved().await;
        }
        // Fails only when the group has stopped, which its supervisor sees.
        let _stopped = self.raft.trigger().purge_log(upto.get()).await;
    }

    /// Adds a learner. Does not wait for it to catch up.
    pub async fn add_learner(&self, id: RaftNodeId) -> Result<(), GroupError> {
        self.wake_leader().await;
        self.raft.add_learner(id.get(), openraft::EmptyNode::new(), false).await.map(|_| ()).map_err(GroupError::from)
    }

    /// Makes exactly `voters` the voters. Former voters that are not among them leave the group.
    ///
    /// The change always passes through a joint membership, which openraft would skip when a single voter changes. A
    /// member that sees only the new voters then knows that the joint membership is committed: see [`Members::counts`].
    ///
    /// A failure or crash between the two entries leaves the joint membership, which a later call completes or reverts.
    pub async fn set_voters(&self, voters: BTreeSet<RaftNodeId>) -> Result<(), GroupError> {
        self.wake_leader().await;
        let unchanged_since = |last_membership_log_id| [Precondition::LastMembershipLogId { last_membership_log_id }];
        let mut members = from_stored(&self.raft.metrics().borrow_watched().membership_config);
        let mut at = members.at.map(to_log_id);
        // An empty set, or one with ids that are not members, goes straight to openraft, which rejects it.
        if members.configs.len() == 1
            && members.configs[0] != voters
            && !voters.is_empty()
            && voters.is_subset(&members.nodes)
        {
            members.configs.push(voters.clone());
            let joint = to_stored(&members).membership().clone();
            at = Some(self.raft.append_membership(joint, EntryPayload::Blank, unchanged_since(at)).await?.log_id);
        }
        let change = ChangeMembers::ReplaceAllVoters(to_raw(&voters));
        self.raft.change_membership_if(change, false, unchanged_since(at)).await?;
        Ok(())
    }

    /// Removes learners that no longer belong.
    pub async fn remove_learners(&self, ids: BTreeSet<RaftNodeId>) -> Result<(), GroupError> {
        self.wake_leader().await;
        self.raft
            .change_membership(ChangeMembers::RemoveNodes(to_raw(&ids)), false)
            .await
            .map(|_| ())
            .map_err(GroupError::from)
    }

    /// Asks `to` to take over. Returns whether this member has learned of another leader, not necessarily `to`, within
    /// `wait`. If its disk hangs, it cannot learn of one, and a later term is enough.
    pub async fn transfer_leader(&self, to: RaftNodeId, wait: Duration) -> Result<bool, GroupError> {
        let deadline = tokio::time::Instant::now() + wait;
        if tokio::time::timeout(wait, self.wake_leader()).await.is_err() {
            return Ok(false);
        }
        self.raft.trigger().transfer_leader(to.get()).await.map_err(|e| GroupError::Stopped(e.into()))?;
        let (id, term) = (self.raft_id.get(), self.raft.metrics().borrow_watched().current_term);
        let wait = self.raft.wait(Some(deadline.saturating_duration_since(tokio::time::Instant::now())));
        let stuck = async {
            loop {
                let own = self.shared.liveness.own();
                if own.has_slow_disk() {
                    self.shared.vote_syncs.expect_slow();
                }
                if own.is_unfit && self.shared.vote_syncs.stuck_term() > Some(term) {
                    break;
                }
                tokio::time::sleep(STUCK_POLL).await;
            }
        };
        tokio::select! {
            moved = wait.metrics(move |m| m.current_leader.is_some_and(|l| l != id), "leader moved") => Ok(moved.is_ok()),
            () = stuck => Ok(true),
        }
    }

    /// Why snapshot transfers to or from this member have failed recently. `name` gives the name of a member's node.
    #[doc(hidden)]
    pub fn transfer_failure(&self, name: impl Fn(RaftNodeId) -> String) -> Option<String> {
        self.shared.failed_transfers.describe(name)
    }

    /// Removes the remains of an incomplete snapshot transfer, in the background. Call once the member needs no
    /// snapshot.
    pub fn clear_staging(&self, disk: Arc<dyn Disk>) {
        let (receiver, group) = (self.receiver.clone(), self.group);
        tokio::spawn(async move {
            if let Err(error) = receiver.clear_staging(group, disk).await {
                tracing::warn!(%group, %error, "cannot remove an incomplete snapshot; the next start tries again");
            }
        });
    }

    /// Stops the member. Its log and files stay, so it can be started again. On return, no transfer writes to its
    /// staging directory any more.
    pub async fn shutdown(&self) {
        self.receiver.remove(self.group);
        self.closed.store(true, Ordering::Release);
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(group = %self.group, %error, "the group's task had died");
        }
        drop(self.incoming.turn.lock().await);
    }
}

/// Milliseconds since the later of the last acknowledged heartbeat and the last acknowledged keepalive.
fn age_ms(heartbeat: Option<&BootInstant>, keepalive: Option<BootInstant>) -> Option<u64> {
    let age = heartbeat.copied().max(keepalive)?.elapsed();
    Some(u64::try_from(age.as_millis()).unwrap_or(u64::MAX))
}

/// See [`RaftGroup::watch`].
pub struct GroupWatch(openraft::alias::WatchReceiverOf<TypeConfig, openraft::metrics::RaftServerMetrics<TypeConfig>>);

impl GroupWatch {
    /// Resolves when something may have changed. False once the group has stopped.
    pub async fn changed(&mut self) -> bool {
        self.0.changed().await.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use headwater_storage::disk::SimDisk;
    use headwater_storage::wal::{AppendBatch, Need, WalEntry, WalOptions};

    use super::*;

    /// Power can fail after a snapshot is installed, but before the log that conflicts with it is truncated.
    #[test]
    fn a_log_that_contradicts_a_snapshot_is_cut() {
        let at = |term, index| LogPos { term: Term::new(term), index: LogIndex::new(index) };
        let group = GroupId::new(9);
        let cut = [at(6, 41), at(6, 30), at(3, 42), at(3, 50)].map(|snapshot| (snapshot, true));
        let kept = [at(4, 41), at(4, 42), at(6, 42)].map(|snapshot| (snapshot, false));
        for (snapshot, is_cut) in cut.into_iter().chain(kept) {
            let options = WalOptions { segment_bytes: 64 << 10, ..WalOptions::default() };
            let (wal, _) = Wal::open(Arc::new(SimDisk::new()), Path::new("/wal"), options).unwrap();
            let entry = |index| WalEntry {
                index: LogIndex::new(index),
                term: Term::new(4),
                kind: 1,
                payload: Bytes::from_static(b"x"),
            };
            let entries = (0..=41).map(entry).collect();
            wal.append(AppendBatch { group, entries, need: Need::Memory, done: Box::new(|_| {}) });
            wal.purge(group, at(4, 20)).unwrap();
            assert_eq!(drop_conflicting_log(&wal, group, snapshot).unwrap(), is_cut, "{snapshot:?}");
            let log = wal.group(group).unwrap();
            let expected = if is_cut { (Some(snapshot), Some(snapshot)) } else { (Some(at(4, 20)), Some(at(4, 41))) };
            assert_eq!((log.purged, log.last), expected, "{snapshot:?}");
            wal.shutdown().unwrap();
        }
    }
}
