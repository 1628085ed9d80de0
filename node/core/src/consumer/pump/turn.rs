//! One loop turn of a pump: it processes acks and new requests, collects due redeliveries, assigns messages, and makes
//! one proposal for all of that.

use std::collections::BTreeMap;

use super::super::op::{ConsumerOp, SeqRun};
use super::super::state::ConsumerState;
use super::super::status::Status;
use super::super::view::MessageView;
use super::flight::delivered_runs;
use super::notice::{Everyone, Listeners, Notice};
use super::order::Order;
use super::permits::TurnPermits;
use super::{Ack, AckVerb, Arrival, Assigned, ConsumerEvent, ConsumerPump, Cursor, PumpAction, Timers, Tracking};
use crate::budget::Budget;
use crate::ids::{StreamSeq, Timestamp};

/// How many non-matching sequences the cursor may pass before a `Skip` is logged. A new leader repeats at most that
/// much of the search.
const SKIP_AFTER: u64 = 65_536;
/// The most proposals that one consumer has in flight. Further work waits for the next proposal.
pub(super) const IN_FLIGHT_MAX: usize = 32;

/// How long to wait after a refused proposal, which means that the log is full or the leader is about to change.
const REFUSED_PAUSE_NS: u64 = 2_000_000;

/// What a turn decided, before it becomes a proposal.
#[derive(Default)]
pub(super) struct Decided {
    pub(super) acks: Vec<Ack>,
    pub(super) replies: Vec<bytes::Bytes>,
    pub(super) acked: Vec<StreamSeq>,
    pub(super) ack_all: Option<StreamSeq>,
    /// When each message is due again. The last nak counts, unless progress followed it.
    pub(super) naks: BTreeMap<StreamSeq, Timestamp>,
    pub(super) terminated: Vec<StreamSeq>,
    pub(super) progress: Vec<StreamSeq>,
    pub(super) exhausted: Vec<StreamSeq>,
    pub(super) settling: Vec<StreamSeq>,
    pub(super) events: Vec<ConsumerEvent>,
    pub(super) deliveries: Vec<Assigned>,
    /// Messages that the cursor has passed because their keys are busy, ascending.
    pub(super) deferred: Vec<StreamSeq>,
    pub(super) skip: Option<StreamSeq>,
    pub(super) delete: bool,
}

impl Decided {
    pub(super) fn restart_wait(&mut self, seq: StreamSeq) {
        self.naks.remove(&seq);
        self.progress.push(seq);
    }

    /// The operations in the order in which they must be applied: acks free capacity under `max_ack_pending` before
    /// deliveries use it.
    fn ops(&self, pump: &ConsumerPump, now: Timestamp) -> Vec<ConsumerOp> {
        let id = pump.id;
        let runs = |seqs: &[StreamSeq]| SeqRun::collect(seqs.iter().copied());
        let mut ops = Vec::new();
        if let Some(through) = self.ack_all {
            ops.push(ConsumerOp::AckAll { id, through });
        }
        if !self.acked.is_empty() {
            ops.push(ConsumerOp::Ack { id, runs: runs(&self.acked) });
        }
        if !self.terminated.is_empty() {
            ops.push(ConsumerOp::Term { id, runs: runs(&self.terminated) });
        }
        if !self.exhausted.is_empty() {
            ops.push(ConsumerOp::Exhausted { id, runs: runs(&self.exhausted) });
        }
        if !self.progress.is_empty() {
            ops.push(ConsumerOp::Progress { id, ts: now, runs: runs(&self.progress) });
        }
        let mut by_due: BTreeMap<Timestamp, Vec<StreamSeq>> = BTreeMap::new();
        for (seq, due) in &self.naks {
            by_due.entry(*due).or_default().push(*seq);
        }
        ops.extend(by_due.into_iter().map(|(due, seqs)| ConsumerOp::Nak { id, due, runs: runs(&seqs) }));
        if !self.deferred.is_empty() || self.deliveries.iter().any(|assigned| !assigned.is_returned) {
            ops.push(ConsumerOp::Delivered { id, ts: now, runs: delivered_runs(&self.deliveries, &self.deferred) });
        }
        if let Some(through) = self.skip {
            ops.push(ConsumerOp::Skip { id, through });
        }
        if self.delete {
            ops.push(ConsumerOp::Delete { id });
        }
        ops
    }
}

impl ConsumerPump {
    /// Does everything that can be done now and appends the actions to `out`.
    pub fn poll(&mut self, state: &ConsumerState, view: &dyn MessageView, now: Timestamp, out: &mut Vec<PumpAction>) {
        self.poll_with(state, view, &Everyone, now, out);
    }

    /// As [`Self::poll`], but delivers only to subjects that have a subscriber.
    pub fn poll_with(
        &mut self,
        state: &ConsumerState,
        view: &dyn MessageView,
        listeners: &dyn Listeners,
        now: Timestamp,
        out: &mut Vec<PumpAction>,
    ) {
        self.in_flight.check_invariants();
        self.suspended_until = self.suspended_until.filter(|until| *until > now);
        (self.paced_until, self.waiter) = (None, None);
        self.permits = TurnPermits::default();
        self.update_binding(listeners, now);
        self.expire_pin(now);
        let mut local = self.local.take();
        let current = local.as_ref().unwrap_or(state);
        self.backlog = false;
        self.awaits_read = false;
        self.is_at_undeliverable = false;
        if std::mem::take(&mut self.in_flight.refused) {
            self.hold_until = Some(now.plus_ns(REFUSED_PAUSE_NS));
        }
        self.hold_until = self.hold_until.filter(|until| *until > now);
        if self.resync && self.in_flight.proposals.is_empty() {
            self.resynchronize(current);
        }
        if !self.is_blocked()
            && let Some((token, ops)) = self.propose_position(current, now)
        {
            out.push(PumpAction::Propose { token, ops });
        }
        let pending = current.pending_count() + self.in_flight.new_count;
        self.release_for_letters(pending);
        self.cover_pending(pending as u64);
        let mut work = Budget::slice();
        let is_asked = self.requests.wants()
            || !self.arrivals.is_empty()
            || self.acks.iter().any(|ack| matches!(ack.verb, AckVerb::Next(_)));
        self.is_counting = is_asked && !self.cursor.prepare(current, view, &mut work);
        self.awaits_read = self.is_counting && !work.is_spent();
        self.work = work.spent() + self.redelivery.timers.begin_turn(current) as u64;
        if let Some(order) = &mut self.order {
            order.begin_turn();
        }
        let may_propose = !self.is_blocked();
        let mut decided = Decided::default();
        if may_propose {
            if self.in_flight.proposals.is_empty() {
                self.ack_memory = (0, None);
            }
            self.take_acks(current, view, listeners, now, &mut decided, out);
            self.collect_due(current, listeners, now, &mut decided);
            self.redelivery.dead_letters.stored.clear();
        }
        self.admit(current, view, listeners, now, &decided, out);
        if !self.requests.is_empty() {
            self.last_activity = now;
        }
        let last = (current.delivered().consumer, current.delivered().stream);
        self.requests.tick(now, last, out);
        if may_propose {
            self.serve(current, view, listeners, now, &mut decided, out);
            decided.delete = self.is_inactive(current, now);
        }
        let ops = decided.ops(self, now);
        if ops.is_empty() {
            assert!(
                decided.acks.is_empty() && decided.replies.is_empty() && decided.deliveries.is_empty(),
                "every ack and delivery of a turn is in its proposal"
            );
            self.send_control(current, now);
            self.local = local;
            return;
        }
        assert_eq!(local.is_some(), self.tracking == Tracking::Local, "only a local consumer bypasses the log");
        let token = self.enter_flight(decided, now, out);
        match &mut local {
            Some(local) => {
                let mut settled = Vec::new();
                for op in &ops {
                    local.apply_delta(op, view, &mut settled);
                }
                let deletes: Vec<ConsumerOp> =
                    ops.into_iter().filter(|op| matches!(op, ConsumerOp::Delete { .. })).collect();
                self.on_proposal_applied(token, local, now, out);
                if !deletes.is_empty() {
                    // A consumer's existence is replicated whatever its tracking, so the delete goes through the log.
                    let token = self.enter_flight(Decided { delete: true, ..Decided::default() }, now, out);
                    out.push(PumpAction::Propose { token, ops: deletes });
                }
            }
            None => out.push(PumpAction::Propose { token, ops }),
        }
        self.send_control(local.as_ref().unwrap_or(state), now);
        self.local = local;
    }

    /// Whether new proposals must wait: after a refusal, during a pause or suspension, or for proposals in flight.
    pub(super) fn is_blocked(&self) -> bool {
        let held = self.in_flight.refused || self.hold_until.is_some() || self.suspended_until.is_some();
        held || (self.resync && !self.in_flight.proposals.is_empty()) || self.in_flight.proposals.len() >= IN_FLIGHT_MAX
    }

    fn resynchronize(&mut self, state: &ConsumerState) {
        assert!(self.in_flight.proposals.is_empty(), "the pump restarts from a state that no proposal will change");
        self.cursor = Cursor::at(state);
        self.order = Order::restarted(self.order.take(), state);
        self.redelivery.timers = Timers::of(state);
        self.next_cseq = state.delivered().consumer.next();
        self.push.last_sent = state.delivered().consumer;
        self.redelivery.returned.retain(|seq, _| !state.is_ahead(*seq));
        self.redelivery.ready.clear();
        self.in_flight.settling.clear();
        self.in_flight.redelivering.clear();
        self.in_flight.ack_all_through = StreamSeq::ZERO;
        for ack in self.in_flight.refused_acks.drain(..).rev() {
            self.acks.push_front(ack);
        }
        self.resync = false;
    }

    /// Moves due messages to the ready queue, or marks them as exhausted if they have reached `max_deliver`.
    fn collect_due(&mut self, state: &ConsumerState, listeners: &dyn Listeners, now: Timestamp, decided: &mut Decided) {
        if std::mem::take(&mut self.redelivery.all_due) && state.pending_count() > 0 {
            for entry in state.iter_pending() {
                decided.naks.entry(entry.seq).or_insert(now);
            }
            // New messages wait behind them.
            self.resync = true;
        }
        // Without a request, nothing else would drop those that were settled after their timeout.
        while self.redelivery.ready.pop_front_if(|seq| state.pending(*seq).is_none()).is_some() {}
        if now < self.redelivery.not_before {
            return;
        }
        self.redelivery.not_before = Timestamp::ZERO;
        while let Some(seq) = self.redelivery.timers.pop_due(state, now) {
            let Some(entry) = state.pending(seq).filter(|_| self.is_free(seq)) else {
                continue;
            };
            if !state.config().is_exhausted(entry.deliveries) {
                self.redelivery.ready.push_back(seq);
                continue;
            }
            let event = ConsumerEvent::MaxDeliveries { seq, deliveries: entry.deliveries };
            if self.await_dead_letter(seq, &event, state, listeners, now).is_some() {
                continue;
            }
            decided.exhausted.push(seq);
            decided.events.push(event);
            self.mark_settling(seq, decided);
        }
    }

    /// Whether no ack, redelivery or advisory is in progress for this message.
    pub(super) fn is_free(&self, seq: StreamSeq) -> bool {
        seq > self.in_flight.ack_all_through
            && !self.in_flight.settling.contains(&seq)
            && !self.in_flight.redelivering.contains(&seq)
            && !self.redelivery.returned.contains_key(&seq)
            && !self.redelivery.dead_letters.storing.contains_key(&seq)
    }

    fn admit(
        &mut self,
        state: &ConsumerState,
        view: &dyn MessageView,
        listeners: &dyn Listeners,
        now: Timestamp,
        decided: &Decided,
        out: &mut Vec<PumpAction>,
    ) {
        // The answer to a request that does not wait depends on the count.
        let awaits_count = self.is_counting && !self.cursor.cannot_count;
        let is_ready = |arrival: &mut Arrival| !(arrival.request.no_wait && awaits_count);
        while let Some(Arrival { request, group, ticket }) = self.arrivals.pop_front_if(is_ready) {
            if group.as_ref().is_some_and(|group| !self.admit_to_group(&request, group, now, out)) {
                continue;
            }
            if request.no_wait || state.config().max_waiting.is_some_and(|most| self.requests.len() >= most as usize) {
                // Abandoned requests must not be the reason for a rejection.
                self.requests.retain(|waiting| waiting.has_subscriber(listeners));
            }
            let mut permit = None;
            let refusal = match self.requests.refusal(&request, state.config()) {
                Some(refusal) => Some(refusal),
                // As at `max_waiting`, a client that expects heartbeats gets no status and asks again.
                None if !(self.admit_first_pull(state, view)
                    && self.reserve_for_pull(&request, group.as_ref(), &mut permit)) =>
                {
                    Some((request.heartbeat_ns.unwrap_or(0) == 0).then_some(Status::ExceededMaxWaiting))
                }
                None => self.no_wait_refusal(&request, state, view, decided, now).map(Some),
            };
            match refusal {
                None => self.requests.add(request, group.unwrap_or_default(), ticket, permit, now),
                Some(None) => {}
                Some(Some(status)) => out.push(PumpAction::Status { to: request.reply, status }),
            }
        }
    }

    fn serve(
        &mut self,
        state: &ConsumerState,
        view: &dyn MessageView,
        listeners: &dyn Listeners,
        now: Timestamp,
        decided: &mut Decided,
        out: &mut Vec<PumpAction>,
    ) {
        self.lacks_pending_permit = false;
        let until = state.config().pause_until;
        let before = std::mem::replace(&mut self.resumes_at, until.filter(|until| *until > now));
        let paused = self.resumes_at.is_some();
        if !paused && before.is_some() && before == until {
            self.notices.push(Notice::PauseEnded);
        }
        if self.is_counting && self.cursor.cannot_count {
            self.wait_at_unreadable(now);
            self.end_no_wait(decided, now, out);
        }
        if self.parked || self.resync || self.is_counting {
            return;
        }
        if !self.redelivery.returned.is_empty() && self.has_unsent() {
            // Deliveries in flight may have to queue behind the returned ones.
            return;
        }
        if !paused {
            self.assign_deliveries(state, view, listeners, now, decided, out);
            self.permits.trim();
        }
        self.end_no_wait(decided, now, out);
        if let lacking @ 1.. = self.requests.take_back() {
            self.wait_for_capacity(lacking, now);
        }
        self.note_skip(state, view, decided);
    }

    fn note_skip(&self, state: &ConsumerState, view: &dyn MessageView, decided: &mut Decided) {
        let searched_through = self.cursor.position().get().saturating_sub(1);
        let nothing_new = self.in_flight.proposals.is_empty() && !decided.deliveries.iter().any(Assigned::is_new);
        let delivered = state.delivered().stream.get();
        // With interest retention, the older messages that a "last per subject" consumer skips are removed only when
        // its logged position reaches `last_per_subject_through`. So that skip is logged at once, however short.
        let releases = view.removes_unneeded()
            && state
                .last_per_subject_through()
                .is_some_and(|end| delivered < end.get() && end.get() <= searched_through);
        if nothing_new && (releases || searched_through.saturating_sub(delivered) >= SKIP_AFTER) {
            decided.skip = Some(StreamSeq::new(searched_through));
        }
    }
}
