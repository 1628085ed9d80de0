//! Changes the membership of the Raft groups that this node leads, one step at a time, until it matches the catalog.
//!
//! A *pass* visits the groups and derives each one's next step from its current state, so nothing has to be remembered
//! across a crash or a change of leader. It also finishes a bootstrap, and raises the format level. An R1 stream that
//! moves does not wait for passes (see `r1_moves`).

mod r1_moves;

use std::collections::BTreeMap;
use std::sync::Arc;

use headwater_core::catalog::{Catalog, CatalogCommand};
use headwater_core::cluster::membership::{MetaMembers, MetaStep, next_meta_step, replicas_on_new_stores};
use headwater_core::ids::{LogIndex, NodeId, StreamId};
use headwater_replica::membership::{Change, carry_out, next_change};
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedMutexGuard};

use super::join::Joiner;
use super::level_raiser::LevelRaiser;
use crate::meta::Meta;
use crate::meta::nodes::Nodes;
use crate::runtime::TimeSlice;
use crate::shard::{Handles, LocalStreams};
use crate::store::Store;

/// An idle group is visited in one of this many passes, and whenever the catalog has changed.
const IDLE_PASSES: u64 = 10;

#[derive(Default)]
struct Passes {
    turn: u64,
    /// The catalog's applied index at the start of the last pass.
    applied: Option<LogIndex>,
}

/// Runs the passes over all groups, one at a time.
pub(crate) struct MemberKeeper {
    store: Arc<Store>,
    meta: Arc<Meta>,
    nodes: Arc<Nodes>,
    streams: Arc<LocalStreams>,
    joiner: Arc<Joiner>,
    level_raiser: Arc<LevelRaiser>,
    pass: tokio::sync::Mutex<Passes>,
    /// The locks of the streams whose members are being changed. They are taken after `pass`.
    stream_locks: Mutex<BTreeMap<StreamId, Arc<tokio::sync::Mutex<()>>>>,
    /// The R1 streams that a task of their own is moving, each with the signal that wakes it.
    moving: Mutex<BTreeMap<StreamId, Arc<Notify>>>,
}

impl MemberKeeper {
    pub(crate) fn new(handles: &Handles, joiner: &Arc<Joiner>, level_raiser: &Arc<LevelRaiser>) -> Arc<Self> {
        let Handles { store, meta, nodes, streams, .. } = handles.clone();
        Arc::new(Self {
            store,
            meta,
            nodes,
            streams,
            joiner: Arc::clone(joiner),
            level_raiser: Arc::clone(level_raiser),
            pass: tokio::sync::Mutex::default(),
            stream_locks: Mutex::default(),
            moving: Mutex::default(),
        })
    }

    /// Called once a second, so a step that fails is simply retried. Does nothing while the last pass still runs.
    pub(crate) async fn run_pass(self: Arc<Self>) {
        let Ok(mut passes) = self.pass.try_lock() else { return };
        self.joiner.repeat_invitations().await;
        self.joiner.finish_bootstrap().await;
        self.keep_meta_members().await;
        self.level_raiser.raise_when_ready().await;
        // Every change of a stream's members is also written to the catalog, so none can proceed while the catalog has
        // no leader.
        if self.meta.leader().is_none() {
            return;
        }
        if self.meta.leads() {
            self.adopt_new_stores().await;
        }
        let applied = self.meta.state().map(|state| state.applied);
        let has_changed = std::mem::replace(&mut passes.applied, applied) != applied;
        passes.turn = (passes.turn + 1) % IDLE_PASSES;
        let (turn, mut slice) = (passes.turn, TimeSlice::start());
        for replica in self.streams.replicas().busy_or(|id| has_changed || id.get() % IDLE_PASSES == turn) {
            let stream = replica.spec().stream;
            if replica.leads() && !self.is_moving(stream) {
                let _exclusive = self.lock_stream(stream).await;
                self.streams.replicas().keep_members(&replica).await;
            }
            slice.yield_if_spent().await;
        }
    }

    /// Runs a change of a stream's members that must not overlap with a pass, or with a step of that stream.
    pub(super) async fn between_steps<T>(&self, stream: StreamId, change: impl Future<Output = T>) -> T {
        let _no_pass = self.pass.lock().await;
        let _exclusive = self.lock_stream(stream).await;
        change.await
    }

    async fn lock_stream(&self, stream: StreamId) -> OwnedMutexGuard<()> {
        let lock = {
            let mut locks = self.stream_locks.lock();
            locks.retain(|_, lock| Arc::strong_count(lock) > 1);
            Arc::clone(locks.entry(stream).or_default())
        };
        lock.lock_owned().await
    }

    fn is_moving(&self, stream: StreamId) -> bool {
        self.moving.lock().contains_key(&stream)
    }

    /// Takes one step in changing the members of the catalog's Raft group. This needs the leader lease: without it the
    /// local catalog may be stale, and a change by the previous leader may still commit.
    async fn keep_meta_members(&self) {
        let Some(raft) = self.meta.raft().filter(|_| self.meta.has_leader_lease()) else { return };
        let (state, lost) = (raft.state(), self.store.identity().lost());
        let is_up = |member| self.nodes.is_up(NodeId::from_member_id(member));
        let step = self.meta.read(|c| next_meta_step(c, &state.members.voters(), &lost, is_up));
        let MetaMembers { voters, learners } = match step {
            MetaStep::Converge(members) => members,
            // A forced recovery banned these nodes only on the survivors that were connected. The rest learn it here.
            MetaStep::RecordLost(incarnations) => {
                let _retried = self.meta.write(None, CatalogCommand::LoseNodes { incarnations }).await;
                return;
            }
        };
        match next_change(&state, &voters, &learners) {
            Some(Change::HandOver) => {
                let stays = |node: NodeId| voters.contains(&node.member_id());
                if let Err(why) = self.streams.leadership().transfer_meta(&raft, stays).await {
                    tracing::warn!(%why, "this node is leaving, but cannot transfer leadership of the catalog; check `headwater nodes`");
                }
            }
            Some(change) => carry_out(&raft, change, "meta").await,
            None => {}
        }
    }

    /// Gives a node that came back with an empty store a new replica of every stream that had one on its old store. An
    /// R1 stream has no replica to copy from, and is left alone.
    async fn adopt_new_stores(&self) {
        for id in self.meta.scan_streams(|c, stream| replicas_on_new_stores(c, stream).map(|_| stream.id)).await {
            // Below level 5 the catalog accepts an outdated list, which would undo a rejoin that is in flight.
            let place = |c: &Catalog| {
                Some(CatalogCommand::PlaceStream { id, replicas: replicas_on_new_stores(c, c.stream(id)?)? })
            };
            if self.meta.write_from_latest(place).await.is_err() {
                return;
            }
        }
    }
}
