//! Applies entries and snapshots, and answers the publishers and callers that waited for them.
//!
//! The answers to an applied entry pass through the *gate*, a queue that holds them in log order until the store has
//! made the entry as durable as the stream's mode requires (I-5). A large entry is applied in *slices*, between which
//! other tasks run. An entry that cannot be applied stops this replica, but not its node.
//!
//! A frame is *void* if its term is not its entry's, or its *ordinal* (its number in the term) does not follow the last
//! one. Its sequences were assigned on top of a frame that never took effect, so every replica skips it.

use bytes::Bytes;
use headwater_core::budget::Budget;
use headwater_core::consumer::{EndReason, PumpAction};
use headwater_core::frame::{Frame, FrameKind};
use headwater_core::ids::{LogIndex, LogPosition, Ordinal, Timestamp};
use headwater_core::replica::ack_gate::Need;
use headwater_core::replica::lifecycle::Failure;
use headwater_core::stream::{Applied, Outcome, Progress, StreamEvent};
use headwater_raft::{Committed, SnapshotHead};

use super::lifecycle::wake_all;
use super::marks::Marks;
use super::{Answers, CommandError, Effect, Effects, Log, Machine};
use crate::PublishOutcome;
use crate::files::load::Loaded;
use crate::panics::contain;

/// An expiry of this size lists about a thousand messages, so more are probably due.
const FULL_EXPIRY_BYTES: usize = 1024;

impl Machine {
    /// Applies one slice. If the entry is then [unfinished](Self::unfinished), it must be passed again.
    pub(crate) fn apply(
        &mut self,
        at: LogPosition,
        entry: Committed<'_>,
        budget: &mut Budget,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        match entry {
            // The replica ended within an entry, so no later one can follow.
            _ if self.lifecycle.has_ended() && self.state.is_applying() => return,
            Committed::Blank => {
                self.end_resumption_at_entry(at, now);
                self.state.skip(at);
                self.store.advance(at.index);
                // A leader's term begins with a blank entry. If this member wrote it, it can start to lead.
                fx.push(Effect::WakeLog);
                fx.push(Effect::RequestTick);
            }
            Committed::Members(members) => {
                fx.push(Effect::RequestTick);
                self.members = members.clone();
                self.state.members_changed(at, |replica| members.nodes.contains(&replica));
                self.store.advance(at.index);
            }
            Committed::Command(_) if self.lifecycle.has_ended() => {}
            Committed::Command(frame) => {
                if let Err(failure) = self.apply_frame(at, frame, budget, now, fx) {
                    self.fail(failure, fx);
                }
            }
        }
        if let Log::Raft(log) = &mut self.log {
            match log.marks.verify(self.state.applied().index) {
                Ok(None) => {}
                Ok(Some(index)) => tracing::info!(stream = self.spec.name, %index, "replay verified the snapshot"),
                Err(mismatch) => self.fail(Failure::permanent(mismatch.to_string()), fx),
            }
        }
    }

    fn apply_frame(
        &mut self,
        at: LogPosition,
        bytes: &Bytes,
        budget: &mut Budget,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Result<(), Failure> {
        let frame = Frame::parse_trusted(bytes.clone())
            .map_err(|error| Failure::permanent(format!("entry {} does not parse: {error}", at.index)))?;
        let header = frame.header();
        if !matches!(header.kind, FrameKind::Messages | FrameKind::Consumers) {
            fx.push(Effect::RequestTick);
        }
        let bytes_before = self.state.kept_bytes();
        let Progress::Done(applied) = self.apply_to_state(at, &frame, budget, now)? else {
            self.slices.unfinished = Some((at, bytes.clone()));
            self.slices.pauses += 1;
            self.flush.removed(bytes_before.saturating_sub(self.state.kept_bytes()));
            return Ok(());
        };
        if self.slices.unfinished.take().is_some() {
            wake_all(fx);
        }
        if let Some(garbage) = self.state.take_garbage() {
            fx.push(Effect::Discard(Box::new(garbage)));
        }
        if header.kind == FrameKind::Expire && bytes.len() >= FULL_EXPIRY_BYTES {
            fx.push(Effect::RunTimers);
        }
        if self.log.has_peers() && !applied.is_void() {
            self.tags.0.lock().applied(bytes, &header, self.state.last_seq());
            for event in &applied.events {
                if let StreamEvent::Consumers(changes) = event {
                    self.rewinds.note(&self.state, changes, now);
                }
            }
        }
        if let Some(leader) = &mut self.leader {
            leader.pumps.entry_applied(&self.state, &frame, &applied, now, fx);
        }
        // An R1 stream's blocks are its log, so it stores every frame.
        let stored_bytes = match self.log {
            Log::Raft(_) if applied.is_void() => {
                self.store.advance(at.index);
                0
            }
            _ => {
                self.store.push(at.index, frame);
                self.flush.pushed(bytes.len());
                bytes.len()
            }
        };
        let added = if header.kind == FrameKind::Messages { u64::from(header.len) } else { 0 };
        self.flush.removed((bytes_before + added).saturating_sub(self.state.kept_bytes()));
        self.retry_deferred(fx);
        if self.state.messages() == 0 {
            self.store.emptied();
        }
        if applied.events.iter().any(|event| matches!(event, StreamEvent::Durability | StreamEvent::Configured(_))) {
            self.adopt_settings(fx);
        }
        if let Some(seq) = applied.erased() {
            self.store.erase(at.index, seq);
            fx.push(Effect::EraseLog);
        }
        let need = self.need(header.kind);
        match &mut self.log {
            Log::Raft(log) => log.marks.applied(at, self.state.digest(), stored_bytes),
            Log::Local(log) if header.kind == FrameKind::Messages && need > Need::Applied => {
                log.unsettled.push_back((at.index, header.base_seq));
                // Readers wait for the flush even if no publisher does.
                self.gate.push(at.index, need, Answers::default());
            }
            Log::Local(log) => {
                if applied.removed_count > 0 {
                    log.last_removal = at.index;
                }
                if header.kind == FrameKind::Consumers {
                    log.last_consumers = at.index;
                }
            }
        }
        if self.leader.as_ref().is_some_and(|leader| leader.term == header.term) {
            self.answer_waiters(header.ordinal, need, applied, now, fx);
            self.open_gate(fx);
        }
        Ok(())
    }

    fn apply_to_state(
        &mut self,
        at: LogPosition,
        frame: &Frame,
        budget: &mut Budget,
        now: Timestamp,
    ) -> Result<Progress, Failure> {
        // An error that an earlier read left behind must not be blamed on this entry.
        self.take_read_error(now);
        // A panic here recurs on every replica and at every start. It must end one stream, not all nodes.
        let applied = contain(|| self.state.apply_slice(at, frame, &self.store, budget))
            .map_err(|panic| Failure::permanent(format!("entry {}: {panic}", at.index)))?;
        self.declare_headroom();
        match (applied, self.take_read_error(now), &self.log) {
            (Ok(applied), None, _) | (Ok(applied), Some(_), Log::Local(_)) => Ok(applied),
            // Like an R1 stream, a sole voter has no peer to take over, and continues without the unreadable message.
            (Ok(applied), Some(failure), _) if !failure.is_transient && self.is_sole_voter() => Ok(applied),
            // Without its block's index, a corrupt cold message cannot be removed. Reopening the stream drops it.
            (Err(unreadable), _, Log::Local(_)) if self.state.cold_end().is_some_and(|end| unreadable.seq < end) => {
                Err(Failure::transient(unreadable.to_string()))
            }
            // A replica that could not read a message may have diverged from its peers.
            (_, Some(failure), _) => Err(failure),
            (Err(unreadable), None, _) => Err(Failure::permanent(unreadable.to_string())),
        }
    }

    /// Moves the waiters of the frame just applied to the gate. Earlier frames that still have waiters never took
    /// effect, and neither did this one if it is void. Their waiters are abandoned.
    fn answer_waiters(&mut self, ordinal: Ordinal, need: Need, applied: Applied, now: Timestamp, fx: &mut Effects) {
        let Self { state, leader: Some(leader), gate, log, .. } = self else { return };
        leader.admission.sync(state);
        let is_void = applied.is_void();
        let is_lost = |other: Ordinal| other < ordinal || (is_void && other == ordinal);
        while let Some((_, waiters)) = leader.in_flight.pop_front_if(|(other, _)| is_lost(*other)) {
            leader.pumps.refuse(waiters.abandon(&PublishOutcome::Unknown, fx));
        }
        if is_void && leader.undecided == 0 && leader.admission.is_halted() {
            fx.push(Effect::WakeLog);
        }
        let Some((_, waiters)) = leader.in_flight.pop_front_if(|(other, _)| *other == ordinal) else { return };
        let (mut actions, mut ack_replies, mut decided) = (Vec::new(), Vec::new(), Vec::new());
        let mut keys = Vec::new();
        for (id, token) in waiters.tokens {
            let Some(pump) = leader.pumps.set.wake(id) else { continue };
            keys.extend(Some((id, pump.keys_awaiting_sync(token))).filter(|(_, seqs)| !seqs.is_empty()));
            match state.consumers().get(id) {
                Some(consumer) => pump.applied(token, consumer, now, &mut decided),
                None => pump.refused(token),
            }
            for action in decided.drain(..) {
                match action {
                    // The reply promises durability, so it passes the gate.
                    PumpAction::AckReply { to } => ack_replies.push(to),
                    action => actions.push((id, action)),
                }
            }
        }
        let need = match log {
            Log::Local(_) if !ack_replies.is_empty() => need.max(Need::of_ack_replies(state, &applied.removed)),
            _ => need,
        };
        let command = waiters.command.map(|waiter| match applied.outcome {
            Outcome::Rejected(why) => (waiter, Err(CommandError::Rejected(why))),
            _ => (waiter, Ok(Box::new(applied))),
        });
        gate.push(state.applied().index, need, Answers { acks: waiters.acks, command, ack_replies, keys });
        if !actions.is_empty() {
            fx.push(Effect::Consumers(actions));
        }
    }

    /// Holds answers until everything applied is as durable as an entry of this kind must be.
    pub(super) fn hold(&mut self, kind: FrameKind, answers: Answers) {
        self.gate.push(self.applied(), self.need(kind), answers);
    }

    /// Releases the answers, and shows readers the messages, that are now durable enough.
    pub(super) fn open_gate(&mut self, fx: &mut Effects) {
        let (progress, need) = (self.store_progress(), self.need(FrameKind::Messages));
        if let Log::Local(log) = &mut self.log
            && !log.unsettled.is_empty()
        {
            while log.unsettled.pop_front_if(|(index, _)| progress.meets(*index, need)).is_some() {}
            fx.push(Effect::WakeConsumers);
        }
        while let Some(answers) = self.gate.pop_ready(progress) {
            for (id, seqs) in &answers.keys {
                if let Some(pump) = self.wake_pump(*id) {
                    pump.release_keys(seqs);
                    fx.push(Effect::WakeConsumers);
                }
            }
            answers.send(fx);
        }
        if self.leader.as_ref().is_some_and(|leader| leader.admission.has_room()) {
            fx.push(Effect::WakeWaiters);
        }
    }

    /// Whether the publishes applied up to `index` have been acknowledged.
    pub(crate) fn has_answered(&self, index: LogIndex) -> bool {
        self.gate.is_empty() || self.store_progress().meets(index, self.need(FrameKind::Messages))
    }

    /// Stops leading and starting flush jobs, because a snapshot is about to replace the files. Running jobs continue,
    /// and the caller must wait for them.
    pub(crate) fn begin_install(&mut self, fx: &mut Effects) {
        self.stop_leading(EndReason::LeadershipChange, fx);
        self.flush.suspend();
    }

    /// Adopts the state and the store that were loaded from a snapshot, and resumes flushing.
    pub(crate) fn finish_install(&mut self, head: SnapshotHead, loaded: Loaded, fx: &mut Effects) {
        tracing::info!(stream = self.spec.name, index = %head.at.index, "snapshot installed");
        if let Some(replaced) = self.take_large_state() {
            fx.push(Effect::Discard(replaced));
        }
        (self.state, self.store, self.members) = (loaded.state, loaded.store, head.members.clone());
        self.declare_headroom();
        self.flush.installed(head);
        self.forget_history();
        self.note_snapshot();
        if let Log::Raft(log) = &mut self.log {
            log.marks = Marks::default();
        }
        self.adopt_settings(fx);
    }
}
