//! Pulls that the client's node follows, so that it can renew them at the next leader (ADR 82).
//!
//! That node gives the pulls of one inbox a *ticket*, and knows which deliveries have reached it. The leader notes the
//! ticket of each delivery beside the entry that logs it. From both, the next leader learns which logged deliveries no
//! client has seen.

use super::super::op::DeliveredRun;
use super::super::state::ConsumerState;
use super::super::view::MessageView;
use super::{Ack, AckVerb, Assigned, ConsumerPump, GroupRequest, PullRequest, Token};
use crate::ids::{ConsumerSeq, StreamSeq, Timestamp};

/// Marks a pull that the client's node follows.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Ticket {
    /// Unique in the cluster, and never zero.
    pub id: u64,
    /// The pull has waited at a former leader, whose last heartbeat may be long ago.
    pub is_renewal: bool,
}

/// A delivery that is logged before it is sent.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Dispatch {
    /// The id of its pull's ticket, or zero.
    pub ticket: u64,
    /// The message.
    pub seq: StreamSeq,
    /// Its consumer sequence.
    pub cseq: ConsumerSeq,
    /// The delivery count of this message, starting at 1.
    pub deliveries: u32,
}

/// The client's node has given up on the pulls with one ticket.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Withdrawal {
    /// The ticket's id.
    pub ticket: u64,
    /// The last delivery that has reached the inbox, for any ticket.
    pub received: Option<Dispatch>,
    /// No later delivery for this ticket will be passed on to a client.
    pub is_final: bool,
}

/// A pull that no turn has looked at yet.
#[derive(Debug)]
pub(super) struct Arrival {
    pub(super) request: PullRequest,
    pub(super) group: Option<GroupRequest>,
    pub(super) ticket: Option<Ticket>,
}

impl ConsumerPump {
    /// As [`Self::pull_in_group`], for a pull that may have a ticket.
    #[doc(hidden)]
    pub fn pull_with_ticket(
        &mut self,
        request: PullRequest,
        group: Option<GroupRequest>,
        ticket: Option<Ticket>,
        now: Timestamp,
    ) {
        self.last_activity = now;
        self.arrivals.push_back(Arrival { request, group, ticket });
    }

    /// The deliveries to pulls that will be sent once a proposal is applied, in that order.
    #[doc(hidden)]
    pub fn dispatches(&self, token: Token) -> impl Iterator<Item = Dispatch> {
        let flight = self.in_flight.proposals.iter().rfind(|flight| flight.token == token);
        let deliveries = flight.filter(|_| self.options.push.is_none()).into_iter().flat_map(|it| &it.deliveries);
        deliveries.map(|&Assigned { request, seq, cseq, deliveries, .. }| Dispatch {
            ticket: self.requests.ticket_of(request),
            seq,
            cseq,
            deliveries,
        })
    }

    /// Closes the pulls that have this ticket, without a status.
    #[doc(hidden)]
    pub fn withdraw(&mut self, ticket: u64) {
        self.arrivals.retain(|arrival| arrival.ticket.is_none_or(|its| its.id != ticket));
        self.requests.retain(|waiting| waiting.ticket != ticket);
    }

    /// Gives a delivery that no client has seen to the next pull, unchanged. Does nothing if the message was settled or
    /// delivered again meanwhile.
    #[doc(hidden)]
    pub fn return_lost(&mut self, lost: Dispatch, state: &ConsumerState) {
        let Dispatch { seq, cseq, deliveries, .. } = lost;
        if self.is_newest_delivery(seq, deliveries, state) {
            let returned = Assigned { request: 0, seq, cseq, deliveries, pending: 0, bytes: 0, is_returned: true };
            self.redelivery.returned.insert(seq, returned);
        }
    }

    /// Moves a consumer whose position was lost with its leader to the last delivery that its client has received. Does
    /// nothing once this pump has delivered.
    #[doc(hidden)]
    pub fn continue_after(
        &mut self,
        received: Dispatch,
        logged: &ConsumerState,
        view: &dyn MessageView,
        now: Timestamp,
    ) {
        let Dispatch { seq, cseq, .. } = received;
        let is_ahead = cseq >= self.next_cseq && seq > logged.delivered().stream && seq < view.next_seq();
        if let Some(local) = self.local.as_mut().filter(|local| is_ahead && local.delivered() == logged.delivered()) {
            local.apply_delivered(now, &[DeliveredRun { seq, cseq, len: 1 }], view, &mut Vec::new());
            self.resync = true;
        }
    }

    /// Takes an ack that a former leader may have processed. A nak or a progress report must not hit a later delivery
    /// than its own, which had the count `deliveries`.
    #[doc(hidden)]
    pub fn on_repeated_ack(&mut self, ack: Ack, deliveries: u32, state: &ConsumerState, now: Timestamp) {
        let settles = !matches!(ack.verb, AckVerb::Nak { .. } | AckVerb::Progress);
        let is_open = state.pending(ack.seq).is_some() || state.is_exhausted(ack.seq);
        if is_open && (settles || self.is_newest_delivery(ack.seq, deliveries, state)) {
            self.on_ack(ack, now);
        }
    }

    /// Lets no ack wait end before `until`, while the clients' nodes repeat acks and report lost deliveries.
    #[doc(hidden)]
    pub fn delay_redelivery(&mut self, until: Timestamp) {
        self.redelivery.not_before = until;
    }

    fn is_newest_delivery(&self, seq: StreamSeq, deliveries: u32, state: &ConsumerState) -> bool {
        self.is_free(seq)
            && state.pending(seq).is_some_and(|entry| entry.deliveries == deliveries && !entry.is_naked(state.config()))
    }
}
