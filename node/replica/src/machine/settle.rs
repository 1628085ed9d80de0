//! Holds back answers that come from applied state, until what they show is *settled*: as durable as the sync mode
//! promises (I-5).
//!
//! An R1 stream has no log, and applies an entry before it is durable. Messages are flushed at once, except in
//! `noWait`, which promises nothing. Removals and consumer state are flushed early only when an answer would show them.

use headwater_core::frame::FrameKind;
use headwater_core::ids::LogIndex;
use headwater_core::replica::ack_gate::Need;

use super::{Answers, Effect, Effects, Log, Machine};
use crate::PublishOutcome;
use crate::acks::PendingAck;

/// Answers that may wait for one entry (I-14: every queue has a limit). They add nothing to the log, so backpressure
/// does not bound them.
const HELD_MAX: usize = 65_536;

/// What an answer shows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shown {
    /// Which messages exist.
    Messages,
    /// The consumers as well.
    Consumers,
}

impl Machine {
    /// The newest entry without messages that an answer must wait for, and how durable it must be.
    pub(crate) fn unsettled_change(&self, shown: Shown) -> Option<(LogIndex, Need)> {
        let Log::Local(log) = &self.log else { return None };
        let index = if shown == Shown::Consumers { log.last_removal.max(log.last_consumers) } else { log.last_removal };
        let need = self.need(FrameKind::Messages);
        (!self.store_progress().meets(index, need)).then_some((index, need))
    }

    /// Makes the store flush up to an [unsettled change](Self::unsettled_change).
    pub(crate) fn settle(&mut self, (index, need): (LogIndex, Need), fx: &mut Effects) {
        if self.gate.last_covering(index, need).is_none() {
            self.gate.push(self.applied(), need, Answers::default());
        }
        fx.push(Effect::WakeLog);
    }

    /// Answers a publish that was decided by applied state, and has no entry of its own.
    pub(super) fn answer_when_settled(&mut self, ack: PendingAck, fx: &mut Effects) {
        if self.gate.is_empty() && self.unsettled_change(Shown::Messages).is_none() {
            return fx.push(Effect::Ack(ack));
        }
        let (applied, need) = (self.applied(), self.need(FrameKind::Messages));
        match self.gate.last_covering(applied, need) {
            Some(held) if held.acks.len() >= HELD_MAX => {
                fx.push(Effect::Ack(PendingAck { outcome: PublishOutcome::not_ready(), ..ack }))
            }
            Some(held) => held.acks.push(ack),
            None => self.hold(FrameKind::Messages, Answers { acks: vec![ack], ..Answers::default() }),
        }
        fx.push(Effect::WakeLog);
    }
}
