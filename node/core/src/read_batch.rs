//! When a replica may answer a linearizable read.
//!
//! A *read index* is a log position that covers everything that any replica has applied when the leader, under its
//! lease, names it. A replica may answer a read once it has applied a read index that it requested after the read
//! arrived. The reads that wait when a request is sent share it, and form a *batch*.
//!
//! The caller queues the reads, numbers them from 1 in order of arrival, and asks only about the oldest. So the state
//! here has the same size for any number of reads. Times are durations since any fixed instant.

use std::time::Duration;

use crate::ids::LogPosition;

/// How long a batch waits for the replica to apply its read index, before the leader answers instead.
pub const LAG_MAX: Duration = Duration::from_millis(100);

/// The oldest read of a queue.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct WaitingRead {
    /// Its number.
    pub number: u64,
    /// The number of the newest read that has arrived.
    pub newest: u64,
}

/// What a read needs next.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ReadStep {
    /// No read index was requested after it arrived, or none has been confirmed yet.
    Confirm,
    /// The replica has yet to apply its read index.
    Apply,
    /// The replica lags, so the leader should answer.
    Forward,
    /// The replica may answer.
    Answer,
}

#[derive(Clone, Copy, Debug)]
struct Batch {
    last_read: u64,
    index: LogPosition,
    confirmed_at: Duration,
}

/// One replica's progress through the reads that wait for it.
#[derive(Clone, Debug, Default)]
pub struct ReadBatches {
    /// The reads up to this number may be answered.
    ready: u64,
    /// The newest batch, until its read index is applied.
    unapplied: Option<Batch>,
    /// The last read index that was not applied within [`LAG_MAX`]. Until it is, later batches do not wait either.
    overdue: LogPosition,
}

impl ReadBatches {
    /// Records a read index. `last_read` is the newest read that had arrived when it was requested.
    pub fn confirm(&mut self, last_read: u64, index: LogPosition, now: Duration) {
        if last_read > self.unapplied.map_or(self.ready, |batch| batch.last_read) {
            self.unapplied = Some(Batch { last_read, index, confirmed_at: now });
        }
    }

    /// Records the replica's applied position. True if more reads may now be answered.
    ///
    /// Terms count before indexes, because a replica may have applied entries that a weak sync mode has since lost.
    pub fn advance(&mut self, applied: LogPosition) -> bool {
        let Some(batch) = self.unapplied.take_if(|batch| batch.index <= applied) else { return false };
        self.ready = batch.last_read;
        true
    }

    /// What the read with this number needs while the replica is at `applied`.
    pub fn step(&mut self, read: u64, applied: LogPosition, now: Duration) -> ReadStep {
        self.advance(applied);
        if read <= self.ready {
            return ReadStep::Answer;
        }
        let Some(batch) = self.unapplied.filter(|batch| read <= batch.last_read) else { return ReadStep::Confirm };
        if applied >= self.overdue && now >= batch.confirmed_at + LAG_MAX {
            self.overdue = batch.index;
        }
        if applied < self.overdue { ReadStep::Forward } else { ReadStep::Apply }
    }
}

#[cfg(test)]
mod tests {
    use super::ReadStep::{Answer, Apply, Confirm, Forward};
    use super::*;
    use crate::ids::{LogIndex, Term};

    const START: Duration = Duration::ZERO;

    fn at(term: u64, index: u64) -> LogPosition {
        LogPosition { term: Term::new(term), index: LogIndex::new(index) }
    }

    #[test]
    fn a_read_index_serves_exactly_the_reads_that_arrived_before_its_request() {
        let mut batches = ReadBatches::default();
        assert_eq!(batches.step(1, at(1, 9), START), Confirm);
        batches.confirm(3, at(1, 5), START);
        assert_eq!([1, 2, 3, 4].map(|read| batches.step(read, at(1, 9), START)), [Answer, Answer, Answer, Confirm]);
    }

    #[test]
    fn a_batch_waits_until_its_read_index_is_applied() {
        let mut batches = ReadBatches::default();
        batches.confirm(1, at(2, 5), START);
        for behind in [at(2, 4), at(1, 9)] {
            assert!(!batches.advance(behind));
            assert_eq!(batches.step(1, behind, START), Apply);
        }
        assert!(batches.advance(at(2, 5)));
        assert!(!batches.advance(at(2, 6)), "waiters are woken once");
        assert_eq!(batches.step(1, at(2, 6), START), Answer);
    }

    #[test]
    fn a_late_answer_to_an_earlier_request_changes_nothing() {
        let mut batches = ReadBatches::default();
        batches.confirm(5, at(2, 8), START);
        batches.confirm(2, at(1, 3), START);
        assert_eq!(batches.step(4, at(2, 7), START), Apply);
        assert_eq!(batches.step(4, at(2, 8), START), Answer);
        batches.confirm(2, at(1, 3), START);
        assert_eq!(batches.step(5, at(2, 8), START), Answer);
    }

    #[test]
    fn a_lagging_replica_forwards_until_it_has_applied_the_overdue_index() {
        let mut batches = ReadBatches::default();
        batches.confirm(1, at(1, 5), START);
        assert_eq!(batches.step(1, at(1, 4), LAG_MAX / 2), Apply);
        assert_eq!(batches.step(1, at(1, 4), LAG_MAX), Forward);
        assert_eq!(batches.step(2, at(1, 4), LAG_MAX), Confirm, "the leader must have answered since the read arrived");
        batches.confirm(2, at(1, 7), LAG_MAX);
        assert_eq!(batches.step(2, at(1, 4), LAG_MAX), Forward);
        assert_eq!(batches.step(2, at(1, 5), LAG_MAX), Apply);
        assert_eq!(batches.step(2, at(1, 7), LAG_MAX), Answer);
    }
}
