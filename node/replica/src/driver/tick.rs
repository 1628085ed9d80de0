//! The periodic work of a replica. It runs ten times a second while something is due or changing. Otherwise a member of
//! a Raft group gets a tick once a second, or about every two seconds while it is *idle*: its group *sleeps*, which
//! means that it has no traffic and exchanges no heartbeats. A follower that only stores messages needs no more ticks.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use headwater_admin::RecoveryCause;
use headwater_admin::wire::replay::PastRecovery;
use headwater_core::format_level::FormatLevel;
use headwater_core::ids::{RaftNodeId, Timestamp};
use headwater_core::read_lease;
use headwater_core::recovery::Phase;
use headwater_raft::{LogState, QUORUM_SILENT_MS};
use tokio::time::Instant;

use super::Driver;
use crate::TICK;
use crate::machine::{FlushFacts, Machine};
use crate::recorder::Start;
use crate::ticks::LATER_TICKS;

/// Ticks are skipped only if nothing is due within this time, which exceeds the pause between an idle replica's ticks.
const IDLE_NS: u64 = 3_000_000_000;

impl Driver {
    /// Makes a replica that skips ticks take part in the next one.
    pub(crate) fn resume_ticks(&self) {
        if self.skips_ticks.load(Relaxed) && self.skips_ticks.swap(false, Relaxed) {
            self.ticks.request(self.spec.stream);
        }
    }

    /// The group does not sleep, so the replica must not stay idle.
    pub(super) fn note_awake(&self) {
        if self.was_asleep.load(Relaxed) {
            self.resume_ticks();
        }
    }

    /// Whether the member lacks no committed entry, and will not find its leader silent before a later tick.
    fn is_in_touch(&self, group: &LogState) -> bool {
        let silence_max = Duration::from_millis(QUORUM_SILENT_MS).saturating_sub(TICK * LATER_TICKS as u32);
        group.committed <= group.accepted
            && (group.leader == Some(self.spec.raft_id) || self.log.leader_heard().is_some_and(|ago| ago < silence_max))
    }

    /// Whether this leader has no link to a majority of the voters, or they do not answer, as in a quarantine.
    fn is_cut_off(&self, group: &LogState) -> bool {
        let is_linked = |voter: &&RaftNodeId| **voter == self.spec.raft_id || self.env.is_up(self.env.node_of(**voter));
        group.members.configs.iter().any(|voters| 2 * voters.iter().filter(is_linked).count() <= voters.len())
            || self.log.group().is_some_and(|group| group.has_silent_quorum())
    }

    pub(crate) fn tick(self: &Arc<Self>) {
        self.skips_ticks.store(false, Relaxed);
        let is_asleep = self.log.is_asleep();
        self.was_asleep.store(is_asleep, Relaxed);
        let (env, group, now) = (&self.env, self.log.log_state(), self.now());
        // Raft signals a new leader, but not that a known one has fallen silent or is back.
        if group.as_ref().is_some_and(|group| group.leader.map(|id| env.node_of(id)) != self.status.leader()) {
            self.log_task.notify_one();
        }
        let is_receiving = self.recovery.meter.lock().is_receiving();
        let is_stalled = group.as_ref().is_some_and(|group| self.stall.lock().observe(group));
        let may_skip = is_asleep || group.as_ref().is_some_and(|group| self.is_in_touch(group));
        let (has_recovered, drained, has_losses) = self.turn(|machine, fx| {
            if is_receiving || (is_stalled && machine.health().phase.is_recovered()) {
                machine.note_snapshot();
            }
            let has_recovered = !is_receiving
                && machine.observe_recovery(group.as_ref())
                && *machine.health().phase.phase() == Phase::Recovered;
            self.record_phase(machine, now);
            machine.set_format_level(env.catalog.format_level());
            if machine.leader().is_some() {
                machine.set_capacity(self.capacity(group.as_ref()));
                machine.tick_leader(&**self, self.is_low_on_space(), now, fx);
                machine.tick_cut_off(|| group.as_ref().is_some_and(|group| self.is_cut_off(group)), now, fx);
                self.start_forwarding(machine);
                // At a low format level, followers serve reads without asking their leader, so it must keep telling
                // them of commits at once.
                if machine.allows_direct()
                    && env.catalog.format_level() < FormatLevel::STREAM_FEATURES
                    && let Some(group) = self.log.group()
                {
                    // Longer than the pause between two ticks of an idle replica.
                    group.expect_follower_reads(2 * read_lease::LEASE);
                }
            }
            machine.tick_upkeep(now, fx);
            machine.tick_weakest_mode(|| env.wal.watermarks(self.spec.group).accepted, fx);
            let drained = machine.poll_drained(|| self.wal_synced());
            let facts = FlushFacts { now: Instant::now(), is_stopping: &|| env.stopping.is_cancelled() };
            machine.tick_erasure(|| env.wal.watermarks(self.spec.group).accepted, env.host.free_bytes(), fx);
            machine.tick_flush(facts, env.host.free_bytes(), fx);
            // An idle replica's membership is checked only rarely, so one with a change in progress stays busy.
            let is_awaited = drained.is_some() || self.verification.lock().is_valid();
            if may_skip && !is_awaited && machine.is_idle_until(now.plus_ns(IDLE_NS)) {
                self.skips_ticks.store(true, Relaxed);
                if !is_asleep {
                    self.ticks.request_later(self.spec.stream);
                }
            } else {
                self.ticks.request(self.spec.stream);
            }
            (has_recovered, drained, !machine.health().losses.is_empty())
        });
        if has_losses && self.spec.is_replicated {
            self.copy_losses_later();
        }
        if has_recovered && let Some(group) = self.log.group() {
            group.clear_staging(Arc::clone(&env.disk));
        }
        if let Some(generation) = drained {
            self.report_drained(generation);
        }
    }

    fn record_phase(&self, machine: &Machine, now: Timestamp) {
        let mut recorder = self.recovery.recorder.lock();
        match machine.health().phase.phase() {
            Phase::Recovered if !machine.lifecycle().has_ended() => {
                let Some(record) = recorder.complete(&self.spec.name) else { return };
                let meter = self.recovery.meter.lock();
                let recovery = PastRecovery { record, bytes_replayed: Some(meter.replayed_bytes()) };
                self.recovery.histories.add(self.spec.stream.get(), recovery, meter.bytes_per_second());
            }
            Phase::Repairing | Phase::Failed { .. } => recorder.begin(RecoveryCause::Repair, Start::new(now)),
            _ => {}
        }
    }
}
