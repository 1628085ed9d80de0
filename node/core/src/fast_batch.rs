//! The leader's state of a fast-ingest batch (NATS ADR-50): a numbered series of ordinary publishes that share periodic
//! acknowledgements.
//!
//! Each message is admitted separately, like any other publish. [`FastBatch`] tracks the messages' numbers, detects
//! gaps and decides which replies the publisher gets. A message is *settled* once it is known to be stored or refused.

use std::collections::VecDeque;

use headwater_protocol::fast_ingest::Operation;

use crate::ids::{StreamSeq, Timestamp};

/// The most messages between two acknowledgements, as in nats-server.
const FLOW_MAX: u16 = 500;
/// A batch expires after receiving nothing for this long, as in nats-server.
const IDLE_NS: u64 = 10_000_000_000;

/// A reply to the publisher.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Told {
    /// Every message up to `number` is settled. The next acknowledgement follows after `every` more messages.
    Ack {
        /// The message's number in the batch, or 0 in the acknowledgement that opens the batch.
        number: u64,
        /// The number of messages between acknowledgements.
        every: u16,
    },
    /// The messages in `expected..number` did not arrive.
    Gap {
        /// The first missing number.
        expected: u64,
        /// The number after the last missing one.
        number: u64,
    },
    /// The batch has ended.
    Done {
        /// The stream sequence of the last stored message.
        seq: StreamSeq,
        /// The number of messages in the batch.
        count: u64,
    },
}

/// The outcome of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settled {
    /// The message is stored at this sequence, possibly as a duplicate of an earlier publish.
    Stored(StreamSeq),
    /// The message was not stored, and the publisher has been sent the error.
    Refused,
}

/// The progress of one fast-ingest batch.
#[derive(Debug)]
pub struct FastBatch {
    gap_ok: bool,
    every: u16,
    /// The number of the newest message received.
    received: u64,
    /// Every message up to this number is settled.
    settled: u64,
    /// The number in the last [`Told::Ack`].
    acked: u64,
    /// The numbers of the messages that are not settled yet, oldest first.
    in_flight: VecDeque<u64>,
    last: StreamSeq,
    /// Whether the batch has stopped accepting messages.
    is_ending: bool,
    last_activity: Timestamp,
}

impl FastBatch {
    /// Starts a batch whose publisher wants an acknowledgement at least every `flow` messages.
    pub fn new(gap_ok: bool, flow: u16, now: Timestamp) -> Self {
        Self {
            gap_ok,
            every: flow.clamp(1, FLOW_MAX),
            received: 0,
            settled: 0,
            acked: 0,
            in_flight: VecDeque::new(),
            last: StreamSeq::ZERO,
            is_ending: false,
            last_activity: now,
        }
    }

    /// The state from which another leader can [`resume`](Self::resume) the batch. `None` if the batch has ended or has
    /// messages in flight.
    pub fn progress(&self) -> Option<Vec<u8>> {
        let fields = [u64::from(self.gap_ok), u64::from(self.every), self.received, self.acked, self.last.get()];
        (!self.is_ending && self.in_flight.is_empty()).then(|| fields.map(u64::to_le_bytes).concat())
    }

    /// Continues a batch from its [`progress`](Self::progress). `None` if that does not parse.
    pub fn resume(progress: &[u8], now: Timestamp) -> Option<Self> {
        let field = |n: usize| progress.get(n * 8..)?.first_chunk::<8>().copied().map(u64::from_le_bytes);
        let new = Self::new(field(0)? != 0, u16::try_from(field(1)?).ok()?, now);
        Some(Self { received: field(2)?, settled: field(2)?, acked: field(3)?, last: StreamSeq::new(field(4)?), ..new })
    }

    /// Records an incoming message and appends any replies. Returns whether the caller should store the message, in
    /// which case it must later report the outcome to [`settled`](Self::settled).
    pub fn receive(&mut self, number: u64, operation: Operation, now: Timestamp, replies: &mut Vec<Told>) -> bool {
        self.last_activity = now;
        if operation == Operation::Ping {
            self.ping(number, replies);
            return false;
        }
        if self.is_ending {
            // The publisher gets no reply here, because it waits for the final one.
            return false;
        }
        let expected = self.received + 1;
        if number > expected {
            replies.push(Told::Gap { expected, number });
        }
        if number < expected || (number > expected && !self.gap_ok) {
            self.end(replies);
            return false;
        }
        if operation == Operation::End {
            self.received = number - 1;
            self.end(replies);
            return false;
        }
        self.received = number;
        self.is_ending = operation == Operation::Commit;
        if number == 1 && !self.is_ending {
            replies.push(Told::Ack { number: 0, every: self.every });
        }
        self.in_flight.push_back(number);
        true
    }

    fn ping(&mut self, number: u64, replies: &mut Vec<Told>) {
        if number > self.received && !self.is_ending {
            replies.push(Told::Gap { expected: self.received + 1, number: number + 1 });
            if !self.gap_ok {
                return self.end(replies);
            }
            self.received = number;
            if self.advance(replies) {
                return;
            }
        }
        replies.push(Told::Ack { number: self.acked, every: self.every });
    }

    /// Records that a message was refused, which the caller may know before it can call [`settled`](Self::settled).
    /// Unless gaps are allowed, the batch ends before that message.
    pub fn refused(&mut self, number: u64) {
        if !self.gap_ok {
            self.received = self.received.min(number.saturating_sub(1));
            self.is_ending = true;
        } else if self.is_ending && number == self.received {
            self.received = number.saturating_sub(1);
        }
    }

    /// Records the outcome of a message, once the publisher may learn of it, and appends any replies.
    pub fn settled(&mut self, number: u64, outcome: Settled, replies: &mut Vec<Told>) {
        // This is nearly always the oldest entry, so the search is short.
        if let Some(at) = self.in_flight.iter().position(|pending| *pending == number) {
            self.in_flight.remove(at);
        }
        match outcome {
            Settled::Stored(seq) => self.last = self.last.max(seq),
            Settled::Refused => self.refused(number),
        }
        self.advance(replies);
    }

    fn end(&mut self, replies: &mut Vec<Told>) {
        self.is_ending = true;
        self.advance(replies);
    }

    /// Appends an acknowledgement or the final reply if one is due, and returns whether one was due.
    fn advance(&mut self, replies: &mut Vec<Told>) -> bool {
        self.settled = self.in_flight.front().map_or(self.received, |oldest| oldest - 1);
        if self.is_ending {
            // If gaps are not allowed and the first message was refused, that error is the final reply.
            if self.in_flight.is_empty() && (self.received > 0 || self.gap_ok) {
                replies.push(Told::Done { seq: self.last, count: self.received });
            }
            return self.in_flight.is_empty();
        }
        let every = u64::from(self.every);
        if self.settled.saturating_sub(self.acked) < every {
            return false;
        }
        // One acknowledgement covers all intervals that settled together.
        self.acked += (self.settled - self.acked) / every * every;
        replies.push(Told::Ack { number: self.acked, every: self.every });
        true
    }

    /// Whether the batch has ended and all of its messages are settled, so that no more replies follow.
    pub fn is_over(&self) -> bool {
        self.is_ending && self.in_flight.is_empty()
    }

    /// Whether the publisher has been silent for longer than the idle timeout.
    pub fn is_idle(&self, now: Timestamp) -> bool {
        now.since_ns(self.last_activity) >= IDLE_NS
    }

    /// Whether the batch continues after missing or refused messages.
    pub fn is_gap_ok(&self) -> bool {
        self.gap_ok
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    struct World {
        batch: FastBatch,
        replies: Vec<Told>,
    }

    impl World {
        fn new(gap_ok: bool, flow: u16) -> Self {
            Self { batch: FastBatch::new(gap_ok, flow, Timestamp::new(0)), replies: Vec::new() }
        }

        fn send(&mut self, number: u64, operation: Operation) -> bool {
            self.batch.receive(number, operation, Timestamp::new(1), &mut self.replies)
        }

        fn add(&mut self, numbers: std::ops::RangeInclusive<u64>) {
            for number in numbers {
                assert!(self.send(number, if number == 1 { Operation::Start } else { Operation::Add }));
            }
        }

        fn store(&mut self, numbers: std::ops::RangeInclusive<u64>) {
            for number in numbers {
                self.batch.settled(number, Settled::Stored(StreamSeq::new(100 + number)), &mut self.replies);
            }
        }

        fn replies(&mut self) -> Vec<Told> {
            std::mem::take(&mut self.replies)
        }
    }

    fn ack(number: u64, every: u16) -> Told {
        Told::Ack { number, every }
    }

    fn done(seq: u64, count: u64) -> Told {
        Told::Done { seq: StreamSeq::new(seq), count }
    }

    #[test]
    fn acks_follow_the_flow_interval_and_the_commit() {
        let mut world = World::new(false, 3);
        world.add(1..=8);
        assert_eq!(world.replies(), [ack(0, 3)]);
        world.store(1..=7);
        assert_eq!(world.replies(), [ack(3, 3), ack(6, 3)]);
        assert!(world.send(9, Operation::Commit));
        assert!(!world.send(10, Operation::Add), "the batch is committed");
        world.store(8..=8);
        assert_eq!(world.replies(), []);
        world.store(9..=9);
        assert_eq!(world.replies(), [done(109, 9)]);
        assert!(world.batch.is_over());
    }

    #[test]
    fn an_end_without_a_message_counts_only_messages() {
        let mut world = World::new(true, 600);
        world.add(1..=2);
        assert!(!world.send(3, Operation::End));
        assert_eq!(world.replies(), [ack(0, 500)]);
        world.store(1..=2);
        assert_eq!(world.replies(), [done(102, 2)]);
    }

    #[test]
    fn a_gap_is_reported_and_ends_the_batch_unless_gaps_are_allowed() {
        for gap_ok in [false, true] {
            let mut world = World::new(gap_ok, 10);
            world.add(1..=2);
            assert_eq!(world.send(5, Operation::Add), gap_ok);
            world.store(1..=2);
            let gap = Told::Gap { expected: 3, number: 5 };
            if gap_ok {
                assert_eq!(world.replies(), [ack(0, 10), gap]);
                world.store(5..=5);
                assert!(!world.send(6, Operation::End));
                assert_eq!(world.replies(), [done(105, 5)]);
            } else {
                assert_eq!(world.replies(), [ack(0, 10), gap, done(102, 2)]);
            }
        }
    }

    #[test]
    fn nothing_is_stored_after_a_refusal_unless_gaps_are_allowed() {
        for gap_ok in [false, true] {
            let mut world = World::new(gap_ok, 10);
            world.add(1..=3);
            world.batch.refused(3);
            assert_eq!(world.send(4, Operation::Add), gap_ok);
            world.store(1..=2);
            world.replies();
            world.batch.settled(3, Settled::Refused, &mut world.replies);
            assert_eq!(world.replies(), if gap_ok { vec![] } else { vec![done(102, 2)] });
        }
    }

    #[test]
    fn a_refusal_after_admission_also_ends_the_batch() {
        let mut world = World::new(false, 10);
        world.add(1..=7);
        world.store(1..=5);
        world.replies();
        for number in [6, 7] {
            world.batch.settled(number, Settled::Refused, &mut world.replies);
        }
        assert!(!world.send(8, Operation::Commit));
        assert_eq!(world.replies(), [done(105, 5)]);
    }

    #[test]
    fn a_refused_commit_gets_a_final_reply_if_gaps_are_allowed() {
        let mut world = World::new(true, 10);
        assert!(world.send(1, Operation::Commit));
        world.batch.refused(1);
        world.batch.settled(1, Settled::Refused, &mut world.replies);
        assert_eq!(world.replies(), [done(0, 0)]);
    }

    #[test]
    fn a_ping_repeats_the_last_ack_and_reports_gaps() {
        let mut world = World::new(true, 2);
        world.add(1..=3);
        world.store(1..=3);
        world.replies();
        assert!(!world.send(3, Operation::Ping));
        assert_eq!(world.replies(), [ack(2, 2)]);
        assert!(!world.send(6, Operation::Ping));
        assert_eq!(world.replies(), [Told::Gap { expected: 4, number: 7 }, ack(6, 2)]);
    }

    proptest! {
        /// For any mix of messages and outcomes, a batch ends with one count and acknowledgements never decrease. If
        /// gaps are not allowed, every acknowledged message is stored.
        #[test]
        fn replies_agree_with_the_stored_messages(
            gap_ok: bool,
            flow in 1..5_u16,
            steps in proptest::collection::vec(
                (0..4_u8, prop_oneof![9 => 0..3_u64, 1 => Just(u64::MAX - 40)], any::<bool>()),
                1..60,
            ),
        ) {
            let mut world = World::new(gap_ok, flow);
            let (mut next, mut waiting, mut stored) = (1_u64, VecDeque::new(), BTreeSet::new());
            let (mut acked, mut done) = (0, None);
            for (what, skip, is_stored) in steps {
                match what {
                    0 | 1 => {
                        let number = next.saturating_add(if gap_ok || skip < 2 { 0 } else { skip });
                        let operation = if what == 0 || number == 1 { Operation::Add } else { Operation::Ping };
                        if world.send(number, operation) {
                            waiting.push_back(number);
                            if !is_stored && skip == 1 {
                                world.batch.refused(number);
                            }
                        }
                        next = number.saturating_add(1).min(u64::MAX - 1);
                    }
                    2 => {
                        let Some(number) = waiting.pop_front() else { continue };
                        let outcome =
                            if is_stored { Settled::Stored(StreamSeq::new(number)) } else { Settled::Refused };
                        if is_stored {
                            stored.insert(number);
                        }
                        world.batch.settled(number, outcome, &mut world.replies);
                    }
                    _ => {
                        world.send(next, if next > 1 { Operation::End } else { Operation::Commit });
                        if next == 1 {
                            waiting.push_back(1);
                            next = 2;
                        }
                    }
                }
                for reply in world.replies() {
                    match reply {
                        Told::Ack { number, .. } => {
                            prop_assert!(number >= acked && done.is_none_or(|count| number <= count));
                            acked = number;
                        }
                        Told::Done { count, .. } => {
                            prop_assert!(done.is_none_or(|before| before == count));
                            done = Some(count);
                        }
                        Told::Gap { expected, number } => prop_assert!(expected < number),
                    }
                    if !gap_ok {
                        let through = acked.max(done.unwrap_or(0));
                        prop_assert!((1..=through).all(|number| stored.contains(&number)), "{through} of {stored:?}");
                    }
                }
            }
        }
    }

    #[test]
    fn a_batch_is_idle_after_the_timeout() {
        let mut world = World::new(true, 2);
        world.add(1..=1);
        assert!(!world.batch.is_idle(Timestamp::new(IDLE_NS)));
        assert!(world.batch.is_idle(Timestamp::new(IDLE_NS + 1)));
    }
}
