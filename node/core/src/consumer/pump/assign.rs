//! Assigns messages to waiting requests.

use super::super::state::ConsumerState;
use super::super::view::{MessageView, Readable};
use super::cursor::Stall;
use super::key_queues::Key;
use super::permits::{FRAMING_BYTES, TURN_BYTES};
use super::pressure::{MEMORY_PAUSE_NS, PENDING_PAUSE_NS};
use super::requests::{Ending, Waiting};
use super::turn::Decided;
use super::{Assigned, ConsumerEvent, ConsumerPump, Listeners, PumpAction, Tracking};
use crate::ids::{ConsumerSeq, StreamSeq, Timestamp};
use crate::memory::Waiter;
use crate::stream::Retention;

/// The most messages assigned in one turn, so that other work on the thread gets its share.
pub(super) const TURN_MAX: usize = 1024;
/// The most lost messages skipped in one turn, because each may have cost a disk read.
const LOST_MAX: usize = 64;
/// The pause before the next check for capacity is at least this long for each request that is checked.
const PAUSE_PER_REQUEST_NS: u64 = 20_000;
/// The bytes that a pushed message costs besides its content: roughly its deliver subject and ack subject.
const PUSH_OVERHEAD: u64 = 80;
/// The delay before an unreadable message is tried again. Meanwhile a replica with peers gives up leadership.
const UNREADABLE_PAUSE_NS: u64 = 100_000_000;

/// Where the next message comes from, in the order of precedence.
#[derive(Clone, Copy)]
enum Source {
    Returned(Assigned),
    Redelivery,
    New,
    /// A new message of a consumer that keeps the order per key.
    InOrder(Key),
}

impl ConsumerPump {
    /// Assigns messages to requests, until one or the other runs out.
    pub(super) fn assign_deliveries(
        &mut self,
        state: &ConsumerState,
        view: &dyn MessageView,
        listeners: &dyn Listeners,
        now: Timestamp,
        decided: &mut Decided,
        out: &mut Vec<PumpAction>,
    ) {
        let (mut new_in_turn, mut lost, mut turn_bytes) = (0, 0, 0);
        let (is_push, allowance) = (self.is_bound(), self.flow_allowance());
        // One check covers all messages that were written together.
        let mut readable = StreamSeq::ZERO..=StreamSeq::ZERO;
        let mut unsendable = None;
        let headers_only = state.config().headers_only;
        let acked = if self.requests.wants() { self.acked_by_all(state) } else { 0 };
        while self.requests.wants() && turn_bytes < allowance && !self.requests.has_set_aside_enough() {
            if decided.deliveries.len() >= self.turn_max || lost >= LOST_MAX || self.permits.used_bytes >= TURN_BYTES {
                self.backlog = true;
                return;
            }
            let ack_pending = self.ack_pending(state, new_in_turn).saturating_sub(acked);
            let Some((seq, source)) = self.next_message(state, view, ack_pending, now, decided) else { return };
            if !self.admit_first_delivery(view) {
                (self.paced_until, self.is_at_undeliverable) = (Some(now.plus_ns(MEMORY_PAUSE_NS)), true);
                return;
            }
            if !self.choose_request(state, view, ack_pending) {
                return;
            }
            let Some((request, waiting)) = self.requests.front() else { return };
            if !waiting.has_subscriber(listeners) {
                self.requests.remove(request);
                continue;
            }
            let (bytes_left, granted) = (waiting.bytes_left, self.permits.unused_bytes(request, waiting));
            // A large message is not loaded before there is capacity for it.
            let known_len = view.known_len(seq, headers_only);
            let lacking = known_len.filter(|len| len + FRAMING_BYTES > granted);
            if lacking.is_some_and(|len| !self.reserve_or_set_aside(len, state, view, listeners)) {
                continue;
            }
            if !readable.contains(&seq) {
                if !view.is_ready(seq) {
                    self.awaits_read = true;
                    return;
                }
                readable = match view.readable(seq) {
                    Readable::UpTo(last) => seq..=last,
                    // Assigning it would count as a delivery that no client receives.
                    Readable::Elsewhere => return self.wait_at_unreadable(now),
                    // Its delivery fails and terminates it.
                    Readable::Nowhere if self.must_settle_lost(state, view) => {
                        // A delivery that waits for its entry may be given back, which refunds it.
                        unsendable = (self.tracking == Tracking::LoggedAfter).then_some(seq);
                        lost += 1;
                        seq..=seq
                    }
                    Readable::Nowhere => {
                        lost += 1;
                        self.skip_lost(seq, source, state, decided, out);
                        continue;
                    }
                };
            }
            let is_new = matches!(source, Source::New | Source::InOrder(_));
            // A range that continues is a frame that was read, so the store need not find the message again.
            let exact_len = known_len.filter(|_| !headers_only && seq < *readable.end());
            let len = || exact_len.map(|len| len as u64).or_else(|| view.message_len(seq, headers_only));
            let content_len = known_len.or_else(|| view.known_len(seq, headers_only));
            let content_len = content_len.unwrap_or_else(|| len().unwrap_or(0) as usize);
            if known_len.is_none() && !self.reserve_or_set_aside(content_len, state, view, listeners) {
                continue;
            }
            let bytes = match bytes_left {
                Some(_) => len().map(|len| len + self.ack_subject_len(state, view, seq, is_new)),
                None if is_push => len().map(|len| len + PUSH_OVERHEAD),
                None => Some(0),
            };
            let Some(bytes) = bytes else {
                self.take_message(seq, source, false);
                continue;
            };
            if bytes_left.is_some_and(|left| bytes > left) {
                self.requests.end_with(request, Ending::TooLarge, out);
                continue;
            }
            if let Err(due) = self.pacing.admit(&self.options, view, is_new.then_some(seq), bytes, now) {
                self.paced_until = Some(due);
                return;
            }
            self.take_message(seq, source, true);
            self.pin_front(now);
            if let Some((_, waiting)) = self.requests.front() {
                self.permits.spend(waiting, content_len + FRAMING_BYTES);
            }
            if unsendable == Some(seq) {
                self.requests.assign_front_for_free();
            } else {
                self.requests.assign_front(bytes);
            }
            new_in_turn += usize::from(is_new);
            turn_bytes += bytes;
            if !is_new {
                self.in_flight.redelivering.insert(seq);
            }
            let pending =
                self.cursor.pending(state, view) + self.waiting_count() + self.redelivery.returned.len() as u64;
            let assigned = if let Source::Returned(returned) = source {
                // The log has this delivery already: only its ack wait starts again.
                decided.restart_wait(seq);
                Assigned { request, pending, bytes, is_returned: true, ..returned }
            } else {
                let cseq = self.next_cseq;
                self.next_cseq = cseq.next();
                let deliveries = if is_new { 1 } else { next_delivery_count(state, seq) };
                Assigned { request, seq, cseq, deliveries, pending, bytes, is_returned: false }
            };
            decided.deliveries.push(assigned);
        }
    }

    /// Whether the front request has capacity for a message of `len`. If not, it is the next request's turn.
    fn reserve_or_set_aside(
        &mut self,
        len: usize,
        state: &ConsumerState,
        view: &dyn MessageView,
        listeners: &dyn Listeners,
    ) -> bool {
        let Self { requests, permits, cursor, redelivery, .. } = self;
        let count = requests.len();
        let expected = |waiting: &Waiting| {
            let available = cursor.pending(state, view) as usize + redelivery.ready.len();
            waiting.demand().min(available.div_ceil(count))
        };
        let fits =
            requests.front().is_some_and(|front| permits.reserve(front, len + FRAMING_BYTES, expected, listeners));
        if !fits {
            requests.set_front_aside();
        }
        fits
    }

    /// No event reports that there is capacity again, so a later turn checks.
    pub(super) fn wait_for_capacity(&mut self, requests: usize, now: Timestamp) {
        self.waiter = self.budget.as_ref().map(|budget| Waiter::new(budget.node()));
        let pause_ns = self.waiter.as_ref().map_or(MEMORY_PAUSE_NS, |waiter| waiter.pause().as_nanos() as u64);
        let pause_ns = pause_ns.max(requests as u64 * PAUSE_PER_REQUEST_NS);
        self.paced_until = self.paced_until.into_iter().chain([now.plus_ns(pause_ns)]).min();
    }

    /// Ends this turn's deliveries at a message that cannot be read for now. A later turn tries it again.
    pub(super) fn wait_at_unreadable(&mut self, now: Timestamp) {
        self.is_at_undeliverable = true;
        self.pause(now.plus_ns(UNREADABLE_PAUSE_NS));
    }

    fn next_message(
        &mut self,
        state: &ConsumerState,
        view: &dyn MessageView,
        ack_pending: u64,
        now: Timestamp,
        decided: &mut Decided,
    ) -> Option<(StreamSeq, Source)> {
        let config = state.config();
        while let Some((&seq, returned)) = self.redelivery.returned.first_key_value() {
            let is_open = !config.tracks_acks() || state.is_ahead(seq) || state.pending(seq).is_some();
            if is_open
                && view.contains(seq)
                && seq > self.in_flight.ack_all_through
                && !self.in_flight.settling.contains(&seq)
            {
                return Some((seq, Source::Returned(*returned)));
            }
            self.redelivery.returned.pop_first();
        }
        while let Some(&seq) = self.redelivery.ready.front() {
            match state.pending(seq).filter(|_| self.is_free(seq)) {
                Some(entry) if entry.due <= now => return Some((seq, Source::Redelivery)),
                // If the clock was set back, it has no other timer.
                Some(entry) => self.redelivery.timers.push(entry.due, seq),
                None => {}
            }
            self.redelivery.ready.pop_front();
        }
        if config.tracks_acks() {
            if config.max_ack_pending.is_some_and(|max| ack_pending >= u64::from(max)) {
                return None;
            }
            if !self.reserve_for_pending(ack_pending, state, view) {
                self.paced_until = Some(now.plus_ns(PENDING_PAUSE_NS));
                return None;
            }
        }
        if config.dead_letter_stream.is_some()
            && let Some(stream) = view.stream()
        {
            if stream.is_full_of_letters() || ack_pending >= self.pending_letters_max(stream) {
                return None;
            }
            let is_paused = self.is_paused_by_letters(stream);
            let is_refused = !is_paused && !self.reserve_for_letters(ack_pending + 1);
            self.lacks_letters_permit = is_refused && self.cursor.pending(state, view) + self.waiting_count() > 0;
            if is_paused || is_refused {
                self.paced_until = Some(now.plus_ns(MEMORY_PAUSE_NS));
                return None;
            }
        }
        if self.order.is_some() {
            return self.next_in_order(state, view, now, decided).map(|(seq, key)| (seq, Source::InOrder(key)));
        }
        Some((self.peek_new(state, view, now)?, Source::New))
    }

    /// The cursor's next message.
    pub(super) fn peek_new(
        &mut self,
        state: &ConsumerState,
        view: &dyn MessageView,
        now: Timestamp,
    ) -> Option<StreamSeq> {
        let next = self.cursor.peek(state, view);
        match self.cursor.stall.take() {
            Some(Stall::Yield) => self.backlog = true,
            Some(Stall::Read) => self.awaits_read = true,
            Some(Stall::Unreadable) => self.wait_at_unreadable(now),
            None => {}
        }
        next
    }

    fn take_message(&mut self, seq: StreamSeq, source: Source, is_assigned: bool) {
        match source {
            Source::Returned(_) => {
                let taken = self.redelivery.returned.remove(&seq);
                debug_assert!(taken.is_some(), "a returned delivery is assigned once");
            }
            Source::Redelivery => {
                let taken = self.redelivery.ready.pop_front();
                debug_assert_eq!(taken, Some(seq), "the redelivered message is the first that is ready");
            }
            Source::New => self.cursor.advance(seq),
            Source::InOrder(key) => self.take_in_order(seq, key, is_assigned),
        }
    }

    /// Pending messages that a cumulative ack in flight settles.
    fn acked_by_all(&self, state: &ConsumerState) -> u64 {
        let covered = state.iter_pending().take_while(|entry| entry.seq <= self.in_flight.ack_all_through);
        covered.filter(|entry| !self.in_flight.settling.contains(&entry.seq)).count() as u64
    }

    /// Unacknowledged messages once the deliveries and single acks in flight are applied.
    fn ack_pending(&self, state: &ConsumerState, new_in_turn: usize) -> u64 {
        (state.pending_count() + self.in_flight.new_count + new_in_turn).saturating_sub(self.in_flight.settling.len())
            as u64
    }

    /// Whether skipping a lost message is not enough. Settling it releases its key, makes its dead letter, or removes
    /// it from an interest or work queue stream.
    fn must_settle_lost(&self, state: &ConsumerState, view: &dyn MessageView) -> bool {
        self.order.is_some()
            || state.config().dead_letter_stream.is_some()
            || view.stream().is_some_and(|stream| stream.settings().retention != Retention::Limits)
    }

    /// Skips a message that is permanently unreadable, without using up a request.
    fn skip_lost(
        &mut self,
        seq: StreamSeq,
        source: Source,
        state: &ConsumerState,
        decided: &mut Decided,
        out: &mut Vec<PumpAction>,
    ) {
        let deliveries = state.pending(seq).map_or(0, |entry| entry.deliveries);
        let reason = Some("it cannot be read".to_owned());
        let event = ConsumerEvent::Terminated { seq, cseq: ConsumerSeq::default(), deliveries, reason };
        self.take_message(seq, source, false);
        if matches!(source, Source::New) {
            out.push(PumpAction::Event(event));
            return;
        }
        decided.terminated.push(seq);
        decided.events.push(event);
        self.mark_settling(seq, decided);
    }

    /// Length of the reply subject, which a request's `max_bytes` counts as part of the message, digit by digit:
    /// `$JS.ACK.<stream>.<consumer>.<deliveries>.<seq>.<cseq>.<time>.<pending>`.
    fn ack_subject_len(&mut self, state: &ConsumerState, view: &dyn MessageView, seq: StreamSeq, is_new: bool) -> u64 {
        /// A time has 19 digits until the year 2286.
        const FIXED: usize = "$JS.ACK.......".len() + 19;
        let digits = |value: u64| value.checked_ilog10().unwrap_or(0) as usize + 1;
        let deliveries = if is_new { 1 } else { next_delivery_count(state, seq) };
        // The pending count excludes the message itself.
        let pending = (self.cursor.pending(state, view) + self.waiting_count()).saturating_sub(u64::from(is_new));
        let numbers = [u64::from(deliveries), seq.get(), self.next_cseq.get(), pending];
        let names = view.stream_name_len() + state.config().name.len();
        (FIXED + names + numbers.map(digits).iter().sum::<usize>()) as u64
    }
}

/// The delivery count that a message has if it is redelivered now.
fn next_delivery_count(state: &ConsumerState, seq: StreamSeq) -> u32 {
    state.pending(seq).map_or(0, |entry| entry.deliveries).saturating_add(1).max(2)
}
