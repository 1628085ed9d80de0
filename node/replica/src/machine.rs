//! One replica as a state machine.
//!
//! Handlers read no clock, send nothing and write no file. They take the time as an argument and append [`Effect`]s.
//! Replicated and R1 streams apply entries through the same handlers; [`Log`] holds what differs.

mod apply;
mod carried_pulls;
mod cold_reads;
mod consumers;
mod copies;
mod durability;
mod effect;
mod failover;
mod flush;
mod given_up;
mod health;
mod held_letters;
mod leader;
mod lifecycle;
mod log;
mod marks;
mod proposals;
mod publish;
mod pumps;
mod resumption;
mod settle;
mod slices;
mod sync_timer;
#[cfg(test)]
mod tests;
mod tick;

use std::sync::Arc;

use headwater_core::durability::SyncMode;
use headwater_core::format_level::FormatLevel;
use headwater_core::ids::{LogIndex, RaftNodeId, StreamSeq};
use headwater_core::memory::{Charge, GroupBudget, Headroom};
use headwater_core::read_batch::ReadBatches;
use headwater_core::read_lease::ReadLease;
use headwater_core::replica::ack_gate::{AckGate, StoreProgress};
use headwater_core::replica::lifecycle::Lifecycle;
use headwater_core::replica::weakest_mode::WeakestMode;
use headwater_core::stream::{Footprint, StreamState, StreamView};
use headwater_raft::{Members, SnapshotHead};
use headwater_storage::blocks::StreamStore;
use tokio::time::Instant;

pub(crate) use self::carried_pulls::end_pulls;
use self::cold_reads::ColdReads;
pub(crate) use self::cold_reads::Publisher;
pub(crate) use self::consumers::OpsBatch;
pub use self::copies::Receipt;
pub(crate) use self::effect::{Advisory, Effect, Effects};
use self::failover::Rewinds;
use self::flush::FlushState;
pub(crate) use self::flush::{FileUse, FlushFacts, Job};
pub(crate) use self::health::{Health, failure_of};
pub(crate) use self::held_letters::NO_MEMORY_FOR_LETTERS;
pub use self::leader::CommandError;
use self::leader::{Answers, Leader};
pub(crate) use self::log::{LOCAL_TERM, Log};
pub(crate) use self::publish::{Capacity, PublishFacts};
pub(crate) use self::settle::Shown;
use self::slices::Slices;
use crate::ReplicaSpec;
use crate::files::load::Loaded;
use crate::files::snapshot::SnapshotMark;
use crate::tags::Tags;

pub(crate) struct Machine {
    spec: Arc<ReplicaSpec>,
    lifecycle: Lifecycle,
    state: StreamState,
    store: StreamStore,
    /// The Raft membership as of the last applied entry.
    members: Members,
    log: Log,
    leader: Option<Leader>,
    /// Answers whose entries are applied, but not yet durable enough in the store.
    gate: AckGate<Answers>,
    flush: FlushState,
    budget: GroupBudget,
    /// Keeps memory free for the copies of `state`, on a follower as on a leader.
    headroom: Headroom,
    cold_reads: ColdReads,
    /// Tracks the sync mode in the member file, which must allow a mode before it is used (see `durability`).
    weakest_mode: WeakestMode,
    health: Health,
    /// Its files and the payloads of its log are in memory. Set before the first turn.
    pub(crate) is_in_memory: bool,
    allows_direct: bool,
    /// It is a migration's copy, whose origin still makes the dead letters of expired messages.
    defers_expiry: bool,
    /// The last tick has not finished moving messages out of the in-memory indexes, or back in.
    is_reindexing: bool,
    /// The formats that a checkpoint may use.
    format_level: FormatLevel,
    /// It has logged that a checkpoint waits for the memory to copy dead letters.
    has_warned_of_letters: bool,
    pub(crate) slices: Slices,
    pub(crate) reads: Reads,
    pub(crate) tags: Arc<Tags>,
    rewinds: Rewinds,
}

/// What a replica knows of its leader's position, which decides whether it may answer a read.
#[derive(Default)]
pub(crate) struct Reads {
    /// A follower answers under this lease, unless reads are linearizable.
    pub(crate) lease: ReadLease,
    pub(crate) is_renewing: bool,
    /// The applied configuration asks for linearizable reads.
    pub(crate) is_linearizable: bool,
    pub(crate) is_linearizable_in_catalog: bool,
    pub(crate) batches: ReadBatches,
    /// A follower's request for the read index of a batch is in flight.
    pub(crate) is_confirming: bool,
}

/// A read-only view of a replica.
pub struct View<'a> {
    pub state: &'a StreamState,
    pub store: &'a StreamStore,
    /// The first message of an R1 stream that is applied, but less durable than its sync mode promises. An answer that
    /// shows it must wait for [`crate::Replica::settled`].
    pub unsettled: Option<StreamSeq>,
    machine: &'a Machine,
}

impl<'a> View<'a> {
    /// Whether every applied message and removal is as durable as the sync mode promises. Otherwise an answer must wait
    /// for [`crate::Replica::settled`].
    #[doc(hidden)]
    pub fn is_settled(&self) -> bool {
        self.unsettled.is_none() && self.machine.unsettled_change(Shown::Messages).is_none()
    }

    /// The messages as consumers see them.
    pub fn stream_view(&self) -> StreamView<'a> {
        self.machine.log.view(self.state, self.store)
    }

    /// The memory budget of the stream's nodes. Only a leader tracks that of its peers.
    pub fn budget(&self) -> &'a GroupBudget {
        &self.machine.budget
    }

    /// The voters as of the last applied entry. An R1 stream has one.
    pub fn voters(&self) -> Vec<RaftNodeId> {
        match self.machine.log {
            Log::Raft(_) => self.machine.members.voters().into_iter().collect(),
            Log::Local(_) => vec![self.machine.spec.raft_id],
        }
    }
}

impl Machine {
    /// A running follower. Its first handler call must be [`start`](Self::start).
    pub(crate) fn new(
        spec: Arc<ReplicaSpec>,
        loaded: Loaded,
        mark: Option<SnapshotMark>,
        health: Health,
        unflushed: Charge,
        now: Instant,
    ) -> Self {
        let Loaded { state, store, head, is_installed, replayed, .. } = loaded;
        let mut machine = Self {
            rewinds: Rewinds::after_loading(&state),
            headroom: Headroom::new(unflushed.budget(), 0),
            log: Log::new(&spec, head.clone(), mark),
            budget: GroupBudget::of_account(Arc::clone(unflushed.budget()), &spec.account),
            spec,
            lifecycle: Lifecycle::Running,
            state,
            store,
            members: head.as_ref().map(|head| head.members.clone()).unwrap_or_default(),
            leader: None,
            gate: AckGate::default(),
            flush: FlushState::new(head, is_installed, replayed.bytes, unflushed, now),
            weakest_mode: WeakestMode::new(SyncMode::Always),
            health,
            cold_reads: ColdReads::default(),
            is_in_memory: false,
            allows_direct: false,
            defers_expiry: false,
            is_reindexing: false,
            format_level: FormatLevel::ONE,
            has_warned_of_letters: false,
            slices: Slices::default(),
            reads: Reads::default(),
            tags: Arc::default(),
        };
        machine.declare_headroom();
        machine.forget_history();
        machine
    }

    fn declare_headroom(&mut self) {
        self.headroom.set(self.state.copy_bytes());
        self.headroom.set_consumers(self.state.consumers().len(), self.state.consumers().pending_count());
    }

    /// Why this replica limits its consumers' pending messages, if it leads and those of the whole node are the cause.
    pub(crate) fn why_pending_is_limited(&self) -> Option<String> {
        let name = self.leader.as_ref()?.pumps.set.short_of_pending_permits(self.state.consumers(), &self.budget)?;
        Some(format!(
            "consumer {name} waits for acks below its max_ack_pending: unacknowledged messages fill their share of \
             memory; delete abandoned consumers or raise the memory limit"
        ))
    }

    pub(crate) fn view(&self) -> View<'_> {
        View { state: &self.state, store: &self.store, unsettled: self.log.first_unsettled(), machine: self }
    }

    pub(crate) fn footprint(&self) -> Footprint {
        self.state.footprint(if self.is_in_memory { self.store.file_bytes() } else { 0 }, self.budget.node())
    }

    pub(crate) fn state(&self) -> &StreamState {
        &self.state
    }

    pub(crate) fn store(&self) -> &StreamStore {
        &self.store
    }

    pub(crate) fn lifecycle(&self) -> &Lifecycle {
        &self.lifecycle
    }

    pub(crate) fn log(&self) -> &Log {
        &self.log
    }

    pub(crate) fn leader(&self) -> Option<&Leader> {
        self.leader.as_ref()
    }

    pub(crate) fn flush(&self) -> &FlushState {
        &self.flush
    }

    pub(crate) fn health(&self) -> &Health {
        &self.health
    }

    pub(crate) fn allows_direct(&self) -> bool {
        self.allows_direct
    }

    pub(crate) fn applied(&self) -> LogIndex {
        self.state.applied().index
    }

    /// The applied position and its membership.
    pub(crate) fn head(&self) -> SnapshotHead {
        SnapshotHead { at: self.state.applied(), members: self.members.clone() }
    }

    pub(crate) fn store_progress(&self) -> StoreProgress {
        StoreProgress {
            stored: self.store.stored().unwrap_or_default(),
            synced: self.store.synced().unwrap_or_default(),
        }
    }
}
