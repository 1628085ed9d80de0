//! Takes the steps of a moving R1 stream one after the other, on its old and its new node.
//!
//! From the new replica's promotion to the old one's removal, the stream needs both nodes. That should last round
//! trips, and not passes. So a task takes the same steps as a pass would, whenever the stream's entry or its leader has
//! changed. It retries with backoff in between, for what sends no signal: a learner that catches up, or a checkpoint.
//! Without the task, as after a restart late in the move, passes finish it.

use std::sync::Arc;
use std::time::Duration;

use headwater_core::catalog::{self, NodeName, StreamEntry};
use headwater_core::ids::StreamId;
use headwater_raft::{GroupState, LogPos, QUORUM_SILENT_MS};
use headwater_replica::Replica;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use super::MemberKeeper;
use crate::meta::moves::r1_move;
use crate::runtime::{Shutdown, spawn};

const RETRY_MIN: Duration = Duration::from_millis(10);
/// As rarely as passes run. A learner of a busy stream has that long to reach what the leader had at the last step.
const RETRY_MAX: Duration = Duration::from_secs(1);

/// How far a move has come.
#[derive(PartialEq)]
struct Stage {
    entry: StreamEntry,
    /// The position of the group's newest membership, if this node leads.
    members_at: Option<LogPos>,
}

impl MemberKeeper {
    /// Starts or wakes the stream's task, if it is an R1 stream that moves from or to this node. Call it when a
    /// stream's entry has changed, or its replica has opened or begun to lead.
    pub(crate) fn on_stream_changed(self: &Arc<Self>, entry: &StreamEntry, shutdown: &Shutdown) {
        if let Some(changed) = self.moving.lock().get(&entry.id) {
            changed.notify_one();
            return;
        }
        if self.is_member(entry) && self.old_and_new(entry).is_some() {
            let changed = Arc::clone(self.moving.lock().entry(entry.id).or_default());
            let task = Arc::clone(self).run_move(entry.id, changed);
            spawn(shutdown.stopped.clone().run_until_cancelled_owned(task));
        }
    }

    async fn run_move(self: Arc<Self>, stream: StreamId, changed: Arc<Notify>) {
        let (mut target, mut last_progress) = (None, Instant::now());
        while let Some(stage) = self.stage(stream) {
            let entry = &stage.entry;
            target = self.track_target(entry, target);
            if !entry.is_replicated() || entry.wanted_replicas() != 1 || !self.is_member(entry) {
                break;
            }
            Box::pin(self.step(stream)).await;
            let has_progressed = || self.stage(stream).as_ref() != Some(&stage);
            let backoff = if has_progressed() { Duration::ZERO } else { last_progress.elapsed() / 2 };
            // A rejected proposal signals too, and must not be repeated at once.
            let progress = async {
                changed.notified().await;
                while !has_progressed() {
                    changed.notified().await;
                }
            };
            let _retried = timeout(backoff.clamp(RETRY_MIN, RETRY_MAX), progress).await;
            if has_progressed() {
                last_progress = Instant::now();
            }
        }
        self.moving.lock().remove(&stream);
    }

    async fn step(&self, stream: StreamId) {
        let _exclusive = self.lock_stream(stream).await;
        let Some(replica) = self.leading_replica(stream) else { return };
        let Some(raft) = replica.raft() else { return };
        // The move cannot end without the catalog, so a promotion would only make the stream need two nodes.
        let has_catalog = self.meta.leader().is_some() && self.meta.replica().is_current();
        if !has_catalog || self.has_just_lost_learner(&raft.state()) {
            return;
        }
        self.streams.replicas().keep_members(&replica).await;
    }

    /// Whether a learner's node has stopped answering so recently that the learner could still be promoted.
    fn has_just_lost_learner(&self, state: &GroupState) -> bool {
        let voters = state.members.voters();
        let mut heard = state.heard_ms.iter().filter(|(_, ms)| *ms < QUORUM_SILENT_MS);
        heard.any(|(id, _)| !voters.contains(id) && !self.nodes.answers(self.nodes.node_of(*id)))
    }

    /// The node that the stream is moving to from this one. Reports it if the move to the `known` one was given up.
    fn track_target(&self, entry: &StreamEntry, mut known: Option<NodeName>) -> Option<NodeName> {
        let own = self.nodes.own_name();
        let is_listed = |node: &str| entry.replicas.iter().any(|replica| replica.node.as_str() == node);
        if is_listed(own)
            && let Some(to) = known.take_if(|to| !is_listed(to.as_str()) || entry.wanted_replicas() != 1)
        {
            tracing::warn!(stream = entry.key.name, %to, "the move of an R1 stream was abandoned or cancelled");
        }
        let from_here = self.old_and_new(entry).filter(|(old, _)| old.node.as_str() == own);
        from_here.map(|(_, new)| new.node.clone()).or(known)
    }

    fn stage(&self, stream: StreamId) -> Option<Stage> {
        let entry = self.meta.read(|c| c.stream(stream).cloned())?;
        let members_at = self.leading_replica(stream).and_then(|leader| leader.raft_state()?.members.at);
        Some(Stage { entry, members_at })
    }

    fn leading_replica(&self, stream: StreamId) -> Option<Replica> {
        self.streams.replicas().get(stream).filter(Replica::leads)
    }

    fn old_and_new<'a>(&self, entry: &'a StreamEntry) -> Option<(&'a catalog::Replica, &'a catalog::Replica)> {
        r1_move(entry, |old| self.meta.read(|c| c.must_move(entry, old)))
    }

    fn is_member(&self, entry: &StreamEntry) -> bool {
        entry.replica_on(self.nodes.own_name()).is_some()
    }
}
