//! What one consumer's workers received and acknowledged.
//!
//! A redelivery can be in flight while the job's acknowledgement is confirmed, so arrival order alone proves nothing.
//! A delivery is wrong if it must have been sent after the confirmation: the worker has already received a job that was
//! published later than that, or the leader that confirmed has died since.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Instant;

use anyhow::ensure;

use super::NODES;

struct Confirmation {
    at: Instant,
    first_unpublished: usize,
}

#[derive(Default)]
pub(super) struct JobLedger {
    deliveries: BTreeMap<usize, usize>,
    finished: BTreeSet<usize>,
    confirmations: BTreeMap<usize, Confirmation>,
    newest_by_worker: [usize; NODES],
    leader_died: Option<Instant>,
    wrongly_redelivered: BTreeSet<usize>,
}

impl JobLedger {
    /// Returns how often the job has arrived.
    pub(super) fn deliver(&mut self, worker: usize, job: usize) -> usize {
        let newest = &mut self.newest_by_worker[worker];
        if let Some(confirmation) = self.confirmations.get(&job)
            && (*newest >= confirmation.first_unpublished || Some(confirmation.at) <= self.leader_died)
        {
            self.wrongly_redelivered.insert(job);
        }
        *newest = job.max(*newest);
        *self.deliveries.entry(job).and_modify(|count| *count += 1).or_insert(1)
    }

    /// A worker is about to acknowledge the job, so the server may remove it.
    pub(super) fn finish(&mut self, job: usize) {
        self.finished.insert(job);
    }

    pub(super) fn confirm(&mut self, job: usize, first_unpublished: usize) {
        self.confirmations.entry(job).or_insert(Confirmation { at: Instant::now(), first_unpublished });
    }

    pub(super) fn confirmed(&self) -> usize {
        self.confirmations.len()
    }

    pub(super) fn unfinished(&self) -> usize {
        self.deliveries.len() - self.finished.len()
    }

    pub(super) fn leader_died(&mut self, at: Instant) {
        self.leader_died = Some(at);
    }

    pub(super) fn check(&self, jobs: Range<usize>) -> anyhow::Result<()> {
        let again: Vec<_> = self.wrongly_redelivered.range(jobs.clone()).collect();
        ensure!(again.is_empty(), "jobs redelivered after a confirmed acknowledgement: {again:?}");
        let lost: Vec<_> = jobs.filter(|job| !self.finished.contains(job)).collect();
        ensure!(lost.is_empty(), "unacknowledged jobs that are not delivered: {lost:?}");
        Ok(())
    }
}

#[test]
fn reports_lost_jobs_and_redeliveries_that_cannot_have_been_in_flight() {
    let mut ledger = JobLedger::default();
    for job in 0..3 {
        ledger.deliver(0, job);
        ledger.finish(job);
        ledger.confirm(job, 3);
    }
    ledger.deliver(0, 3);
    ledger.deliver(1, 0); // It may have been in flight.
    ledger.deliver(0, 1); // It follows a job that was published after the confirmation.
    ledger.leader_died(Instant::now());
    ledger.deliver(1, 2);
    assert_eq!([0, 1, 2, 3].map(|job| ledger.check(job..job + 1).is_ok()), [true, false, false, false]);
}
