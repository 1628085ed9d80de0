//! Proposals in flight: the deliveries and replies that wait for them, and what happens when they are applied or
//! refused.

use super::super::op::{ConsumerOp, DeliveredRun, encode_reason};
use super::super::state::ConsumerState;
use super::turn::{Decided, IN_FLIGHT_MAX};
use super::{Assigned, ConsumerEvent, ConsumerPump, Delivery, InFlight, Proposal, PumpAction, Token, Tracking};
use crate::ids::{ConsumerSeq, StreamSeq, Timestamp};

/// How long a push consumer waits after a delivery failed although its subject has a subscriber.
const REBIND_PAUSE_NS: u64 = 20_000_000;

impl InFlight {
    /// The token that the next proposal gets.
    pub(super) fn next_token(&self) -> Token {
        Token(self.last_token + 1)
    }

    /// Checks the totals against the proposals, between turns. A wrong one would stall messages or exceed
    /// `max_ack_pending`.
    pub(super) fn check_invariants(&self) {
        let total = |count: fn(&Proposal) -> usize| self.proposals.iter().map(count).sum::<usize>();
        debug_assert_eq!(self.new_count, total(|flight| flight.new_count), "each first delivery is counted once");
        debug_assert!(
            self.settling.len() <= total(|flight| flight.settling.len()),
            "a message is settling only while its proposal is in flight"
        );
        debug_assert!(
            self.redelivering.len() <= total(|flight| flight.redelivering.len()),
            "a message is being redelivered only while its proposal is in flight"
        );
    }
}

impl ConsumerPump {
    /// The newest proposal that is neither applied nor refused.
    pub fn newest_in_flight(&self) -> Option<Token> {
        self.in_flight.proposals.back().map(|flight| flight.token)
    }

    /// Whether a proposal is neither applied nor refused.
    pub fn is_in_flight(&self, token: Token) -> bool {
        self.in_flight.proposals.iter().any(|flight| flight.token == token)
    }

    /// Whether a proposal may be delayed for batching: it holds only acks that need no reply and block no delivery.
    pub fn may_linger(&self, token: Token) -> bool {
        let is_quiet = |flight: &Proposal| {
            // A cumulative ack counts against `max_ack_pending` until it is applied.
            !flight.settling.is_empty()
                && flight.replies.is_empty()
                && flight.timed.is_empty()
                && flight.events.is_empty()
                && !flight.deletes
        };
        !self.resync
            && self.in_flight.proposals.len() < IN_FLIGHT_MAX / 2
            && self.in_flight.proposals.back().is_some_and(|flight| flight.token == token && is_quiet(flight))
    }

    /// A delivery reached nobody: its request is closed, and it does not count as an attempt.
    pub fn undelivered(&mut self, delivery: &Delivery, now: Timestamp) {
        if self.is_bound() {
            self.unbind();
            self.pause(now.plus_ns(REBIND_PAUSE_NS));
        }
        self.retain_requests(now, |inbox| inbox != delivery.to);
        let Delivery { seq, cseq, deliveries, pending, .. } = *delivery;
        self.redelivery
            .returned
            .insert(seq, Assigned { request: 0, seq, cseq, deliveries, pending, bytes: 0, is_returned: true });
    }

    /// Removes from a proposal the deliveries at its end that [reached nobody](Self::undelivered). Without acks the log
    /// would take them as final, and an interest stream would remove their messages.
    pub fn retract_undelivered(&mut self, state: &ConsumerState, ops: &mut [ConsumerOp]) {
        if self.redelivery.returned.is_empty() || state.config().tracks_acks() {
            return;
        }
        for op in ops {
            let ConsumerOp::Delivered { runs, .. } = op else { continue };
            while let Some(run) = runs.last_mut()
                && self.redelivery.returned.remove(&StreamSeq::new(run.seq.get() + run.len - 1)).is_some()
            {
                run.len -= 1;
                runs.pop_if(|run| run.len == 0);
                self.resync = true;
            }
        }
    }

    /// Appends the reasons that clients gave for the terms in a proposal, which its dead letters carry.
    #[doc(hidden)]
    pub fn encode_reasons(&self, token: Token, state: &ConsumerState, out: &mut Vec<u8>) {
        if state.config().dead_letter_stream.is_none() {
            return;
        }
        for event in
            self.in_flight.proposals.iter().filter(|flight| flight.token == token).flat_map(|flight| &flight.events)
        {
            if let ConsumerEvent::Terminated { seq, reason: Some(reason), .. } = event {
                encode_reason(self.id, *seq, reason, out);
            }
        }
    }

    /// A reset or an update is being proposed. The pump proposes nothing until the returned token is reported as
    /// applied or refused, because its proposal would be applied after that entry but be based on the old position or
    /// filters.
    pub fn await_reset(&mut self, now: Timestamp) -> Token {
        self.resync = true;
        self.enter_flight(Decided::default(), now, &mut Vec::new())
    }

    /// Whether deliveries wait for their entry.
    pub(super) fn has_unsent(&self) -> bool {
        self.in_flight.proposals.iter().any(|flight| !flight.deliveries.is_empty())
    }

    /// The proposal's entry was applied to `state`.
    pub fn applied(&mut self, token: Token, state: &ConsumerState, now: Timestamp, out: &mut Vec<PumpAction>) {
        let local = self.local.take();
        self.on_proposal_applied(token, local.as_ref().unwrap_or(state), now, out);
        self.local = local;
        self.position_applied(token);
    }

    /// The proposal's entry is void. So are all later ones, and the caller reports their tokens as refused too. The
    /// acks are proposed again, and the messages are assigned again.
    pub fn refused(&mut self, token: Token) {
        let Some(flight) = self.take_flight(token) else {
            return;
        };
        for assigned in &flight.deliveries {
            self.requests.give_back(assigned.request, assigned.bytes);
            if assigned.is_returned {
                self.redelivery.returned.insert(assigned.seq, *assigned);
            }
        }
        if let Some(order) = &mut self.order {
            order.refused(&flight.settling);
        }
        self.in_flight.refused_acks.extend(flight.acks);
        self.in_flight.refused = true;
        self.in_flight.deleting &= !flight.deletes;
        self.resync = true;
    }

    pub(super) fn enter_flight(&mut self, decided: Decided, now: Timestamp, out: &mut Vec<PumpAction>) -> Token {
        let Decided {
            acks,
            replies,
            acked: _,
            ack_all: _,
            naks,
            terminated: _,
            progress,
            exhausted: _,
            settling,
            events,
            deliveries,
            deferred: _,
            skip: _,
            delete,
        } = decided;
        // A delivery from a stale cursor would move the logged position past messages that no client has received.
        assert!(deliveries.is_empty() || !self.resync, "nothing is delivered until the pump is resynchronized");
        self.in_flight.last_token += 1;
        let token = Token(self.in_flight.last_token);
        let new_count = deliveries.iter().filter(|assigned| assigned.is_new()).count();
        self.in_flight.new_count += new_count;
        self.in_flight.deleting |= delete;
        let redelivering =
            deliveries.iter().filter(|assigned| !assigned.is_new()).map(|assigned| assigned.seq).collect();
        let timed =
            naks.keys().copied().chain(progress).chain(deliveries.iter().map(|assigned| assigned.seq)).collect();
        let deliveries = if self.tracking == Tracking::LoggedAfter {
            for assigned in &deliveries {
                self.send(assigned, now, out);
            }
            Vec::new()
        } else {
            deliveries
        };
        self.in_flight.proposals.push_back(Proposal {
            token,
            unsent_bytes: deliveries.iter().map(|assigned| assigned.bytes).sum(),
            deliveries,
            new_count,
            acks,
            replies,
            settling,
            redelivering,
            timed,
            naks,
            events,
            deletes: delete,
        });
        token
    }

    fn take_flight(&mut self, token: Token) -> Option<Proposal> {
        let at = self.in_flight.proposals.iter().position(|flight| flight.token == token)?;
        let flight = self.in_flight.proposals.remove(at)?;
        self.in_flight.new_count -= flight.new_count;
        for seq in &flight.settling {
            self.in_flight.settling.remove(seq);
        }
        for seq in &flight.redelivering {
            self.in_flight.redelivering.remove(seq);
        }
        Some(flight)
    }

    /// Starts the redelivery timers, and sends the events, replies and deliveries that waited for the proposal.
    pub(super) fn on_proposal_applied(
        &mut self,
        token: Token,
        state: &ConsumerState,
        now: Timestamp,
        out: &mut Vec<PumpAction>,
    ) {
        self.ack_memory = (0, None);
        let Some(flight) = self.take_flight(token) else {
            return;
        };
        let tracked = state.config().tracks_acks();
        if tracked {
            for seq in &flight.timed {
                match state.pending(*seq) {
                    Some(entry) => self.redelivery.timers.push(entry.due, *seq),
                    None => self.key_removed(*seq),
                }
            }
        }
        out.extend(flight.events.into_iter().map(PumpAction::Event));
        out.extend(flight.replies.into_iter().map(|to| PumpAction::AckReply { to }));
        out.reserve(flight.deliveries.len());
        for assigned in &flight.deliveries {
            let wanted = !tracked || state.pending(assigned.seq).is_some();
            let overtakes = self.redelivery.returned.first_key_value().is_some_and(|(seq, _)| *seq < assigned.seq);
            if wanted && !overtakes {
                self.send(assigned, now, out);
            } else {
                // The message keeps its place in the order, unless it was acknowledged or removed while its entry was
                // in flight.
                if wanted {
                    self.redelivery.returned.insert(assigned.seq, *assigned);
                }
                self.requests.give_back(assigned.request, assigned.bytes);
                self.requests.settle(assigned.request, out);
            }
        }
    }

    fn send(&mut self, assigned: &Assigned, now: Timestamp, out: &mut Vec<PumpAction>) {
        let Assigned { request, seq, cseq, deliveries, pending, bytes, is_returned: _ } = *assigned;
        let Some(to) = self.requests.sent(request, now) else {
            self.redelivery.returned.insert(seq, *assigned);
            return;
        };
        out.push(PumpAction::Deliver(Delivery { to, seq, cseq, deliveries, pending }));
        self.push.last_sent = self.push.last_sent.max(cseq);
        self.note_pushed(bytes, now);
        self.requests.settle(request, out);
    }
}

/// The deliveries as runs for the log, without the returned ones, which are already logged. Each deferred message
/// precedes the deliveries beyond it, because those move the consumer's position.
pub(super) fn delivered_runs(deliveries: &[Assigned], mut deferred: &[StreamSeq]) -> Vec<DeliveredRun> {
    let mut runs: Vec<DeliveredRun> = Vec::new();
    let mut push = |seq: StreamSeq, cseq: ConsumerSeq| {
        let follows = |run: &DeliveredRun| {
            let step = if run.cseq == DeliveredRun::DEFERRED { 0 } else { run.len };
            run.seq.get() + run.len == seq.get() && run.cseq.get() + step == cseq.get()
        };
        match runs.last_mut() {
            Some(run) if follows(run) => run.len += 1,
            _ => runs.push(DeliveredRun { seq, cseq, len: 1 }),
        }
    };
    for assigned in deliveries.iter().filter(|assigned| !assigned.is_returned) {
        while let Some((seq, later)) = deferred.split_first().filter(|(seq, _)| **seq <= assigned.seq) {
            push(*seq, DeliveredRun::DEFERRED);
            deferred = later;
        }
        push(assigned.seq, assigned.cseq);
    }
    deferred.iter().for_each(|seq| push(*seq, DeliveredRun::DEFERRED));
    runs
}
