//! Turns clients' acks, naks, terms and progress reports into log operations.

use super::super::state::ConsumerState;
use super::super::view::MessageView;
use super::turn::Decided;
use super::{Ack, AckVerb, Arrival, ConsumerEvent, ConsumerPump, Listeners, Notice, PumpAction, settles_all};
use crate::ids::{StreamSeq, Timestamp};

impl ConsumerPump {
    /// Processes the acks that have arrived since the last turn.
    pub(super) fn take_acks(
        &mut self,
        state: &ConsumerState,
        view: &dyn MessageView,
        listeners: &dyn Listeners,
        now: Timestamp,
        decided: &mut Decided,
        out: &mut Vec<PumpAction>,
    ) {
        while let Some(ack) = self.acks.pop_front() {
            if let AckVerb::Next(request) = &ack.verb {
                self.arrivals.push_back(Arrival { request: request.clone(), group: None, ticket: None });
            }
            if let Some(waiting) =
                self.redelivery.dead_letters.storing.get_mut(&ack.seq).filter(|waiting| !waiting.is_empty())
            {
                // An earlier term waits for its advisory and will settle the message, so this ack only needs its reply.
                waiting.extend(ack.reply.is_some().then(|| without_pull(ack)));
                continue;
            }
            if let Some(event) = self.termination(&ack, state)
                && let Some(waiting) = self.await_dead_letter(ack.seq, &event, state, listeners, now)
            {
                waiting.push(ack);
                continue;
            }
            let takes_effect = self.take_ack(&ack, state, view, now, decided);
            // A former leader may have sent a message whose delivery never reached the log. It will be delivered again,
            // so its ack must get no reply.
            let unknown = state.is_ahead(ack.seq) && !self.is_sent_ahead(ack.seq, state);
            if let Some(to) = ack.reply.as_ref().filter(|_| takes_effect || !unknown) {
                if takes_effect {
                    decided.replies.push(to.clone());
                } else if !decided.acks.is_empty() {
                    // It may duplicate an ack from this turn or one in flight, so it is answered when that proposal is
                    // applied.
                    decided.replies.push(to.clone());
                    decided.acks.push(without_pull(ack));
                    continue;
                } else if let Some(flight) = self.in_flight.proposals.back_mut() {
                    flight.replies.push(to.clone());
                    flight.acks.push(without_pull(ack));
                    continue;
                } else {
                    out.push(PumpAction::AckReply { to: to.clone() });
                }
            }
            if takes_effect {
                self.sample(&ack, state, now);
                decided.acks.push(without_pull(ack));
            }
        }
    }

    /// The event for an ack that terminates an outstanding message.
    fn termination(&self, ack: &Ack, state: &ConsumerState) -> Option<ConsumerEvent> {
        let Ack { seq, cseq, verb: AckVerb::Term { ref reason }, .. } = *ack else { return None };
        let sent_ahead = self.is_sent_ahead(seq, state);
        let deliveries = state.pending(seq).map(|entry| entry.deliveries).or(sent_ahead.then_some(1))?;
        (!self.is_settling(seq)).then(|| ConsumerEvent::Terminated { seq, cseq, deliveries, reason: reason.clone() })
    }

    fn sample(&mut self, ack: &Ack, state: &ConsumerState, now: Timestamp) {
        if !matches!(ack.verb, AckVerb::Ack | AckVerb::Next(_)) {
            return;
        }
        self.sample_credit += self.options.sample_percent;
        if self.sample_credit >= 100 {
            self.sample_credit -= 100;
            let (deliveries, delay_ns) =
                state.pending(ack.seq).map_or((1, 0), |entry| (entry.deliveries, now.since_ns(entry.delivered_at)));
            self.notices.push(Notice::AckSample { seq: ack.seq, cseq: ack.cseq, deliveries, delay_ns });
        }
    }

    /// Whether the ack changes anything.
    fn take_ack(
        &mut self,
        ack: &Ack,
        state: &ConsumerState,
        view: &dyn MessageView,
        now: Timestamp,
        decided: &mut Decided,
    ) -> bool {
        let seq = ack.seq;
        if !state.config().tracks_acks() {
            return false;
        }
        let entry = state.pending(seq);
        let sent_ahead = entry.is_none() && self.is_sent_ahead(seq, state);
        // A message that was removed before its delivery is applied never counts as pending, so nothing is freed by it.
        let sent_ahead = sent_ahead && view.contains(seq);
        let acked = matches!(ack.verb, AckVerb::Ack | AckVerb::Next(_));
        let deliveries = entry.map_or(1, |entry| entry.deliveries);
        // With ack policy `all`, a term is cumulative too, as in nats-server.
        if (acked || matches!(ack.verb, AckVerb::Term { .. })) && settles_all(state.config()) {
            let through = seq.min(StreamSeq::new(self.cursor.position().get().saturating_sub(1)));
            if through <= self.in_flight.ack_all_through || through <= state.ack_floor().stream {
                return false;
            }
            self.in_flight.ack_all_through = through;
            decided.ack_all = Some(through);
            if let AckVerb::Term { reason } = &ack.verb {
                let reason = reason.clone();
                decided.events.push(ConsumerEvent::Terminated { seq, cseq: ack.cseq, deliveries, reason });
            }
            return true;
        }
        if entry.is_none() && !sent_ahead {
            let late = acked || matches!(ack.verb, AckVerb::Term { .. });
            if late && state.is_exhausted(seq) {
                decided.acked.push(seq);
                return true;
            }
            return false;
        }
        if self.is_settling(seq) {
            return false;
        }
        match &ack.verb {
            AckVerb::Ack | AckVerb::Next(_) => {
                decided.acked.push(seq);
                self.mark_settling(seq, decided);
            }
            AckVerb::Term { reason } => {
                decided.terminated.push(seq);
                decided.events.push(ConsumerEvent::Terminated {
                    seq,
                    cseq: ack.cseq,
                    deliveries,
                    reason: reason.clone(),
                });
                self.mark_settling(seq, decided);
            }
            AckVerb::Nak { delay_ns } => {
                // The message is already being redelivered, so the nak adds nothing.
                if self.in_flight.redelivering.contains(&seq) && self.has_unsent() {
                    return false;
                }
                decided.naks.insert(seq, now.plus_ns(delay_ns.unwrap_or(0)));
                decided.events.push(ConsumerEvent::Naked { seq, cseq: ack.cseq, deliveries });
            }
            // Clients send progress from a timer, which can fire once more after they have sent a nak.
            AckVerb::Progress if self.is_due_after_nak(seq, state, now, decided) => return false,
            AckVerb::Progress => decided.restart_wait(seq),
        }
        true
    }

    /// Whether the newest nak, which may not be applied yet, has made the message due.
    fn is_due_after_nak(&self, seq: StreamSeq, state: &ConsumerState, now: Timestamp, decided: &Decided) -> bool {
        let in_flight = || self.in_flight.proposals.iter().rev().find_map(|flight| flight.naks.get(&seq));
        let applied = || state.pending(seq).filter(|entry| entry.is_naked(state.config())).map(|entry| entry.due);
        decided.naks.get(&seq).or_else(in_flight).copied().or_else(applied).is_some_and(|due| due <= now)
    }

    /// Whether the message's ack, term or exhaustion is decided, and possibly not applied yet.
    #[doc(hidden)]
    pub fn is_settling(&self, seq: StreamSeq) -> bool {
        seq <= self.in_flight.ack_all_through || self.in_flight.settling.contains(&seq)
    }

    pub(super) fn mark_settling(&mut self, seq: StreamSeq, decided: &mut Decided) {
        self.in_flight.settling.insert(seq);
        decided.settling.push(seq);
        self.release_key(seq);
    }
}

/// The ack without the pull request of a `+NXT`, which is already queued.
fn without_pull(ack: Ack) -> Ack {
    let verb = match ack.verb {
        AckVerb::Next(_) => AckVerb::Ack,
        verb => verb,
    };
    Ack { verb, ..ack }
}
