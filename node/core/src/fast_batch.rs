//! A fast-ingest batch at its stream's leader (NATS ADR-50): plain publishes, in a row, that are answered now and then.
//!
//! The messages of a batch are admitted one by one like all others. This keeps count of them, and decides what their
//! publisher is told.

use std::collections::VecDeque;

use headwater_protocol::fast_ingest::Operation;

use crate::ids::{StreamSeq, Timestamp};

/// Messages between two answers at most, as in nats-server.
const FLOW_MAX: u16 = 500;
/// A batch that hears nothing for so long is forgotten, as in nats-server.
const IDLE_NS: u64 = 10_000_000_000;

/// What the publisher is told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Told {
    /// Everything up to `number` has its fate; the next such answer comes after `every` more.
    Ack {
        /// Number in the batch; 0 as it begins.
        number: u64,
        /// Messages.
        every: u16,
    },
    /// Messages from `expected` up to, but without, `number` did not come.
    Gap {
        /// Number in the batch.
        expected: u64,
        /// Number in the batch.
        number: u64,
    },
    /// The batch is over.
    Done {
        /// The last message's.
        seq: StreamSeq,
        /// Messages of the batch.
        count: u64,
    },
}

/// What became of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settled {
    /// It is in the stream, and was perhaps there before.
    Stored(StreamSeq),
    /// It is not, and its publisher was told why.
    Refused,
}

/// See the module's description.
#[derive(Debug)]
pub struct FastBatch {
    gap_ok: bool,
    every: u16,
    /// The newest message that came.
    received: u64,
    /// Every message up to here has its fate.
    settled: u64,
    /// Of the last [`Told::Ack`].
    acked: u64,
    /// Numbers of messages whose fate is open, oldest first.
    open: VecDeque<u64>,
    last: StreamSeq,
    /// No more messages are taken.
    ends: bool,
    heard: Timestamp,
}

impl FastBatch {
    /// A new batch, whose publisher wants an answer after `flow` messages at the latest.
    pub fn new(gap_ok: bool, flow: u16, now: Timestamp) -> Self {
        Self {
            gap_ok,
            every: flow.clamp(1, FLOW_MAX),
            received: 0,
            settled: 0,
            acked: 0,
            open: VecDeque::new(),
            last: StreamSeq::ZERO,
            ends: false,
            heard: now,
        }
    }

    /// What another leader needs to [`resume`](Self::resume) the batch. `None` if it has ended or has messages in flight.
    pub fn progress(&self) -> Option<Vec<u8>> {
        let fields = [u64::from(self.gap_ok), u64::from(self.every), self.received, self.acked, self.last.get()];
        (!self.ends && self.open.is_empty()).then(|| fields.map(u64::to_le_bytes).concat())
    }

    /// Continues a batch from its [`progress`](Self::progress). `None` if that does not parse.
    pub fn resume(progress: &[u8], now: Timestamp) -> Option<Self> {
        let field = |n: usize| progress.get(n * 8..)?.first_chunk::<8>().copied().map(u64::from_le_bytes);
        let new = Self::new(field(0)? != 0, u16::try_from(field(1)?).ok()?, now);
        Some(Self { received: field(2)?, settled: field(2)?, acked: field(3)?, last: StreamSeq::new(field(4)?), ..new })
    }

    /// Takes note of a message. Returns whether it is to be stored: then its fate must be [`settled`](Self::settled).
    pub fn receive(&mut self, number: u64, operation: Operation, now: Timestamp, told: &mut Vec<Told>) -> bool {
        self.heard = now;
        if operation == Operation::Ping {
            self.ping(number, told);
            return false;
        }
        if self.ends {
            // Its publisher waits for the end.
            return false;
        }
        let expected = self.received + 1;
        if number > expected {
            told.push(Told::Gap { expected, number });
        }
        if number < expected || (number > expected && !self.gap_ok) {
            self.end(told);
            return false;
        }
        if operation == Operation::End {
            self.received = number - 1;
            self.end(told);
            return false;
        }
        self.received = number;
        self.ends = operation == Operation::Commit;
        if number == 1 && !self.ends {
            told.push(Told::Ack { number: 0, every: self.every });
        }
        self.open.push_back(number);
        true
    }

    fn ping(&mut self, number: u64, told: &mut Vec<Told>) {
        if number > self.received && !self.ends {
            told.push(Told::Gap { expected: self.received + 1, number: number + 1 });
            if !self.gap_ok {
                return self.end(told);
            }
            self.received = number;
            if self.advance(told) {
                return;
            }
        }
        told.push(Told::Ack { number: self.acked, every: self.every });
    }

    /// The message with this number is not stored, which may be known before it is [`settled`](Self::settled). Where
    /// nothing may be missing the batch ends before it.
    pub fn refused(&mut self, number: u64) {
        if !self.gap_ok {
            self.received = self.received.min(number.saturating_sub(1));
            self.ends = true;
        } else if self.ends && number == self.received {
            self.received = number.saturating_sub(1);
        }
    }

    /// The fate of the message with this number is known, and may be told.
    pub fn settled(&mut self, number: u64, fate: Settled, told: &mut Vec<Told>) {
        // Nearly always the oldest.
        if let Some(at) = self.open.iter().position(|open| *open == number) {
            self.open.remove(at);
        }
        match fate {
            Settled::Stored(seq) => self.last = self.last.max(seq),
            Settled::Refused => self.refused(number),
        }
        self.advance(told);
    }

    fn end(&mut self, told: &mut Vec<Told>) {
        self.ends = true;
        self.advance(told);
    }

    /// Says how far the batch is, if that is due.
    fn advance(&mut self, told: &mut Vec<Told>) -> bool {
        self.settled = self.open.front().map_or(self.received, |open| open - 1);
        if self.ends {
            // Whose first message was refused, and nothing may be missing, was told so.
            if self.open.is_empty() && (self.received > 0 || self.gap_ok) {
                told.push(Told::Done { seq: self.last, count: self.received });
            }
            return self.open.is_empty();
        }
        let every = u64::from(self.every);
        if self.settled.saturating_sub(self.acked) < every {
            return false;
        }
        // One answer for all that came together.
        self.acked += (self.settled - self.acked) / every * every;
        told.push(Told::Ack { number: self.acked, every: self.every });
        true
    }

    /// Whether nothing more comes of it: it was ended, and its publisher was told so.
    pub fn is_over(&self) -> bool {
        self.ends && self.open.is_empty()
    }

    /// Whether its publisher has been silent for too long.
    pub fn is_idle(&self, now: Timestamp) -> bool {
        now.since_ns(self.heard) >= IDLE_NS
    }

    /// Whether missing messages are no reason to end it.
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
        told: Vec<Told>,
    }

    impl World {
        fn new(gap_ok: bool, flow: u16) -> Self {
            Self { batch: FastBatch::new(gap_ok, flow, Timestamp::new(0)), told: Vec::new() }
        }

        fn send(&mut self, number: u64, operation: Operation) -> bool {
            self.batch.receive(number, operation, Timestamp::new(1), &mut self.told)
        }

        fn add(&mut self, numbers: std::ops::RangeInclusive<u64>) {
            for number in numbers {
                assert!(self.send(number, if number == 1 { Operation::Start } else { Operation::Add }));
            }
        }

        fn store(&mut self, numbers: std::ops::RangeInclusive<u64>) {
            for number in numbers {
                self.batch.settled(number, Settled::Stored(StreamSeq::new(100 + number)), &mut self.told);
            }
        }

        fn told(&mut self) -> Vec<Told> {
            std::mem::take(&mut self.told)
        }
    }

    fn ack(number: u64, every: u16) -> Told {
        Told::Ack { number, every }
    }

    fn done(seq: u64, count: u64) -> Told {
        Told::Done { seq: StreamSeq::new(seq), count }
    }

    #[test]
    fn answers_come_as_often_as_asked_and_at_the_end() {
        let mut world = World::new(false, 3);
        world.add(1..=8);
        assert_eq!(world.told(), [ack(0, 3)]);
        world.store(1..=7);
        assert_eq!(world.told(), [ack(3, 3), ack(6, 3)]);
        assert!(world.send(9, Operation::Commit));
        assert!(!world.send(10, Operation::Add), "it is over");
        world.store(8..=8);
        assert_eq!(world.told(), []);
        world.store(9..=9);
        assert_eq!(world.told(), [done(109, 9)]);
        assert!(world.batch.is_over());
    }

    #[test]
    fn an_end_without_a_message_counts_only_messages() {
        let mut world = World::new(true, 600);
        world.add(1..=2);
        assert!(!world.send(3, Operation::End));
        assert_eq!(world.told(), [ack(0, 500)]);
        world.store(1..=2);
        assert_eq!(world.told(), [done(102, 2)]);
    }

    #[test]
    fn a_gap_ends_a_batch_or_is_told() {
        for gap_ok in [false, true] {
            let mut world = World::new(gap_ok, 10);
            world.add(1..=2);
            assert_eq!(world.send(5, Operation::Add), gap_ok);
            world.store(1..=2);
            let gap = Told::Gap { expected: 3, number: 5 };
            if gap_ok {
                assert_eq!(world.told(), [ack(0, 10), gap]);
                world.store(5..=5);
                assert!(!world.send(6, Operation::End));
                assert_eq!(world.told(), [done(105, 5)]);
            } else {
                assert_eq!(world.told(), [ack(0, 10), gap, done(102, 2)]);
            }
        }
    }

    #[test]
    fn after_a_refusal_nothing_more_is_stored_unless_gaps_are_fine() {
        for gap_ok in [false, true] {
            let mut world = World::new(gap_ok, 10);
            world.add(1..=3);
            world.batch.refused(3);
            assert_eq!(world.send(4, Operation::Add), gap_ok);
            world.store(1..=2);
            world.told();
            world.batch.settled(3, Settled::Refused, &mut world.told);
            assert_eq!(world.told(), if gap_ok { vec![] } else { vec![done(102, 2)] });
        }
    }

    #[test]
    fn what_the_log_refuses_later_ends_a_batch_too() {
        let mut world = World::new(false, 10);
        world.add(1..=7);
        world.store(1..=5);
        world.told();
        for number in [6, 7] {
            world.batch.settled(number, Settled::Refused, &mut world.told);
        }
        assert!(!world.send(8, Operation::Commit));
        assert_eq!(world.told(), [done(105, 5)]);
    }

    #[test]
    fn a_refused_commit_is_answered_where_gaps_are_fine() {
        let mut world = World::new(true, 10);
        assert!(world.send(1, Operation::Commit));
        world.batch.refused(1);
        world.batch.settled(1, Settled::Refused, &mut world.told);
        assert_eq!(world.told(), [done(0, 0)]);
    }

    #[test]
    fn a_ping_repeats_the_last_answer_and_finds_what_is_missing() {
        let mut world = World::new(true, 2);
        world.add(1..=3);
        world.store(1..=3);
        world.told();
        assert!(!world.send(3, Operation::Ping));
        assert_eq!(world.told(), [ack(2, 2)]);
        assert!(!world.send(6, Operation::Ping));
        assert_eq!(world.told(), [Told::Gap { expected: 4, number: 7 }, ack(6, 2)]);
    }

    proptest! {
        /// Whatever comes, in whatever order fates are known: a batch ends once at most, answers only go up, and where
        /// nothing may be missing, what is told to be there is there, without a hole.
        #[test]
        fn what_is_told_is_true(
            gap_ok: bool,
            flow in 1..5_u16,
            steps in proptest::collection::vec((0..4_u8, prop_oneof![9 => 0..3_u64, 1 => Just(u64::MAX - 40)], any::<bool>()), 1..60),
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
                        let fate = if is_stored { Settled::Stored(StreamSeq::new(number)) } else { Settled::Refused };
                        if is_stored {
                            stored.insert(number);
                        }
                        world.batch.settled(number, fate, &mut world.told);
                    }
                    _ => {
                        world.send(next, if next > 1 { Operation::End } else { Operation::Commit });
                        if next == 1 {
                            waiting.push_back(1);
                            next = 2;
                        }
                    }
                }
                for told in world.told() {
                    match told {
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
                        let there = acked.max(done.unwrap_or(0));
                        prop_assert!((1..=there).all(|number| stored.contains(&number)), "{there} of {stored:?}");
                    }
                }
            }
        }
    }

    #[test]
    fn silence_is_noticed() {
        let mut world = World::new(true, 2);
        world.add(1..=1);
        assert!(!world.batch.is_idle(Timestamp::new(IDLE_NS)));
        assert!(world.batch.is_idle(Timestamp::new(IDLE_NS + 1)));
    }
}
