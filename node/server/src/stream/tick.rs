//! What a replica does now and then: expiry, phases, reports, leadership handed over on request.

use std::sync::Arc;

use headwater_core::catalog::NodeName;
use headwater_core::ids::Generation;
use headwater_core::recovery::{Phase, Progress};
use headwater_core::stream::TimerRound;

use super::replica::{DIRTY_BYTES_MAX, Inner, StreamReplica};
use crate::node::Context;
use headwater_raft::GroupState;

impl StreamReplica {
    /// Runs about ten times a second for every replica; cheap when there is nothing to do.
    pub(crate) fn tick(self: &Arc<Self>) {
        let raft = self.raft_state();
        // Raft tells of a change of its leader, but not that one is heard again, or is heard no more.
        if raft.as_ref().is_some_and(|now| now.leader.map(|id| self.context.node_of(id)) != self.followed_leader()) {
            self.wake.notify_one();
        }
        self.observe_phase(raft);
        self.run_timers();
        if self.leads() {
            self.look_for_room();
            self.forget_batches();
        }
        self.drop_unheard_requests();
        let mut inner = self.lock();
        // A delivery has no one to tell.
        let _known = self.met_damage(&mut inner);
        self.flush_on_tick(&mut inner);
        drop(inner);
        self.heal_if_damaged();
        self.keep_losses();
        if let Some(generation) = self.drained() {
            self.report_drained(generation);
        }
    }

    fn observe_phase(self: &Arc<Self>, raft: Option<GroupState>) {
        let mut inner = self.lock();
        let applied = inner.state.applied().index;
        let progress = Progress {
            applied,
            persisted: inner.flushing.persisted(),
            committed: raft.as_ref().map_or(applied, |r| r.committed).max(applied),
            leader_known: match &raft {
                Some(r) => r.commit_known,
                // A replicated stream whose group does not run yet has heard nothing.
                None => !self.is_replicated(),
            },
            counts: raft.as_ref().is_none_or(|r| r.members.counts(self.spec.raft_id)),
        };
        if inner.phase.observe(progress) {
            tracing::info!(stream = self.spec.name, phase = inner.phase.phase().as_str(), "recovery");
            if let (Phase::Recovered, Some(raft)) = (inner.phase.phase(), self.raft()) {
                raft.clear_staging(Arc::clone(&self.context.disk));
            }
        }
        self.record_phase(&inner);
        if let Some(barrier) = inner.phase.barrier().filter(|b| *b > inner.flushing.persisted()) {
            inner.flushing.set_barrier(barrier);
        }
    }

    /// Runs expiry, delete markers and schedules.
    fn run_timers(&self) {
        if !self.leads() {
            return;
        }
        let mut guard = self.lock();
        let Inner { state, store, leading: Some(leading), .. } = &mut *guard else { return };
        let round = TimerRound {
            now: headwater_host::clock::now(),
            is_full: self.lacks_room() || self.log_is_stuck() || store.dirty_bytes() >= DIRTY_BYTES_MAX,
            has_peers: self.is_replicated(),
        };
        if leading.admission.run_timers(state, store, round) {
            super::publish::queue_republished(leading);
            drop(guard);
            self.wake.notify_one();
        }
    }

    /// Gives up batches whose publishers are silent, and says so where nobody else would.
    fn forget_batches(&self) {
        let now = headwater_host::clock::now();
        let mut inner = self.lock();
        let Some(leading) = &mut inner.leading else { return };
        leading.fast.forget(now);
        let given_up = leading.admission.given_up_batches(now);
        drop(inner);
        for (batch, why) in given_up {
            let batch = String::from_utf8_lossy(&batch);
            let body = serde_json::json!({"batch": batch, "reason": why.as_str()});
            self.advise("STREAM.BATCH_ABANDONED", "stream_batch_abandoned", None, body);
        }
    }

    fn report_drained(self: &Arc<Self>, generation: Generation) {
        if self.leads() {
            let this = Arc::clone(self);
            tokio::spawn(async move {
                // Reported again on the next tick if it did not take.
                let _again = this.complete(generation, this.spec.raft_id).await;
            });
        } else if let Some(leader) = self.followed_leader() {
            self.context.report_drained(leader, self.spec.stream, generation, self.spec.raft_id);
        }
    }

    /// Hands leadership to `preferred`, or to the follower that is closest behind.
    pub(crate) async fn hand_over(&self, context: &Context, preferred: Option<&NodeName>) -> Result<(), String> {
        let raft = self.raft().ok_or("a stream with one replica has nobody to hand over to")?;
        Ok(crate::handover::hand_over(context, &raft, preferred).await?)
    }
}
