//! One replica of one stream on this node: its state, its store, and, while it leads, its sequencer.
//!
//! Replicated streams apply what their Raft group commits; a stream with one replica applies what its own sequencer
//! seals, in the same order and through the same code ([`super::local`]).

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use headwater_core::consumer::{EndReason, PumpAction};
use headwater_core::durability::{Durability, SyncMode};
use headwater_core::frame::{Frame, FrameKind};
use headwater_core::ids::{Account, GroupId, LogIndex, LogPosition, Ordinal, RaftNodeId, StreamId, StreamSeq, Term};
use headwater_core::recovery::{Phase, PhaseLatch};
use headwater_core::stream::{Applied, Outcome, StreamEvent, StreamState};
use headwater_storage::FileError;
use headwater_storage::replica_file::ReplicaFile;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::acks::AckWriter;
use super::flush::{Flushing, StateSample};
use super::forward::Fate;
use super::gate::{Answers, Gate, Need};
use super::leading::{CommandFate, Leading};
use super::loss::KnownLosses;
use crate::log_check;
use crate::no_sync_mutex::{NoSyncGuard, NoSyncMutex};
use crate::node::Context;
use crate::panics::contain;
use crate::stream::recorder::Recorder;
use headwater_broker::Inbound;
use headwater_raft::timing::Timing;
use headwater_raft::transfer::Staged;
use headwater_raft::{Committed, EffectiveSync, GroupKind, LogPos, Members, RaftGroup, Replica, Role, SnapshotHead};

/// What a replica is opened from; the catalogue's record and this node's place in it.
#[derive(Clone, Debug)]
pub(crate) struct ReplicaSpec {
    pub(crate) stream: StreamId,
    pub(crate) group: GroupId,
    pub(crate) raft_id: RaftNodeId,
    pub(crate) name: String,
    /// Whether it is in a group, with a log. An only replica has neither, but for the moments in which it joins or leaves one.
    pub(crate) is_replicated: bool,
}

/// Everything that changes, under one lock that is never held across an await.
pub(crate) struct Inner {
    pub(crate) state: StreamState,
    pub(crate) store: headwater_storage::blocks::StreamStore,
    pub(crate) members: Members,
    pub(crate) leading: Option<Leading>,
    pub(crate) gate: Gate,
    pub(crate) flushing: Flushing,
    /// The weakest mode that may be confirmed by: in this boot the replica's file was seen to say so, and the node's hard state.
    pub(super) noted: SyncMode,
    /// The weakest that they are to say soon.
    pub(super) to_note: SyncMode,
    pub(crate) phase: PhaseLatch,
    /// The configuration allows direct gets.
    pub(crate) allow_direct: bool,
    /// Why this replica stopped; it serves nothing until it is opened anew from its files.
    pub(crate) failed: Option<Failure>,
    /// What could not be read, while this replica goes on without it.
    pub(crate) hole: Option<String>,
    /// What the stream is known to have lost.
    pub(crate) losses: KnownLosses,
    /// Entries of terms above this one come from a leader over what is left, once most replicas may have lost something.
    pub(super) left_from: Option<Term>,
    /// Of an only replica: frames whose messages can still be lost, with their first sequences. Nobody sees those before
    /// they are as safe as the stream promises. Of several replicas nothing is applied before it is.
    unsettled: VecDeque<(LogIndex, StreamSeq)>,
    /// What must be persisted here before the other replicas go, once they are to.
    pub(crate) alone_from: Option<LogIndex>,
    /// Position and membership that the files stood at when they were opened.
    recovered: (Option<LogPos>, Members),
}

/// Why a replica stopped.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub(crate) why: String,
    /// Opening it anew may help, once what failed works again: a full disk, for one.
    pub(crate) passes: bool,
}

impl Inner {
    pub(crate) fn stored(&self) -> LogIndex {
        self.store.stored().unwrap_or(LogIndex::new(0))
    }

    /// The first message that can still be lost.
    pub(crate) fn unsettled(&self) -> Option<StreamSeq> {
        self.unsettled.front().map(|(_, first)| *first)
    }

    pub(crate) fn store_synced(&self) -> LogIndex {
        self.store.synced().unwrap_or(LogIndex::new(0))
    }
}

pub(crate) struct StreamReplica {
    pub(crate) spec: ReplicaSpec,
    pub(crate) context: Arc<Context>,
    pub(crate) inner: NoSyncMutex<Inner>,
    /// Frames wait to be proposed, leadership may have changed, or a checkpoint was published.
    pub(crate) wake: Notify,
    /// Consumers may have something to do.
    pub(crate) pump_wake: Arc<super::pumps::PumpWake>,
    /// Held from deciding until applying a change of consumers that must not interleave with another.
    pub(crate) changing_consumers: tokio::sync::Mutex<()>,
    /// Publishers that wait for room in flight.
    pub(crate) room: Notify,
    pub(crate) sync: Arc<EffectiveSync>,
    /// The Raft member; replaced when its task died and was reopened.
    raft: Mutex<Option<RaftGroup>>,
    /// Mirrors `inner.leading`, for readers that must not wait.
    leads: AtomicBool,
    /// Until then, in milliseconds of this process, nobody else can lead.
    leads_until_ms: AtomicU64,
    /// Mirrors `inner.failed`.
    stopped: AtomicBool,
    /// Caches [`StreamReplica::is_configured`], which never turns false again.
    pub(super) configured: AtomicBool,
    closing: AtomicBool,
    intake_closed: AtomicBool,
    pumps_stopped: AtomicBool,
    adopting: AtomicBool,
    /// The group's task is to end and start again.
    starting_over: AtomicBool,
    /// This member asks for no votes until there is a leader.
    sits_out: AtomicBool,
    /// Waits until its peers can do without it.
    stepping_aside: AtomicBool,
    /// Persists what it has, and is opened anew as another member.
    makes_way: AtomicBool,
    /// The disks of too many voters have too little room for more messages.
    short_of_room: AtomicBool,
    /// The log's queue on this node is full twice over.
    log_is_stuck: AtomicBool,
    /// What the disk remembers of this member.
    pub(super) file: NoSyncMutex<ReplicaFile>,
    pub(super) changing_file: Mutex<()>,
    /// Held while losses are written down, so that the last ones are the last.
    pub(super) saving_losses: Mutex<()>,
    /// Node of the leader that this member follows; 0 is none.
    leader: AtomicU64,
    /// It has followed one: since it was opened, or before, as its files show.
    has_followed: AtomicBool,
    pub(super) recorder: Arc<Mutex<Recorder>>,
    pub(crate) acks: AckWriter,
    pub(crate) dir: PathBuf,
}

/// Applying waits while the store has this many bytes in memory that are not in its files (I-14).
pub(super) const DIRTY_BYTES_MAX: u64 = 64 << 20;
/// Publishers are refused while so many bytes wait for the node's log (I-14): twice the bound at which they are asked to
/// wait. Looked at ten times a second, so it may be exceeded by what comes in that time.
const LOG_QUEUE_BYTES_MAX: usize = 128 << 20;
/// How often it is looked whether the flusher is done.
const LOOK_EVERY: Duration = Duration::from_millis(2);

impl StreamReplica {
    pub(crate) fn new(
        context: Arc<Context>,
        spec: ReplicaSpec,
        dir: PathBuf,
        file: ReplicaFile,
        opened: super::open::Opened,
        snapshot: Option<super::snapshot::SnapshotMark>,
        phase: PhaseLatch,
    ) -> Arc<Self> {
        let sync = EffectiveSync::new(SyncMode::Always);
        let acks = AckWriter::new(context.broker.clone(), context.transport.clone(), &spec.name);
        let super::open::Opened { state, store, head: recovered, lost: _ } = opened;
        let members = recovered.1.clone();
        let has_followed = AtomicBool::new(recovered.0.is_some());
        let replica = Arc::new(Self {
            recorder: context.streams.recorder(spec.stream),
            spec,
            context,
            inner: NoSyncMutex::new(Inner {
                state,
                store,
                members,
                leading: None,
                gate: Gate::default(),
                flushing: Flushing::new(recovered.clone(), snapshot),
                noted: SyncMode::Always,
                to_note: SyncMode::Always,
                phase,
                allow_direct: false,
                failed: None,
                hole: None,
                losses: KnownLosses::default(),
                left_from: None,
                unsettled: VecDeque::new(),
                alone_from: None,
                recovered,
            }),
            wake: Notify::new(),
            pump_wake: Arc::default(),
            changing_consumers: tokio::sync::Mutex::default(),
            room: Notify::new(),
            sync,
            raft: Mutex::new(None),
            leads: AtomicBool::new(false),
            leads_until_ms: AtomicU64::new(0),
            stopped: AtomicBool::new(false),
            configured: AtomicBool::new(false),
            closing: AtomicBool::new(false),
            intake_closed: AtomicBool::new(false),
            pumps_stopped: AtomicBool::new(false),
            adopting: AtomicBool::new(false),
            starting_over: AtomicBool::new(false),
            sits_out: AtomicBool::new(false),
            stepping_aside: AtomicBool::new(false),
            makes_way: AtomicBool::new(false),
            short_of_room: AtomicBool::new(false),
            log_is_stuck: AtomicBool::new(false),
            file: NoSyncMutex::new(file),
            changing_file: Mutex::new(()),
            saving_losses: Mutex::new(()),
            leader: AtomicU64::new(0),
            has_followed,
            acks,
            dir,
        });
        replica.adopt_durability(&mut replica.inner.lock());
        replica
    }

    pub(crate) fn lock(&self) -> NoSyncGuard<'_, Inner> {
        self.inner.lock()
    }

    /// The Raft member; `None` for a stream with one replica, and before the group runs.
    pub(crate) fn raft(&self) -> Option<RaftGroup> {
        self.raft.lock().clone()
    }

    pub(crate) fn set_raft(&self, raft: RaftGroup) {
        *self.raft.lock() = Some(raft);
    }

    pub(crate) fn raft_state(&self) -> Option<headwater_raft::GroupState> {
        self.raft().map(|raft| raft.state())
    }

    /// The group is reopened on its storage while this process lives: what is applied stays applied.
    pub(crate) fn reopen(&self) {
        let mut inner = self.lock();
        let applied = inner.state.applied();
        if applied.index.get() > 0 {
            inner.recovered = (Some(applied), inner.members.clone());
        }
    }

    /// Looks whether there is room for more messages: on the disks of enough of the voters, and in the log's queue here.
    pub(crate) fn look_for_room(&self) {
        self.log_is_stuck.store(self.context.wal.queued_bytes() >= LOG_QUEUE_BYTES_MAX, Ordering::Release);
        let voters = self.raft_state().map(|raft| raft.members.voters());
        let voters = voters.unwrap_or_else(|| [self.spec.raft_id].into());
        self.short_of_room.store(!crate::space::has_room(&self.context, &voters), Ordering::Release);
    }

    /// Whether messages are refused for lack of room, here or at too many of the others.
    pub(super) fn lacks_room(&self) -> bool {
        self.context.space.is_low() || self.short_of_room.load(Ordering::Acquire)
    }

    /// Whether so much waits for this node's log that it cannot be getting to the disk, whatever the other voters confirm.
    pub(super) fn log_is_stuck(&self) -> bool {
        self.log_is_stuck.load(Ordering::Acquire)
    }

    /// Whether this replica leads and takes publishes.
    pub(crate) fn leads(&self) -> bool {
        self.leads.load(Ordering::Acquire)
    }

    /// Whether nobody else can lead by now, as this one does: it may answer for the stream. One that was stopped for a
    /// while, or cut off, has to hear from the others first.
    pub(crate) fn leads_alone(&self) -> bool {
        if !self.is_replicated() {
            return true;
        }
        let now = u64::try_from(self.context.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        if now < self.leads_until_ms.load(Ordering::Acquire) {
            return true;
        }
        let Some(state) = self.raft_state() else { return false };
        let lease = Timing::of(GroupKind::Stream).lease;
        let left = match state.quorum_ack_ms {
            _ if state.members.voters().len() == 1 => lease,
            Some(ms) => lease.saturating_sub(ms),
            None => 0,
        };
        let leads = state.role == Role::Leader && left > 0;
        if leads {
            self.leads_until_ms.store(now.saturating_add(left), Ordering::Release);
        }
        leads
    }

    pub(crate) fn set_leads(&self, leads: bool) {
        self.leads.store(leads, Ordering::Release);
    }

    pub(crate) fn followed_leader(&self) -> Option<RaftNodeId> {
        Some(self.leader.load(Ordering::Acquire)).filter(|id| *id != 0).map(RaftNodeId::new)
    }

    pub(crate) fn follow(&self, leader: Option<RaftNodeId>) {
        self.leader.store(leader.unwrap_or(RaftNodeId::new(0)).get(), Ordering::Release);
        if leader.is_some() {
            self.has_followed.store(true, Ordering::Release);
        }
    }

    /// Whether this member knows better than others who leads: that of a new stream does not before it has heard of its first
    /// leader, and none does once it is stopped.
    pub(super) fn knows_its_leader(&self) -> bool {
        self.has_followed.load(Ordering::Acquire) && !self.is_stopped()
    }

    /// The group's task ends and starts again on the same log. Without `stands`, this member asks for no votes until
    /// there is a leader.
    pub(crate) fn start_over(&self, stands: bool) {
        self.sits_out.store(!stands, Ordering::Release);
        self.starting_over.store(true, Ordering::Release);
        self.wake.notify_one();
    }

    pub(crate) fn is_starting_over(&self) -> bool {
        self.starting_over.load(Ordering::Acquire)
    }

    /// True if the group's task ended because it was told to, which it now was.
    pub(super) fn has_started_over(&self) -> bool {
        self.starting_over.swap(false, Ordering::AcqRel)
    }

    /// True for the one caller that is to wait until this replica can step aside.
    pub(super) fn starts_to_step_aside(&self) -> bool {
        !self.stepping_aside.swap(true, Ordering::AcqRel)
    }

    pub(super) fn sit_out(&self, sits_out: bool) {
        self.sits_out.store(sits_out, Ordering::Release);
    }

    pub(super) fn sits_out(&self) -> bool {
        self.sits_out.load(Ordering::Acquire)
    }

    /// The stream is no longer served here.
    pub(crate) fn close(&self) {
        self.closing.store(true, Ordering::Release);
        let mut inner = self.lock();
        self.stop_leading_for(&mut inner, EndReason::ConsumerDeleted);
        let closed = || Failure { why: "the stream is closed here".to_owned(), passes: false };
        inner.failed.get_or_insert_with(closed);
        self.room.notify_waiters();
        self.stopped.store(true, Ordering::Release);
        drop(inner);
        self.wake.notify_one();
        self.pump_wake.notify_one();
    }

    /// Resolves when no flush job of this replica is under way: jobs work by path, so the files must not be replaced or
    /// opened anew before.
    pub(crate) async fn flushed_out(&self) {
        while self.lock().flushing.is_running() {
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    /// No more messages or commands are taken here, whoever leads, and what is applied stays.
    pub(crate) fn close_intake(&self) {
        self.intake_closed.store(true, Ordering::Release);
        let stops = self.context.told_to_stop.is_cancelled();
        let why = if stops { EndReason::ServerShutdown } else { EndReason::LeadershipChange };
        self.stop_leading_for(&mut self.lock(), why);
    }

    pub(crate) fn is_intake_closed(&self) -> bool {
        self.intake_closed.load(Ordering::Acquire)
    }

    /// The task that runs consumers ends.
    pub(crate) fn stop_pumps(&self) {
        self.pumps_stopped.store(true, Ordering::Release);
        self.pump_wake.notify_one();
    }

    /// Whether this replica has failed, or is closed.
    pub(crate) fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Acquire)
    }

    pub(crate) fn pumps_stopped(&self) -> bool {
        self.pumps_stopped.load(Ordering::Acquire)
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.closing.load(Ordering::Acquire)
    }

    /// True for the one caller that may bring the configuration into the log now.
    pub(crate) fn start_adopting(&self) -> bool {
        !self.adopting.swap(true, Ordering::AcqRel)
    }

    pub(crate) fn adopting_done(&self) {
        self.adopting.store(false, Ordering::Release);
    }

    /// Whether direct gets may be answered from here: caught up since this start, and not stopped.
    pub(crate) fn serves_reads(&self) -> bool {
        self.leads() || {
            let inner = self.lock();
            let serves = matches!(inner.phase.phase(), Phase::Recovered | Phase::Persisting);
            serves && inner.failed.is_none() && !inner.flushing.is_held()
        }
    }

    /// True for the one caller that is to persist what an only replica has, and to end it.
    pub(super) fn starts_to_make_way(&self) -> bool {
        !self.makes_way.swap(true, Ordering::AcqRel)
    }

    pub(crate) fn allows_direct(&self) -> bool {
        self.lock().allow_direct
    }

    pub(crate) fn is_replicated(&self) -> bool {
        self.spec.is_replicated
    }

    /// The settings as they act at this replica now.
    pub(crate) fn effective(&self, inner: &Inner) -> Durability {
        inner
            .state
            .durability()
            .effective(self.spec.raft_id)
            .effective(self.is_replicated(), inner.state.settings().storage)
            .durability
    }

    /// The settings that it confirms by: those in force, or `always` until a weaker mode is noted on disk.
    fn acting(&self, inner: &Inner) -> Durability {
        let effective = self.effective(inner);
        let strict = Durability { sync: SyncMode::Always, interval_ms: 0, ..effective };
        if effective.sync <= inner.noted { effective } else { strict }
    }

    /// The effective mode is a function of the log: called after everything that may change it.
    pub(crate) fn adopt_durability(self: &Arc<Self>, inner: &mut Inner) {
        let (effective, acting) = (self.effective(inner), self.acting(inner));
        if acting != effective {
            self.promise_weaker(inner, effective.sync);
        }
        self.sync.set(acting.sync);
        if self.is_replicated() {
            let interval =
                (acting.sync == SyncMode::Interval).then(|| Duration::from_millis(u64::from(acting.interval_ms)));
            self.context.wal.set_interval(self.spec.group, interval);
        }
        inner.flushing.set_mode(acting);
        let config: serde_json::Value = serde_json::from_str(inner.state.config_json()).unwrap_or_default();
        inner.allow_direct = config.get("allow_direct").and_then(serde_json::Value::as_bool).unwrap_or(false);
    }

    /// How safe an entry must be in this store before its answers go out.
    pub(super) fn answer_need(&self, inner: &Inner, kind: FrameKind) -> Need {
        Need::of(self.is_replicated(), inner.state.settings().storage, self.acting(inner), kind)
    }

    /// Resolves when every message that is applied now is as safe as this stream promises; false if the replica has stopped
    /// before. An answer drawn from it may go out then (I-5).
    pub(crate) async fn settled(self: &Arc<Self>) -> bool {
        let Some(last) = self.lock().unsettled.back().map(|(index, _)| *index) else { return true };
        loop {
            let flushed = self.room.notified();
            tokio::pin!(flushed);
            flushed.as_mut().enable();
            {
                let inner = self.lock();
                if inner.failed.is_some() {
                    return false;
                }
                if inner.unsettled.front().is_none_or(|(index, _)| *index > last) {
                    return true;
                }
            }
            flushed.await;
        }
    }

    /// Applies one entry and settles what waited for it.
    pub(crate) fn apply_frame(self: &Arc<Self>, inner: &mut Inner, at: LogPosition, bytes: &Bytes) {
        if inner.failed.is_some() {
            return;
        }
        let frame = match Frame::parse_trusted(bytes.clone()) {
            Ok(frame) => frame,
            Err(error) => return self.fail(inner, format!("entry {} does not parse: {error}", at.index)),
        };
        let header = frame.header();
        // Met by a read, which is no reason to stop at once.
        let _known = self.met_damage(inner);
        let held = inner.state.bytes();
        let Inner { state, store, .. } = &mut *inner;
        // Every replica comes to the same with every start: what is wrong with one stream must not end all nodes.
        let applied = match contain(|| state.apply(at, &frame, store)) {
            Ok(applied) => applied,
            Err(panic) => return self.fail(inner, format!("entry {}: {panic}", at.index)),
        };
        let met = self.met_damage(inner);
        let applied = match (applied, met) {
            // Without a message's time a replica may not come to what the others come to.
            (Ok(_), Some(met)) if self.is_replicated() => {
                return self.stop_with(inner, Failure { why: met.why, passes: met.passes });
            }
            (Ok(applied), _) => applied,
            (Err(damaged), met) => {
                let passes = met.as_ref().is_some_and(|met| met.passes);
                let why = met.map_or_else(|| damaged.to_string(), |met| met.why);
                return self.stop_with(inner, Failure { why, passes });
            }
        };
        self.tell_pumps(inner, &frame, &applied);
        if applied.is_void() && self.is_replicated() {
            inner.store.advance(at.index);
        } else {
            inner.store.push(at.index, frame);
            inner.flushing.pushed(bytes.len());
        }
        let added = if header.kind == FrameKind::Messages { u64::from(header.len) } else { 0 };
        inner.flushing.removed((held + added).saturating_sub(inner.state.bytes()));
        if inner.state.messages() == 0 {
            inner.store.emptied();
        }
        for event in &applied.events {
            match event {
                StreamEvent::Durability | StreamEvent::Configured(_) => self.adopt_durability(inner),
                StreamEvent::Began | StreamEvent::Erase(_) | StreamEvent::Consumers(_) | StreamEvent::Removed => {}
            }
        }
        if !self.is_replicated() && header.kind == FrameKind::Messages {
            let need = self.answer_need(inner, header.kind);
            if need > Need::Applied {
                inner.unsettled.push_back((at.index, header.base_seq));
                // Whether or not a publisher waits, readers do.
                inner.gate.push(at.index, need, Answers::default());
            }
        }
        inner.flushing.applied(StateSample { at, digest: inner.state.digest() });
        self.settle(inner, at.index, header.term, header.ordinal, header.kind, applied);
    }

    /// Answers those who waited for this entry at this leader.
    fn settle(
        &self,
        inner: &mut Inner,
        index: LogIndex,
        term: Term,
        ordinal: Ordinal,
        kind: FrameKind,
        applied: Applied,
    ) {
        let need = self.answer_need(inner, kind);
        let now = headwater_host::clock::now();
        let Inner { state, leading: Some(leading), gate, .. } = inner else { return };
        if leading.term != term {
            return;
        }
        leading.admission.sync(state);
        let void = applied.is_void();
        let mut actions = Vec::new();
        let acks_need = need.max(Need::of_confirmed_acks(self.is_replicated(), state, &applied.removed));
        let mut applied = Some(applied);
        for (waited, flight) in leading.take_through(ordinal) {
            let lost = void || waited != ordinal;
            let mut confirmed_acks = Vec::new();
            for (consumer, token) in flight.tokens {
                let Some(pump) = leading.pumps.set.wake(consumer) else { continue };
                match state.consumers().get(consumer) {
                    Some(consumer_state) if !lost => {
                        let mut decided = Vec::new();
                        pump.applied(token, consumer_state, now, &mut decided);
                        for action in decided {
                            match action {
                                // A promise like any other: it waits until the entry is as safe as the stream promises.
                                PumpAction::AckReply { to } => confirmed_acks.push(to),
                                action => actions.push((consumer, action)),
                            }
                        }
                    }
                    _ => pump.refused(token),
                }
            }
            let fate = match (&applied, lost) {
                (_, true) => CommandFate::Lost,
                (Some(a), false) => match &a.outcome {
                    Outcome::Rejected(why) => CommandFate::Rejected(*why),
                    _ => CommandFate::Applied(Box::new(applied.take().expect("matched above"))),
                },
                (None, false) => CommandFate::Lost,
            };
            if lost {
                self.acks.release_as(flight.acks, &Fate::Unknown);
                if let Some(waiter) = flight.command {
                    // The proposer may have given up.
                    let _gone = waiter.send(fate);
                }
                continue;
            }
            let command = flight.command.map(|w| (w, fate));
            let need = if confirmed_acks.is_empty() { need } else { acks_need };
            gate.push(index, need, Answers { acks: flight.acks, command, confirmed_acks });
        }
        if void && leading.outstanding == 0 && leading.admission.is_halted() {
            self.wake.notify_one();
        }
        if !actions.is_empty() {
            self.perform(inner, actions);
        }
        self.open_gate(inner);
    }

    /// Sends what may go out now.
    pub(crate) fn open_gate(&self, inner: &mut Inner) {
        let (stored, synced) = (inner.stored(), inner.store_synced());
        if !inner.unsettled.is_empty() {
            let safe = match self.answer_need(inner, FrameKind::Messages) {
                Need::Applied => inner.state.applied().index,
                Need::Stored => stored,
                Need::StoreSynced => synced,
            };
            while inner.unsettled.pop_front_if(|(index, _)| *index <= safe).is_some() {}
            self.pump_wake.notify_one();
        }
        for Answers { acks, command, confirmed_acks } in inner.gate.open(stored, synced) {
            self.acks.release(acks);
            for to in confirmed_acks {
                self.context.broker.router(&Account::GLOBAL).publish(&Inbound {
                    subject: &to,
                    reply: None,
                    headers: &[],
                    payload: &[],
                });
            }
            if let Some((waiter, fate)) = command {
                // The proposer may have given up.
                let _gone = waiter.send(fate);
            }
        }
        if inner.leading.as_ref().is_some_and(|l| l.admission.has_room()) {
            self.room.notify_waiters();
        }
    }

    /// Stops this replica for this boot; its files stay as they are (I-6). Its Raft member stops too, so that it
    /// neither leads nor votes, and its peers go on.
    pub(crate) fn fail(&self, inner: &mut Inner, why: String) {
        self.stop_with(inner, Failure { why, passes: false });
    }

    /// As [`StreamReplica::fail`]: the cluster remembers more than this disk holds.
    pub(crate) fn quarantine(&self, inner: &mut Inner, why: &str) {
        inner.phase.quarantined(why);
        self.fail(inner, why.to_owned());
    }

    pub(crate) fn stop_with(&self, inner: &mut Inner, failure: Failure) {
        if let Some(known) = &mut inner.failed {
            known.passes &= failure.passes;
            return;
        }
        let why = &failure.why;
        tracing::error!(stream = self.spec.name, group = %self.spec.group, why, "replica stopped");
        inner.phase.failed(why.clone());
        self.end(inner, failure);
    }

    /// Nothing is wrong, but the files here are those of another member by now, or of none: they are opened anew.
    pub(super) fn end_to_reopen(&self, why: &str) {
        let mut inner = self.lock();
        if inner.failed.is_none() {
            tracing::info!(stream = self.spec.name, group = %self.spec.group, why, "the replica is opened anew");
            self.end(&mut inner, Failure { why: why.to_owned(), passes: true });
        }
    }

    fn end(&self, inner: &mut Inner, failure: Failure) {
        // Who waits for a flush must not wait for ever.
        self.room.notify_waiters();
        inner.failed = Some(failure);
        self.stopped.store(true, Ordering::Release);
        self.stop_leading(inner);
        for Answers { acks, command, .. } in inner.gate.drain() {
            self.acks.release_as(acks, &abandoned(inner));
            if let Some((waiter, _)) = command {
                // The proposer may have given up.
                let _gone = waiter.send(CommandFate::Lost);
            }
        }
        self.wake.notify_one();
    }

    /// Leadership is over: publishers and proposers hear that nobody knows, pulls end.
    pub(crate) fn stop_leading(&self, inner: &mut Inner) {
        self.stop_leading_for(inner, EndReason::LeadershipChange);
    }

    fn stop_leading_for(&self, inner: &mut Inner, why: EndReason) {
        inner.alone_from = None;
        let Some(mut leading) = inner.leading.take() else { return };
        self.set_leads(false);
        for (_, flight) in leading.take_all() {
            self.acks.release_as(flight.acks, &abandoned(inner));
            if let Some(waiter) = flight.command {
                // The proposer may have given up.
                let _gone = waiter.send(CommandFate::Lost);
            }
        }
        self.end_pumps(leading.pumps, why);
        self.room.notify_waiters();
    }
}

/// What a publisher is told whose message was in flight when its leader stopped. After a change of leader that is
/// nothing, because the next leader usually commits the message.
fn abandoned(inner: &Inner) -> Fate {
    if !matches!(inner.phase.phase(), Phase::Failed { .. }) {
        return Fate::Unknown;
    }
    Fate::Refused(headwater_protocol::json::to_string(&headwater_protocol::api::error::outcome_unknown()).into())
}

/// The replica as its Raft group's state machine.
pub(crate) struct Machine(pub(crate) Arc<StreamReplica>);

impl Replica for Machine {
    fn recovered(&self) -> (Option<LogPos>, Members) {
        self.0.lock().recovered.clone()
    }

    fn apply(&self, at: LogPos, what: Committed<'_>) -> Bytes {
        let mut inner = self.0.lock();
        let bytes = what.size();
        match what {
            Committed::Blank => {
                if inner.left_from.take_if(|left| at.term > *left).is_some() {
                    // The first entry of who was elected over what is left: nothing new has come yet.
                    let why = "most replicas had stopped before they had it on disk".to_owned();
                    self.0.note_unsynced(&mut inner, why);
                }
                inner.state.skip(at);
                inner.store.advance(at.index);
                // If this is our own first entry of a term, leading starts now.
                self.0.wake.notify_one();
            }
            Committed::Members(members) => {
                inner.members = members.clone();
                inner.state.members_changed(at, |replica| members.nodes.contains(&replica));
                inner.store.advance(at.index);
            }
            Committed::Command(frame) => self.0.apply_frame(&mut inner, at, frame),
        }
        self.0.record_applied(&mut inner, at, bytes);
        Bytes::new()
    }

    fn applied_run(&self) {
        let mut inner = self.0.lock();
        self.0.prove_snapshot(&mut inner);
        self.0.flush_if_due(&mut inner);
        let has_work = inner.leading.as_ref().is_some_and(|leading| leading.pumps.set.has_work());
        drop(inner);
        if has_work {
            self.0.pump_wake.notify_one();
        }
    }

    fn snapshot(&self) -> Option<SnapshotHead> {
        self.0.lock().flushing.persisted_head()
    }

    fn pin(&self) -> io::Result<Option<(SnapshotHead, Box<dyn headwater_raft::transfer::Outgoing>)>> {
        let inner = self.0.lock();
        if inner.flushing.persisted_head().is_none() {
            return Ok(None);
        }
        // The checkpoint may be newer than what this replica has been told of: its own head belongs to it.
        let this = Arc::downgrade(&self.0);
        let on_damage = Box::new(move |error: &FileError| {
            if let Some(this) = this.upgrade() {
                this.is_damaged(&mut this.lock(), error);
            }
        });
        let (head, pinned) = super::outgoing::PinnedFiles::pin(&self.0.context.disk, &self.0.dir, on_damage)?;
        Ok(Some((head, Box::new(pinned))))
    }

    fn install(&self, head: SnapshotHead, staged: Staged) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            {
                let mut inner = self.0.lock();
                self.0.stop_leading(&mut inner);
                inner.flushing.hold();
            }
            self.0.flushed_out().await;
            if let Some(failure) = &self.0.lock().failed {
                return Err(io::Error::other(failure.why.clone()));
            }
            let (this, running) = (Arc::clone(&self.0), self.0.lock().flushing.running());
            let opened = tokio::task::spawn_blocking(move || {
                // Whoever closes or reopens this replica waits for this.
                let _running = running;
                log_check::mark_installed(&*this.context.disk, &staged.dir)?;
                let (disk, last_stop) = (&this.context.disk, this.context.last_run.last_stop());
                let opened = contain(|| super::open::swap_in(disk, last_stop, &this.spec, &this.dir, &staged.dir));
                opened.map_err(io::Error::other).flatten()
            });
            let opened = opened.await.map_err(io::Error::other).flatten();
            let mut inner = self.0.lock();
            match opened {
                Ok(opened) => {
                    inner.state = opened.state;
                    inner.store = opened.store;
                    inner.members = head.members.clone();
                    inner.flushing.installed(&head);
                    self.0.recorder.lock().installed(head.at.index, opened.lost.is_none());
                    self.0.adopt_durability(&mut inner);
                    tracing::info!(stream = self.0.spec.name, index = %head.at.index, "snapshot installed");
                    Ok(())
                }
                Err(error) => {
                    // The files may not be what the state in memory was built from any more.
                    let why = format!("a snapshot could not be installed: {error}");
                    self.0.stop_with(&mut inner, Failure { why, passes: true });
                    Err(error)
                }
            }
        })
    }

    fn fetched(&self, bytes: u64) {
        self.0.recorder.lock().fetched(bytes);
    }

    fn cannot_stage(&self, error: &io::Error) {
        let why = format!("a snapshot cannot be written: {error}");
        self.0.stop_with(&mut self.0.lock(), Failure { why, passes: true });
    }

    fn room(&self) -> Option<BoxFuture<'_, ()>> {
        let crowded = || {
            let inner = self.0.lock();
            inner.failed.is_none() && inner.store.dirty_bytes() > DIRTY_BYTES_MAX
        };
        if !crowded() {
            return None;
        }
        Some(Box::pin(async move {
            while crowded() {
                tokio::time::sleep(LOOK_EVERY).await;
            }
        }))
    }
}
