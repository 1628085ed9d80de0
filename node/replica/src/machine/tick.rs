//! Periodic work: the recovery phase, timers and cleanup.

use headwater_core::budget::Budget;
use headwater_core::consumer::Listeners;
use headwater_core::format_level::FormatLevel;
use headwater_core::ids::Timestamp;
use headwater_core::recovery::Progress;
use headwater_core::stream::TimerRound;
use headwater_raft::LogState;

use super::{Advisory, Capacity, Effect, Effects, Log, Machine};

impl Machine {
    /// Advances the recovery phase, and requests the checkpoint that completes a recovery. True if the phase changed.
    pub(crate) fn observe_recovery(&mut self, group: Option<&LogState>) -> bool {
        let applied = self.applied();
        // A rolling upgrade waits for recovery, and must be able to reach the format level that ends the other wait.
        let persisted = if self.lacks_memory_for_letters() { applied } else { self.flush.persisted() };
        let Self { health, flush, log, spec, .. } = self;
        let changed = health.phase.observe(Progress {
            applied,
            persisted,
            committed: group.map_or(applied, |group| group.committed.max(applied)),
            leader_known: match log {
                Log::Raft(_) => group.is_some_and(|group| group.commit_known),
                Log::Local(_) => true,
            },
            counts: group.is_none_or(|group| group.members.counts(spec.raft_id)),
        });
        if changed {
            tracing::info!(stream = spec.name, phase = health.phase.phase().as_str(), "recovery");
        }
        if let Some(barrier) = health.phase.barrier() {
            flush.require_persisted(barrier);
        }
        changed
    }

    /// A peer's snapshot is arriving, was just installed, or seems to be needed.
    pub(crate) fn note_snapshot(&mut self) {
        if self.health.phase.needs_snapshot() {
            tracing::info!(stream = self.spec.name, phase = self.health.phase.phase().as_str(), "recovery");
        }
    }

    /// Tells the replica which formats it may write: those that every node of the cluster can read.
    pub(crate) fn set_format_level(&mut self, level: FormatLevel) {
        self.format_level = level;
        if let Some(leader) = &mut self.leader {
            leader.admission.set_format_level(level);
        }
    }

    /// Runs expiry, delete markers and schedules, and drops the batches and pulls of clients that are gone.
    pub(crate) fn tick_leader(
        &mut self,
        listeners: &dyn Listeners,
        is_low_on_space: bool,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let Self { state, store, log, defers_expiry, leader: Some(leader), .. } = self else { return };
        let is_full = leader.load(store, is_low_on_space).pauses_timers();
        let round = TimerRound { now, is_full, has_peers: log.has_peers() };
        if !*defers_expiry && leader.admission.run_timers(state, store, round) {
            leader.queue_republished();
            fx.push(Effect::WakeLog);
        }
        leader.fast_batches.forget(now);
        for (batch, why) in leader.admission.given_up_batches(now) {
            fx.push(Effect::Advise(Advisory::BatchAbandoned { batch, reason: why.as_str() }));
        }
        leader.in_flight.shrink_to(16);
        leader.admission.trim(state);
        leader.pumps.set.sweep_within(listeners, now, Budget::slice());
        leader.pumps.set.trim();
        self.await_missed_read(fx);
        self.wake_consumers_with_work(fx);
    }

    /// Whether ticks can be skipped until `until`: nothing is due before then, and nothing needs a prompt tick.
    pub(crate) fn is_idle_until(&self, until: Timestamp) -> bool {
        self.health.phase.is_recovered()
            && self.health.integrity.corruption().is_none()
            && !self.health.has_unsaved_losses
            && !self.is_reindexing
            && self.weakest_mode.lagging().is_none()
            && !self.flush.are_files_in_use()
            && self.leader.as_ref().is_none_or(|leader| {
                leader.capacity == Capacity::default()
                    && !leader.pumps.set.is_sweeping()
                    && self.state.consumers().letters().is_empty()
                    && leader.admission.is_idle_until(&self.state, until)
            })
    }

    /// Acts on corruption and losses found since the last tick, and frees spare capacity.
    pub(crate) fn tick_upkeep(&mut self, now: Timestamp, fx: &mut Effects) {
        self.take_read_error(now);
        match &mut self.log {
            Log::Raft(_) => {
                if self.health.integrity.begin_repair() {
                    fx.push(Effect::Repair);
                }
            }
            Log::Local(log) => {
                log.unsettled.shrink_to(16);
                let has_ended = self.health.is_salvaging && !self.store.is_salvaging();
                self.health.is_salvaging &= !has_ended;
                if has_ended && self.store.has_corrupt_block() {
                    // More of the block is unreadable than the last search found.
                    self.health.integrity.report("a corrupt block could not be replaced".to_owned());
                    self.health.needs_search = true;
                } else if has_ended || self.state.messages() == 0 {
                    // An empty R1 stream has no corrupt message left either.
                    self.forget_corruption();
                }
            }
        }
        if self.health.has_unsaved_losses && !self.lifecycle.has_ended() {
            fx.push(Effect::SaveLosses);
        }
        self.is_reindexing = self.cool_history();
        self.state.forget_removals();
        self.store.release_idle();
        self.tags.0.lock().tick(now);
        self.rewinds.tick(now);
        self.gate.shrink();
        fx.shrink();
    }

    /// Moves old messages out of the in-memory indexes, or the store's back in if the settings need that (ADR 66).
    /// Returns whether work may be left.
    fn cool_history(&mut self) -> bool {
        let Self { state, store, .. } = self;
        if state.needs_whole_index() {
            store.warm();
            return store.has_cold_blocks();
        }
        let mut budget = Budget::slice();
        state.cool(store.coolable_end().unwrap_or_default(), &mut budget);
        if let Some(end) = state.cold_end() {
            store.cool(end, state);
        }
        budget.is_spent()
    }
}
