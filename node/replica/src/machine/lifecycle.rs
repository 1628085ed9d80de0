//! Starting and ending leadership, stopping, and restarting the Raft member.
//!
//! Raft's role and *leading* differ. An elected member leads, and takes publishes, only once it has applied an entry of
//! its own term. A replica that has stopped never runs again: its supervisor may open a new one on the same files.

use headwater_core::consumer::EndReason;
use headwater_core::ids::{LogIndex, Term, Timestamp};
use headwater_core::recovery::{Phase, PhaseLatch, RecoveryPlan};
use headwater_core::rejoin::Resumption;
use headwater_core::replica::lifecycle::{Candidacy, Failure};
use headwater_protocol::api::error;
use headwater_protocol::json;

use super::pumps::Pumps;
use super::{Capacity, Effect, Effects, Leader, Log, Machine};
use crate::PublishOutcome;

impl Machine {
    /// Stops leading if the term or the role has changed. `leads_in` is the term in which this member is the leader, if
    /// it is. True if [`start_leading`](Self::start_leading) is due.
    pub(crate) fn observe_role(&mut self, leads_in: Option<Term>, fx: &mut Effects) -> bool {
        if self.leader.as_ref().is_some_and(|leader| Some(leader.term) != leads_in) {
            self.stop_leading(EndReason::LeadershipChange, fx);
        }
        let is_ready = |term| match self.log {
            // The sequencer needs everything committed before its term. The term's first entry comes after all of that.
            Log::Raft(_) => self.state.applied().term == term,
            Log::Local(_) => true,
        };
        self.leader.is_none()
            && !self.state.is_applying()
            && self.lifecycle.may_lead()
            && leads_in.is_some_and(is_ready)
    }

    pub(crate) fn start_leading(&mut self, term: Term, capacity: Capacity, now: Timestamp, fx: &mut Effects) {
        // The sequencer continues from the applied state. From any other, it would assign sequences twice.
        assert!(self.leader.is_none(), "a replica has one sequencer");
        assert!(
            !self.state.is_applying() && (!self.log.has_peers() || self.state.applied().term == term),
            "a leader has applied every entry of earlier terms"
        );
        self.budget.set_peer_pressure(capacity.peer_pressure);
        let pumps = Pumps::start(&self.state, &self.budget, self.log.has_peers(), now, fx);
        let leader = self.leader.insert(Leader::new(&self.state, term, pumps, capacity));
        leader.admission.set_budget(self.budget.clone());
        self.await_reports(now);
        fx.push(Effect::WakeLog);
        fx.push(Effect::WakeConsumers);
    }

    /// Abandons the frames in flight and ends waiting pulls. Answers that only wait for the store stay queued, because
    /// their entries are committed.
    pub(crate) fn stop_leading(&mut self, why: EndReason, fx: &mut Effects) {
        let Some(leader) = self.leader.take() else { return };
        self.reject_all_deferred(fx);
        let outcome = self.abandoned_outcome();
        for (_, waiters) in leader.in_flight {
            waiters.abandon(&outcome, fx);
        }
        leader.pumps.end(why, fx);
        fx.push(Effect::WakeWaiters);
    }

    /// A publisher's node asks the next leader about an unknown outcome. Without tags it may be of a release that
    /// answers nothing instead, so a replica that has failed sends the error itself.
    fn abandoned_outcome(&self) -> PublishOutcome {
        match self.health.phase.phase() {
            Phase::Failed { .. } if !self.tags_frames() => {
                PublishOutcome::Refused(json::to_string(&error::outcome_unknown()).into())
            }
            _ => PublishOutcome::Unknown,
        }
    }

    /// Permanently stops accepting messages and commands, even if Raft elects this replica again.
    pub(crate) fn drain(&mut self, why: EndReason, fx: &mut Effects) {
        self.lifecycle.drain();
        self.stop_leading(why, fx);
    }

    /// Stops a replica whose files now belong to another member, or to none. True if the caller must persist them and
    /// then call [`stop_to_reopen`](Self::stop_to_reopen): an R1 stream may have acknowledged messages from memory.
    pub(crate) fn retire(&mut self, why: &str, fx: &mut Effects) -> bool {
        match self.log {
            Log::Raft(_) => {
                self.stop_to_reopen(why, fx);
                false
            }
            Log::Local(_) => self.lifecycle.retire(),
        }
    }

    /// Stops the replica without another flush, because a write or fsync must not be retried after a failure (I-6). The
    /// log task then shuts the Raft member down, so that it neither leads nor votes.
    pub(crate) fn fail(&mut self, failure: Failure, fx: &mut Effects) {
        let why = failure.why.clone();
        if self.lifecycle.stop(failure) {
            tracing::error!(stream = self.spec.name, group = %self.spec.group, why, "replica stopped");
            self.health.phase.failed(why);
            fx.push(Effect::RequestTick);
            self.abandon_everything(fx);
        }
    }

    /// Stops a healthy replica, for its supervisor to reopen or remove.
    pub(crate) fn stop_to_reopen(&mut self, why: &str, fx: &mut Effects) {
        if self.lifecycle.stop(Failure::transient(why)) {
            tracing::info!(stream = self.spec.name, group = %self.spec.group, why, "closing the replica to reopen it");
            self.abandon_everything(fx);
        }
    }

    fn abandon_everything(&mut self, fx: &mut Effects) {
        self.stop_leading(EndReason::LeadershipChange, fx);
        let outcome = self.abandoned_outcome();
        for answers in self.gate.drain() {
            answers.abandon(&outcome, fx);
        }
        wake_all(fx);
    }

    /// The stream is no longer served here.
    pub(crate) fn close(&mut self, fx: &mut Effects) {
        self.stop_leading(EndReason::ConsumerDeleted, fx);
        self.lifecycle.close();
        wake_all(fx);
    }

    /// The log has started: recovery moves on to replay.
    pub(crate) fn log_started(&mut self) {
        self.health.phase.loaded();
    }

    pub(crate) fn show_quarantined(&mut self, why: &str) {
        self.health.phase.quarantined(why);
    }

    /// Leaves quarantine with the log as it is, because there is no quorum to catch up from (see `set::rejoin`). Only
    /// the owner of the group's most up-to-date log is `eligible` to campaign.
    pub(crate) fn resume_after_loss(&mut self, resumption: Resumption, eligible: bool, log_end: LogIndex) {
        let Log::Raft(log) = &mut self.log else { return };
        log.resumption = Some(resumption);
        log.candidacy.set_eligible(eligible);
        self.health.phase = PhaseLatch::new(&RecoveryPlan::Replay { from: self.flush.persisted() }, log_end);
    }

    pub(crate) fn enable_elections(&mut self) {
        if let Log::Raft(log) = &mut self.log {
            log.candidacy.set_eligible(true);
        }
    }

    /// Asks the Raft task to restart on the same log, so that it forgets how far its peers' logs had reached. It may
    /// campaign afterwards if it is `eligible`.
    pub(crate) fn request_restart(&mut self, eligible: bool, fx: &mut Effects) {
        if let Log::Raft(log) = &mut self.log {
            log.candidacy = Candidacy::Restarting { eligible };
            fx.push(Effect::WakeLog);
        }
    }

    /// Whether the Raft task ended on request. Clears the request.
    pub(crate) fn take_restart(&mut self) -> bool {
        let Log::Raft(log) = &mut self.log else { return false };
        log.candidacy.take_restart()
    }

    /// Makes the next Raft task continue after what is applied.
    pub(crate) fn prepare_restart(&mut self) {
        let head = self.head();
        if let Log::Raft(log) = &mut self.log
            && head.at.index.get() > 0
        {
            log.start = Some(head);
        }
    }
}

pub(super) fn wake_all(fx: &mut Effects) {
    fx.push(Effect::WakeWaiters);
    fx.push(Effect::WakeLog);
    fx.push(Effect::WakeConsumers);
}
