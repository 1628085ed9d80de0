//! Polls consumers, proposes their progress, and handles the results of deliveries.
//!
//! The leader has a *pump* for each consumer, which decides what to deliver and which operations to log. A *token*
//! identifies one proposal of a pump, so that the pump can learn its outcome.

use std::any::Any;

use bytes::Bytes;
use headwater_core::consumer::{
    Ack, AckPolicy, AckVerb, ConsumerId, ConsumerOp, ConsumerPump, ConsumerState, Delivery, Listeners, PumpAction,
    Token, Tracking, encode_ops,
};
use headwater_core::frame::FrameKind;
use headwater_core::ids::{StreamSeq, Timestamp};
use headwater_core::stream::{Command, Retention, StreamView};

use super::given_up::{ConsumerRecords, is_given_up};
use super::health::failure_of;
use super::{Answers, Effect, Effects, Log, Machine};
use crate::ports::Reach;
use crate::tags;

/// Bytes that one consumer delivers in one turn, estimated from the stream's mean message size.
const TURN_BYTES: u64 = 1 << 20;
/// How long a consumer pauses for each [`Reach::CROWDED_BYTES`] that are queued for its receiver.
const CROWDED_PAUSE_NS: u64 = 5_000_000;
/// The delay before a message is read again after a transient failure, such as too many open files.
const READ_AGAIN_NS: u64 = 1_000_000_000;
/// The operations of all consumers in a turn share one entry, up to about this size.
const ENTRY_BYTES: usize = 64 << 10;

/// Consumer operations that share one entry.
#[derive(Default)]
pub(crate) struct OpsBatch {
    body: Vec<u8>,
    tokens: Vec<(ConsumerId, Token)>,
    /// How many of those proposals may be delayed, because no client waits for them.
    lingering: usize,
    /// The estimated size of the dead letters that the operations make.
    letter_bytes: u64,
    /// The entry's tag.
    dispatches: Vec<u8>,
}

impl OpsBatch {
    pub(crate) fn is_empty(&self) -> bool {
        self.body.is_empty() && self.tokens.is_empty()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.body.len() >= ENTRY_BYTES
    }
}

impl Reach {
    /// Whether the consumer can continue without [`Machine::delivery_stalled`].
    pub(crate) fn keeps_up(self) -> bool {
        self.any && self.pending_bytes < Reach::CROWDED_BYTES
    }
}

impl Machine {
    /// A consumer that is led here.
    pub(crate) fn consumer(&self, id: ConsumerId) -> Option<(&ConsumerPump, &ConsumerState)> {
        Some((self.leader.as_ref()?.pumps.set.get(id)?, self.state.consumers().get(id)?))
    }

    /// Includes the consumer in the next poll.
    pub(crate) fn wake_pump(&mut self, id: ConsumerId) -> Option<&mut ConsumerPump> {
        self.leader.as_mut()?.pumps.set.wake(id)
    }

    /// Runs `act` on a consumer's pump, which is polled afterwards. `None` if the consumer is not led here.
    pub(crate) fn with_pump<T>(
        &mut self,
        name: &str,
        fx: &mut Effects,
        act: impl FnOnce(&mut ConsumerPump, &ConsumerState, &StreamView<'_>) -> T,
    ) -> Option<T> {
        let Self { state, store, log, leader: Some(leader), .. } = self else { return None };
        let (id, consumer) = state.consumers().by_name(name)?;
        let pump = leader.pumps.set.wake(id)?;
        fx.push(Effect::WakeConsumers);
        Some(act(pump, consumer, &log.view(state, store)))
    }

    pub(crate) fn wake_consumers_with_work(&self, fx: &mut Effects) {
        if self.leader.as_ref().is_some_and(|leader| leader.pumps.set.has_work()) {
            fx.push(Effect::WakeConsumers);
        }
    }

    pub(crate) fn keep_watch(&mut self, id: ConsumerId, watch: Box<dyn Any + Send>) {
        if let Some(leader) = &mut self.leader {
            leader.pumps.watches.insert(id, watch);
        }
    }

    /// Polls the pumps that have work. The caller must hold the leader lease.
    pub(crate) fn poll_consumers(&mut self, listeners: &dyn Listeners, now: Timestamp, fx: &mut Effects) {
        let Self { state, store, log, health, leader: Some(leader), .. } = self else { return };
        let mean = (state.bytes() / state.messages().max(1)).max(1);
        let turn_max = usize::try_from(TURN_BYTES / mean).unwrap_or(usize::MAX);
        let records = ConsumerRecords { store, losses: &health.losses, now };
        let view = StreamView { records: &records, ..log.view(state, store) };
        let turn = leader.pumps.set.poll(state.consumers(), &view, listeners, turn_max, now);
        let has_actions = !turn.actions.is_empty() || !leader.held_actions.is_empty();
        // A read error that a pump ran into must not be blamed on the next delivery.
        self.take_read_error(now);
        self.await_missed_read(fx);
        if has_actions {
            fx.push(Effect::Consumers(turn.actions));
        }
        if !turn.notices.is_empty() {
            fx.push(Effect::Notices(turn.notices));
        }
    }

    pub(crate) fn release_permits(&mut self, now: Timestamp) {
        if let Some(leader) = &mut self.leader {
            leader.pumps.set.release_permits(now);
        }
    }

    /// Returns the actions that may be performed now, in order. Without the leader lease they wait, because a paused
    /// leader may apply a delivery long after its successor has redelivered the message and answered its ack.
    pub(crate) fn release_actions(
        &mut self,
        mut actions: Vec<(ConsumerId, PumpAction)>,
        has_lease: bool,
        fx: &mut Effects,
    ) -> Vec<(ConsumerId, PumpAction)> {
        let Some(leader) = &mut self.leader else { return Vec::new() };
        if has_lease && leader.held_actions.is_empty() {
            return actions;
        }
        leader.held_actions.append(&mut actions);
        if !has_lease {
            fx.push(Effect::WakeConsumers);
            return Vec::new();
        }
        let mut held = std::mem::take(&mut leader.held_actions);
        held.retain(|(id, action)| !matches!(action, PumpAction::Deliver(delivery) if self.is_settled(*id, delivery)));
        held
    }

    /// Whether the message was acknowledged or removed after its delivery was logged.
    fn is_settled(&self, id: ConsumerId, delivery: &Delivery) -> bool {
        self.consumer(id).is_some_and(|(pump, consumer)| {
            pump.tracking() == Tracking::LoggedFirst
                && consumer.config().tracks_acks()
                && consumer.pending(delivery.seq).is_none()
        })
    }

    /// Adds a pump's operations to `batch`, without the deliveries that reached nobody.
    pub(crate) fn batch_ops(&mut self, id: ConsumerId, token: Token, mut ops: Vec<ConsumerOp>, batch: &mut OpsBatch) {
        if let (Some(leader), Some(consumer)) = (&mut self.leader, self.state.consumers().get(id))
            && let Some(pump) = leader.pumps.set.get_mut(id)
        {
            pump.retract_undelivered(consumer, &mut ops);
            if self.log.has_peers() {
                tags::put_dispatches(id, pump.dispatches(token), &mut batch.dispatches);
            }
            pump.encode_reasons(token, consumer, &mut batch.body);
            batch.lingering += usize::from(pump.may_linger(token));
            batch.letter_bytes += leader.admission.estimate_letters(&self.state, &self.store, &ops);
        }
        encode_ops(&ops, &mut batch.body);
        batch.tokens.push((id, token));
    }

    pub(crate) fn propose_ops(&mut self, batch: OpsBatch, now: Timestamp, fx: &mut Effects) {
        let Some(leader) = &mut self.leader else { return };
        match leader.admission.propose(&self.state, Command::Consumers(batch.body.into()), now) {
            Ok(proposed) => {
                // With another retention, an ack frees space that a publisher may be waiting for.
                let may_linger = batch.lingering >= batch.tokens.len().max(1)
                    && matches!(self.log, Log::Raft(_))
                    && self.state.settings().retention == Retention::Limits;
                leader.admission.expect_letters(proposed.ordinal, batch.letter_bytes);
                let waiters = leader.waiters(proposed.ordinal);
                waiters.tokens.extend(batch.tokens);
                waiters.dispatches = batch.dispatches;
                fx.push(if may_linger { Effect::WakeLogSoon } else { Effect::WakeLog });
            }
            Err(_) => leader.pumps.refuse(batch.tokens),
        }
    }

    /// Returns the inbox if the reply to a consumer ack may be sent now. Otherwise queues the reply behind the answers
    /// that wait for the store, because the ack may repeat one that is applied but not yet durable.
    pub(crate) fn gate_ack_reply(&mut self, to: Bytes) -> Option<Bytes> {
        if self.gate.is_empty() {
            return Some(to);
        }
        self.hold(FrameKind::Consumers, Answers { ack_replies: vec![to], ..Answers::default() });
        None
    }

    /// A delivery reached nobody, or a client that is far behind.
    pub(crate) fn delivery_stalled(&mut self, id: ConsumerId, delivery: &Delivery, reach: Reach, now: Timestamp) {
        let Some(pump) = self.wake_pump(id) else { return };
        if reach.any {
            pump.pause(now.plus_ns((reach.pending_bytes / Reach::CROWDED_BYTES) as u64 * CROWDED_PAUSE_NS));
        } else {
            pump.undelivered(delivery, now);
        }
    }

    /// A message that a pump has assigned cannot be read. After a transient error it is delivered later. If it is
    /// corrupt, a replica with peers stops, so that the next leader delivers it. In an R1 stream the consumer skips it,
    /// with the advisory of a terminated message, but not while a read error may still pass, because a work queue would
    /// then delete it.
    pub(crate) fn delivery_unreadable(
        &mut self,
        id: ConsumerId,
        delivery: &Delivery,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let acks_all = self.consumer(id).is_some_and(|(_, consumer)| consumer.config().ack_policy == AckPolicy::All);
        let is_final = self.log.has_peers() || is_given_up(&self.health.losses, delivery.seq, now);
        let error = self.take_file_error(now).filter(|error| is_final || !error.is_failed_read());
        let verb = match (error.as_ref().map(failure_of).filter(|failure| !failure.is_transient), &self.log) {
            (None, _) => AckVerb::Nak { delay_ns: Some(READ_AGAIN_NS) },
            // It is about to become an R1 stream, or to transfer leadership to a learner that has the message.
            (Some(_), Log::Raft(_)) if self.is_sole_voter() => AckVerb::Nak { delay_ns: Some(READ_AGAIN_NS) },
            (Some(failure), Log::Raft(_)) => return self.fail(failure, fx),
            // An ack from here would cover earlier messages too. The client's next ack covers this one.
            (Some(_), Log::Local(_)) if acks_all => return,
            (Some(_), Log::Local(_)) => AckVerb::Term { reason: Some("it cannot be read".into()) },
        };
        if let Some(pump) = self.wake_pump(id) {
            pump.on_ack(Ack { seq: delivery.seq, cseq: delivery.cseq, verb, reply: None }, now);
        }
    }

    pub(crate) fn dead_letter_stored(&mut self, id: ConsumerId, seq: StreamSeq, fx: &mut Effects) {
        if let (Some(leader), Some(consumer)) = (&mut self.leader, self.state.consumers().get(id))
            && let Some(pump) = leader.pumps.set.wake(id)
        {
            pump.dead_letter_stored(seq, consumer);
            fx.push(Effect::WakeConsumers);
        }
    }

    /// Logs the consumer positions that are kept only in memory. This must precede a change to a retention policy under
    /// which those positions decide which messages are removed.
    pub(super) fn log_local_positions(&mut self, now: Timestamp, fx: &mut Effects) {
        let Some(leader) = &mut self.leader else { return };
        leader.pumps.leaves_limits = true;
        let mut batch = OpsBatch::default();
        for (id, _) in self.state.consumers().iter() {
            if let Some((token, ops)) = leader.pumps.set.wake(id).and_then(|pump| pump.start_logging(now)) {
                encode_ops(&ops, &mut batch.body);
                batch.tokens.push((id, token));
            }
        }
        if !batch.is_empty() {
            self.propose_ops(batch, now, fx);
        }
    }

    /// Stops delivery and logs every consumer's position.
    pub(crate) fn park_consumers(&mut self, now: Timestamp, fx: &mut Effects) {
        let Some(leader) = &mut self.leader else { return };
        let mut batch = OpsBatch::default();
        encode_ops(&leader.pumps.set.park(now), &mut batch.body);
        if !batch.is_empty() {
            self.propose_ops(batch, now, fx);
        }
    }

    pub(crate) fn unpark_consumers(&mut self, fx: &mut Effects) {
        if let Some(leader) = &mut self.leader {
            leader.pumps.set.unpark();
            fx.push(Effect::WakeConsumers);
        }
    }
}
