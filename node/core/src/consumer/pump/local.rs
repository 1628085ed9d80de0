//! Logging the position of a [`Tracking::Local`] consumer, which only the leader's memory has.

use super::super::op::{ConsumerOp, DeliveredRun};
use super::super::state::{ConsumerState, before};
use super::turn::Decided;
use super::{ConsumerPump, Token, Tracking};
use crate::ids::{ConsumerSeq, Timestamp};

/// The progress of a local consumer's switch to logged deliveries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Switch {
    NotWanted,
    Wanted,
    /// If this proposal is refused, another one follows.
    Proposed(Token),
}

impl ConsumerPump {
    /// Makes a local consumer log its position, and from then on its deliveries. Its requests keep waiting.
    ///
    /// Returns the proposal, which is reported like a pump's others. If none can be made now, a later poll makes it.
    #[doc(hidden)]
    pub fn start_logging(&mut self, now: Timestamp) -> Option<(Token, Vec<ConsumerOp>)> {
        self.want_logging();
        let local = self.local.take()?;
        let proposal = self.propose_position(&local, now);
        self.local = Some(local);
        proposal
    }

    /// As [`Self::start_logging`], at the next poll.
    #[doc(hidden)]
    pub fn want_logging(&mut self) {
        if self.local.is_some() && self.switch == Switch::NotWanted {
            self.switch = Switch::Wanted;
        }
    }

    pub(super) fn propose_position(
        &mut self,
        local: &ConsumerState,
        now: Timestamp,
    ) -> Option<(Token, Vec<ConsumerOp>)> {
        if self.switch == Switch::NotWanted || !self.in_flight.proposals.is_empty() {
            return None;
        }
        // Nothing is delivered until the entry is applied.
        self.resync = true;
        let token = self.enter_flight(Decided::default(), now, &mut Vec::new());
        self.switch = Switch::Proposed(token);
        Some((token, self.position_op(local, now).into_iter().collect()))
    }

    pub(super) fn position_applied(&mut self, token: Token) {
        if self.switch == Switch::Proposed(token) {
            (self.local, self.tracking, self.switch) = (None, Tracking::LoggedAfter, Switch::NotWanted);
        }
    }

    /// The operation that moves the replicated state to the first message that has reached nobody.
    pub(super) fn position_op(&self, local: &ConsumerState, now: Timestamp) -> Option<ConsumerOp> {
        let (seq, cseq) = match self.redelivery.returned.values().next() {
            Some(first) => (before(first.seq), ConsumerSeq::new(first.cseq.get().saturating_sub(1))),
            None => (local.delivered().stream, local.delivered().consumer),
        };
        let runs = vec![DeliveredRun { seq, cseq, len: 1 }];
        (cseq.get() > 0).then_some(ConsumerOp::Delivered { id: self.id, ts: now, runs })
    }
}
