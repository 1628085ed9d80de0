//! Decides when a `no_wait` request has got all that there is.
//!
//! Such a request does not wait for new messages or for other clients. It does wait for the pump: for reads and
//! searches, and for the acks and naks that came before it. It also waits for capacity at its own client. A client
//! takes its status for "the consumer is empty".
//!
//! A read error or a lack of memory can last for minutes, so the request waits for only one more attempt. It then ends
//! with 408, because 404 would deny that there is a message.

use super::super::state::ConsumerState;
use super::super::status::Status;
use super::super::view::MessageView;
use super::requests::{Ending, Waiting};
use super::turn::Decided;
use super::{ConsumerPump, PullRequest, PumpAction, Token, Tracking};
use crate::ids::Timestamp;

/// A nak takes one proposal. If that exhausts its message, releasing the key takes a second.
const ROUNDS_MAX: u8 = 2;

/// How long a request has waited for proposals. Other clients keep making new ones, so that has a limit.
#[derive(Debug, Default)]
pub(super) struct ProposalWait {
    rounds: u8,
    /// The newest proposal that the current round waits for.
    through: Option<Token>,
}

impl ProposalWait {
    /// Whether to wait for the proposals from `first` to `last`.
    fn awaits(&mut self, first: Token, last: Token) -> bool {
        if self.through < Some(first) && self.rounds < ROUNDS_MAX {
            (self.rounds, self.through) = (self.rounds + 1, Some(last));
        }
        self.through >= Some(first)
    }
}

impl ConsumerPump {
    /// The status that answers a `no_wait` request before it is opened.
    pub(super) fn no_wait_refusal(
        &mut self,
        request: &PullRequest,
        state: &ConsumerState,
        view: &dyn MessageView,
        decided: &Decided,
        now: Timestamp,
    ) -> Option<Status> {
        if !request.no_wait {
            return None;
        }
        let available = self.cursor.pending(state, view)
            + self.waiting_count()
            + (self.redelivery.ready.len() + self.redelivery.returned.len()) as u64;
        if available == 0 {
            let waits = request.expires_ns.is_some_and(|ns| ns > 0);
            let is_final = !self.is_behind() && self.first_freeing(decided, now).is_none();
            return (!waits && is_final).then_some(Status::NoMessages);
        }
        (self.requests.wants() && available <= self.requests.demand()).then_some(Status::RequestsPending)
    }

    /// Ends the `no_wait` requests after a turn has assigned what it could, unless more is about to be available.
    pub(super) fn end_no_wait(&mut self, decided: &Decided, now: Timestamp, out: &mut Vec<PumpAction>) {
        if self.is_at_undeliverable {
            let waits = |waiting: &mut Waiting| !std::mem::replace(&mut waiting.has_met_undeliverable, true);
            return self.requests.end_no_wait(Ending::Timeout, Ending::Timeout, waits, out);
        }
        if !self.requests.has_no_wait() || self.is_behind() {
            return;
        }
        // The status that nats-server's clients see: it depends on how the consumer's deliveries are logged.
        let partly = match self.tracking {
            Tracking::LoggedFirst => Ending::Timeout,
            Tracking::LoggedAfter | Tracking::Local => Ending::NoMessages,
        };
        let (first, last) = (self.first_freeing(decided, now), self.in_flight.next_token());
        let waits = |waiting: &mut Waiting| first.is_some_and(|first| waiting.proposal_wait.awaits(first, last));
        self.requests.end_no_wait(partly, Ending::NoMessages, waits, out);
    }

    /// Whether a later turn may find messages without further input from clients.
    fn is_behind(&self) -> bool {
        let waits = self.awaits_read || self.requests.has_set_aside_enough();
        waits || self.is_blocked() || self.resync || self.backlog || self.redelivery.timers.is_behind()
    }

    /// The oldest proposal that is going to make a message available: by a nak without delay, or by releasing a key.
    fn first_freeing(&self, decided: &Decided, now: Timestamp) -> Option<Token> {
        let in_flight = self.in_flight.proposals.iter().map(|flight| (flight.token, &flight.naks));
        let mut naks = in_flight.chain([(self.in_flight.next_token(), &decided.naks)]);
        let nak = naks.find(|(_, naks)| naks.values().any(|due| *due <= now)).map(|(token, _)| token);
        nak.into_iter().chain(self.order.as_ref().and_then(|order| order.first_unsynced())).min()
    }
}
