//! Passes frames from the leader's sequencer to the log, and handles their rejection.
//!
//! The sequencer assigns sequences before it *seals* (closes) a frame for proposal, and numbers the frames of a term
//! with *ordinals*. Raft can reject one frame and accept the next, whose sequences would then be wrong. So every
//! replica treats the frames after a gap in the ordinals as *void*, and skips them. The sequencer halts at a rejection,
//! and restarts from the applied state once Raft has decided every frame (ADR 3).

use bytes::Bytes;
use headwater_core::consumer::ConsumerId;
use headwater_core::ids::{LogPosition, Ordinal, Term, Timestamp};
use headwater_core::stream::{Command, Retention};
use headwater_raft::Proposed;
use tokio::sync::oneshot;

use super::leader::CommandResult;
use super::{CommandError, Effect, Effects, Machine};
use crate::PublishOutcome;

/// Proposals that may queue behind a partly applied entry. Later messages wait in the sequencer, in fewer frames.
const QUEUED_MAX: usize = 1024;

impl Machine {
    /// Queues a command. The pump of the consumer that it `resets` or updates waits for the outcome, however long that
    /// takes.
    pub(crate) fn propose(
        &mut self,
        command: Command,
        resets: Option<ConsumerId>,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Result<oneshot::Receiver<CommandResult>, CommandError> {
        if matches!(&command, Command::Config(change) if change.settings.retention != Retention::Limits)
            && self.state.settings().retention == Retention::Limits
        {
            self.log_local_positions(now, fx);
        }
        let leader = self.leader.as_mut().ok_or(CommandError::NotLeader)?;
        let proposed = leader.admission.propose(&self.state, command, now).map_err(CommandError::Rejected)?;
        let token = resets.and_then(|id| Some((id, leader.pumps.set.get_mut(id)?.await_reset(now))));
        let (waiter, result) = oneshot::channel();
        let waiters = leader.waiters(proposed.ordinal);
        waiters.command = Some(waiter);
        waiters.tokens.extend(token);
        fx.push(Effect::WakeLog);
        Ok(result)
    }

    /// The next frame of an R1 stream, and the position to apply it at.
    pub(crate) fn seal_local(&mut self) -> Option<(LogPosition, Bytes)> {
        let leader = self.leader.as_mut()?;
        let (_, frame) = leader.admission.seal()?;
        debug_assert!(!self.state.is_applying(), "the next index follows an entry that is fully applied");
        Some((LogPosition { term: leader.term, index: self.state.applied().index.next() }, frame))
    }

    /// The next frame for Raft. [`proposal_decided`](Self::proposal_decided) must follow.
    pub(crate) fn seal_for_raft(&mut self, fx: &mut Effects) -> Option<(Term, Ordinal, Bytes)> {
        let leader =
            self.leader.as_mut().filter(|leader| leader.undecided < QUEUED_MAX || !self.state.is_applying())?;
        let (ordinal, frame) = leader.admission.seal()?;
        leader.undecided += 1;
        let term = leader.term;
        self.tag(ordinal, &frame);
        self.charge_unflushed(fx);
        Some((term, ordinal, frame))
    }

    /// Handles Raft's verdict. The waiters of an applied frame were answered when it was applied.
    pub(crate) fn proposal_decided(&mut self, term: Term, ordinal: Ordinal, verdict: &Proposed, fx: &mut Effects) {
        let Some(leader) = self.leader.as_mut().filter(|leader| leader.term == term) else { return };
        leader.undecided -= 1;
        if !matches!(verdict, Proposed::Applied) && !leader.admission.is_halted() {
            leader.admission.refused(ordinal);
            // After a rejection every later frame is void, so clients can safely retry. After an unknown outcome,
            // this frame and the later ones may still take effect.
            let is_void = matches!(verdict, Proposed::Refused);
            let outcome = if is_void { PublishOutcome::not_ready() } else { PublishOutcome::Unknown };
            let earlier = leader.in_flight.partition_point(|(other, _)| *other < ordinal);
            for (_, mut waiters) in leader.in_flight.drain(earlier..) {
                if let Some(waiter) = waiters.command.take_if(|_| is_void) {
                    fx.push(Effect::CommandDone(waiter, Err(CommandError::NotLeader)));
                }
                leader.pumps.refuse(waiters.abandon(&outcome, fx));
            }
        }
        if leader.admission.is_halted() && leader.undecided == 0 {
            leader.admission.reset(&self.state, term);
            tracing::info!(stream = self.spec.name, %term, "a proposal was rejected: restarting the sequencer");
            fx.push(Effect::WakeLog);
            fx.push(Effect::WakeConsumers);
            fx.push(Effect::WakeWaiters);
        }
    }
}
