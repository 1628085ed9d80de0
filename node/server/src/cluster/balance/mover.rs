//! One node's part in balancing: it reports its load, and makes the moves of the streams that it leads.

use std::sync::Arc;
use std::time::Duration;

use headwater_core::balance::{Leadership, Mode, Move, NodeLoad};
use headwater_core::catalog::{self, CatalogCommand, CatalogResponse, NodeName, StreamEntry};
use headwater_core::ids::{RaftNodeId, StreamId};
use headwater_core::memory::{MemoryBudget, Pressure};
use headwater_replica::Replica;

use super::BalanceError;
use super::holds::Holds;
use crate::cluster::in_sync::is_in_sync;
use crate::cluster::members::MemberKeeper;
use crate::meta::Meta;
use crate::meta::moves::{relocated, relocation, reversed};
use crate::meta::nodes::Nodes;
use crate::meta::placer::Placer;
use crate::runtime::{TimeSlice, random_id};
use crate::shard::LocalStreams;
use crate::store::space::Space;

/// A follower counts as current if it answered within this time and is at most `TRANSFER_LAG_ENTRIES_MAX` behind.
const SILENCE_MS_MAX: u64 = 3_000;
const TRANSFER_LAG_ENTRIES_MAX: u64 = 256;
/// How long a cancellation waits for this node's copy of the catalog.
const CATALOG_TIMEOUT: Duration = Duration::from_secs(1);

/// Moves leaders and replicas, as far as `--balance` and the current [`Holds`] allow.
pub(crate) struct Mover {
    pub(crate) space: Arc<Space>,
    pub(crate) budget: Arc<MemoryBudget>,
    pub(crate) meta: Arc<Meta>,
    pub(crate) nodes: Arc<Nodes>,
    pub(crate) placer: Arc<Placer>,
    pub(crate) holds: Arc<Holds>,
    pub(crate) streams: Arc<LocalStreams>,
    pub(crate) member_keeper: Arc<MemberKeeper>,
    pub(crate) configured: Mode,
}

impl Mover {
    pub(super) async fn report(&self) -> NodeLoad {
        self.holds.retain_pins(|stream| self.streams.routes().replica(stream).is_some());
        let mut load = NodeLoad {
            boot_id: self.nodes.boot_id(),
            mode: self.mode(),
            spare_bytes: self.space.report().map_or(0, |space| space.free_bytes.saturating_sub(space.min_free_bytes)),
            quota_bytes: match self.space.max_store_size() {
                Some(cap) => Some(cap.saturating_sub(self.streams.stored_bytes().await)),
                None => None,
            },
            ..NodeLoad::default()
        };
        let mut slice = TimeSlice::start();
        for replica in self.streams.replicas().all() {
            slice.yield_if_spent().await;
            load.leads.extend(self.leadership(&replica));
            if !replica.is_healthy() {
                load.unhealthy.insert(replica.spec().stream);
            }
        }
        load
    }

    /// Makes a planned move, unless the state that it was planned from has changed.
    pub(super) async fn execute(&self, planned: &Move) -> Result<(), BalanceError> {
        let replica = self.streams.routes().replica(planned.stream).ok_or(BalanceError::NoReplica)?;
        let led = self.leadership(&replica);
        let led = led.filter(|led| led.term == planned.term).ok_or(BalanceError::LeaderChanged)?;
        if led.is_busy || self.mode() == Mode::Off {
            return Err(BalanceError::Paused);
        }
        if let Some(from) = &planned.replica_from {
            if !self.placer.has_memory_for(&planned.to, replica.footprint()) {
                return Err(BalanceError::NoMemory);
            }
            return self.replace(planned.stream, from, &planned.to).await;
        }
        if led.is_pinned || !led.followers.contains(&planned.to) {
            return Err(BalanceError::PinnedOrBehind);
        }
        self.streams.leadership().transfer(&replica, Some(&planned.to)).await?;
        let elected = replica.raft_state().and_then(|state| self.nodes.name_of(state.leader?));
        if let Some(other) = elected.filter(|name| name.as_str() != planned.to.as_str()) {
            return Err(BalanceError::OtherElected(other));
        }
        tracing::info!(stream = replica.spec().name, to = %planned.to, "balancing: leadership transferred");
        Ok(())
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.configured != Mode::Off
    }

    fn mode(&self) -> Mode {
        let is_unfit = self.space.is_low() || self.nodes.is_unfit(self.nodes.own_id());
        let is_held = self.holds.is_paused() || self.nodes.is_leaving(self.nodes.own_id()) || is_unfit;
        match self.configured {
            _ if is_held => Mode::Off,
            // Several leaders may send a replica here at once, and each sees only its own.
            Mode::All if self.budget.pressure() > Pressure::Normal => Mode::Leaders,
            // The balancer moves mostly file streams, which this node does not take.
            Mode::All if self.space.is_file_store_off() => Mode::Leaders,
            mode => mode,
        }
    }

    fn leadership(&self, replica: &Replica) -> Option<Leadership> {
        if !replica.leads() {
            return None;
        }
        let state = replica.raft_state()?;
        let is_current = |voter: &RaftNodeId| {
            *voter != replica.spec().raft_id
                && state.heard_ms.iter().any(|(id, ms)| id == voter && *ms < SILENCE_MS_MAX)
                && state
                    .matched
                    .iter()
                    .any(|(id, at)| id == voter && at.lag_behind(state.committed) <= TRANSFER_LAG_ENTRIES_MAX)
        };
        let current = state.members.voters().into_iter().filter(is_current);
        let followers = current.filter_map(|voter| self.nodes.name_of(voter)).map(NodeName::new).collect();
        let bytes = replica.read(|view| view.state.bytes());
        Some(Leadership {
            stream: replica.spec().stream,
            term: state.term.get(),
            bytes,
            is_pinned: self.holds.is_pinned(replica.spec().stream, state.term),
            is_busy: is_changing_durability(replica),
            followers,
        })
    }

    /// Starts to move a replica of a stream that is led here, by recording the move in the catalog. [`MemberKeeper`]
    /// then carries it out, and the old replica keeps its vote until the new one has caught up.
    pub(crate) async fn replace(&self, stream: StreamId, from: &NodeName, to: &NodeName) -> Result<(), BalanceError> {
        self.member_keeper.between_steps(stream, self.record_move(stream, from, to)).await
    }

    /// Reverses the move of a stream that is led here.
    ///
    /// A replicated stream can return until the catalog records the new replica's vote. An R1 stream can return until
    /// the catalog lists only the new replica, which is normally one write later. If both of its replicas vote by then,
    /// the cancellation needs both nodes, like the move: the stream is unavailable while either is down, until the old
    /// replica has verified its blocks and removed the new one.
    pub(crate) async fn cancel(&self, stream: StreamId) -> Result<(), BalanceError> {
        let cancellation = async {
            let entry = self.entry(stream)?;
            let replicas = self.meta.read(|c| reversed(&entry, |replica| c.must_move(&entry, replica)))?;
            self.record(&entry, replicas.clone()).await?;
            tracing::info!(stream = entry.key.name, "cancelled the move of a replica");
            // A step that still saw the move would continue it.
            let _behind = tokio::time::timeout(CATALOG_TIMEOUT, self.until_listed(stream, &replicas)).await;
            Ok::<(), BalanceError>(())
        };
        self.member_keeper.between_steps(stream, cancellation).await
    }

    /// Waits until this node's copy of the catalog gives the stream these replicas.
    async fn until_listed(&self, stream: StreamId, replicas: &[catalog::Replica]) {
        while let Some(applied) = self.meta.read(|c| (c.stream(stream)?.replicas != replicas).then(|| c.applied())) {
            self.streams.routes().reconciled(applied.next()).await;
        }
    }

    async fn record_move(&self, stream: StreamId, from: &NodeName, to: &NodeName) -> Result<(), BalanceError> {
        let entry = self.entry(stream)?;
        let at = entry.replicas.iter().position(|replica| replica.node == *from);
        let at = at.ok_or(BalanceError::ReplicasChanged)?;
        let replicas = if entry.is_replicated() {
            let mut replicas = entry.replicas.clone();
            // During a move, the only change allowed is to cancel it by moving back to the replica that is leaving.
            replicas[at] = match &entry.leaving[..] {
                [] if relocation(&entry).is_none() => catalog::Replica { node: to.clone(), raft_id: random_id() },
                [old] if old.node == *to && !entry.votes(entry.replicas[at].raft_id) => old.clone(),
                _ => return Err(BalanceError::MoveInProgress),
            };
            replicas
        } else if self.streams.routes().replica(stream).is_some_and(|only| only.leads() && !only.is_corrupt_r1()) {
            relocated(from, to, random_id)
        } else {
            // A new replica could not copy the messages that it has lost.
            return Err(BalanceError::Unhealthy);
        };
        self.record(&entry, replicas).await?;
        tracing::info!(stream = entry.key.name, %from, %to, "moving a replica");
        Ok(())
    }

    fn entry(&self, stream: StreamId) -> Result<StreamEntry, BalanceError> {
        self.meta.read(|c| c.stream(stream).cloned()).ok_or(BalanceError::Deleted)
    }

    async fn record(&self, entry: &StreamEntry, replicas: Vec<catalog::Replica>) -> Result<(), BalanceError> {
        let command = CatalogCommand::ResizeStream { id: entry.id, from: entry.group, replicas };
        match self.meta.write(None, command).await? {
            CatalogResponse::Refused(why) => Err(why.into()),
            _ => Ok(()),
        }
    }
}

pub(super) fn is_changing_durability(replica: &Replica) -> bool {
    let voters = replica.voters();
    replica.read(|view| {
        let (state, storage) = (view.state.durability(), view.state.settings().storage);
        !is_in_sync(state, state.desired(), &voters, replica.is_replicated(), storage)
    })
}
