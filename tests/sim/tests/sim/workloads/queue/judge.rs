//! A job stays in the queue until a worker settles it, never returns after a confirmed ack, and otherwise returns when
//! its worker asked for it.

use std::ops::RangeInclusive;

use anyhow::{Context as _, Result, bail, ensure};

pub(super) const NAK_DELAY_MS: u64 = 700;
/// While nothing fails, a job that is due reaches a worker within this time.
const LATE_MS: u64 = 2000;
/// `ack_wait` starts at the leader, up to this long before the worker answers.
const EARLY_MS: u64 = 300;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verb {
    Ack,
    Term,
    Nak,
    DelayedNak,
    Progress,
}

impl Verb {
    pub(super) fn settles(self) -> bool {
        matches!(self, Self::Ack | Self::Term)
    }
}

pub(super) struct Delivery {
    pub(super) job: usize,
    pub(super) seq: u64,
    pub(super) pulled_at_ms: u64,
    pub(super) at_ms: u64,
    /// Whether nothing has failed since the timed jobs were published.
    pub(super) is_calm: bool,
}

#[derive(Debug, Default)]
struct Job {
    /// Whether it was published after the faults, so that no ack or delivery of it is still held up somewhere.
    is_timed: bool,
    seq: Option<u64>,
    is_acknowledged: bool,
    /// Whether a worker has sent an ack or a term.
    may_be_settled: bool,
    confirmed_at_ms: Option<u64>,
    /// When a worker answered its last delivery, and how.
    answer: Option<(u64, Vec<Verb>)>,
}

impl Job {
    fn is_at(&mut self, seq: u64) -> Result<()> {
        ensure!(*self.seq.get_or_insert(seq) == seq, "{self:?} is also stored at {seq}");
        Ok(())
    }
}

pub(super) struct Jobs {
    ack_wait_ms: u64,
    jobs: Vec<Job>,
}

impl Jobs {
    pub(super) fn new(ack_wait_ms: u64) -> Self {
        Self { ack_wait_ms, jobs: Vec::new() }
    }

    /// Returns the number of the new job.
    pub(super) fn add(&mut self, is_timed: bool) -> usize {
        self.jobs.push(Job { is_timed, ..Job::default() });
        self.jobs.len() - 1
    }

    pub(super) fn acknowledged(&mut self, job: usize, seq: u64) -> Result<()> {
        self.jobs[job].is_acknowledged = true;
        self.jobs[job].is_at(seq)
    }

    pub(super) fn answered(&mut self, job: usize, verbs: &[Verb], at_ms: u64) {
        self.jobs[job].may_be_settled |= verbs.iter().any(|verb| verb.settles());
        self.jobs[job].answer = Some((at_ms, verbs.to_vec()));
    }

    pub(super) fn confirmed(&mut self, job: usize, at_ms: u64) {
        self.jobs[job].confirmed_at_ms.get_or_insert(at_ms);
    }

    /// How many milliseconds after these verbs the job is due. `None` if they settle it.
    pub(super) fn due_after(&self, verbs: &[Verb]) -> Option<RangeInclusive<u64>> {
        let due = verbs.iter().try_fold(self.ack_wait_ms, |due, verb| match verb {
            Verb::Ack | Verb::Term => None,
            Verb::Nak => Some(0),
            Verb::DelayedNak => Some(NAK_DELAY_MS),
            // Progress does not postpone a job that a nak has made due.
            Verb::Progress => Some(if due == 0 { 0 } else { self.ack_wait_ms }),
        })?;
        // The leader can act on a nak before it gets the next verb, and then progress applies to the new delivery.
        Some(if verbs.contains(&Verb::Nak) { 0 } else { due }..=due)
    }

    /// Returns the verbs that the delivery was timed against, if any.
    pub(super) fn delivered(&mut self, delivery: &Delivery) -> Result<Option<Vec<Verb>>> {
        let Delivery { job: number, seq, pulled_at_ms, at_ms, is_calm } = *delivery;
        let job = self.jobs.get_mut(number).with_context(|| format!("nobody published job {number}"))?;
        job.is_at(seq)?;
        let is_final = job.confirmed_at_ms.is_some_and(|confirmed| confirmed < pulled_at_ms);
        ensure!(!is_final, "job {number} is delivered after its ack was confirmed: {job:?}");
        let Some((answered_at_ms, verbs)) = job.answer.take().filter(|_| job.is_timed && is_calm) else {
            return Ok(None);
        };
        // A verb that followed a nak may apply to this delivery.
        job.is_timed = !verbs.iter().rev().skip(1).any(|verb| *verb == Verb::Nak);
        let waited = at_ms - answered_at_ms;
        let is_on_time = match self.due_after(&verbs) {
            Some(due) => (due.start().saturating_sub(EARLY_MS)..=due.end() + LATE_MS).contains(&waited),
            None => verbs.iter().take_while(|verb| !verb.settles()).any(|verb| *verb == Verb::Nak) && waited <= LATE_MS,
        };
        ensure!(is_on_time, "nothing failed, but job {number} returns {waited} ms after {verbs:?}");
        Ok(Some(verbs))
    }

    /// The queue is empty.
    pub(super) fn check_drained(&self) -> Result<()> {
        match self.jobs.iter().position(|job| job.is_acknowledged && !job.may_be_settled) {
            Some(number) => bail!("job {number} is lost: {:?}", self.jobs[number]),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Verb::{Ack, DelayedNak, Nak, Progress, Term};
    use super::*;

    fn answered(verbs: &[Verb]) -> Jobs {
        let mut jobs = Jobs::new(8000);
        let job = jobs.add(true);
        jobs.acknowledged(job, 1).unwrap();
        jobs.answered(job, verbs, 0);
        jobs
    }

    fn delivery(at_ms: u64, is_calm: bool) -> Delivery {
        Delivery { job: 0, seq: 1, pulled_at_ms: at_ms, at_ms, is_calm }
    }

    #[test]
    fn the_last_verb_decides_when_a_job_returns() {
        let accepts = |verbs, at_ms| answered(verbs).delivered(&delivery(at_ms, true)).is_ok();
        assert!(accepts(&[Progress, Nak], 50) && !accepts(&[Progress, Nak], 8000));
        assert!(accepts(&[Nak, Progress], 50) && !accepts(&[Nak, Progress], 8000));
        assert!(accepts(&[DelayedNak], 750) && !accepts(&[DelayedNak], 50) && !accepts(&[DelayedNak], 8000));
        assert!(accepts(&[DelayedNak, Progress], 8000) && !accepts(&[DelayedNak, Progress], 750));
        assert!(accepts(&[Nak, Ack], 50) && !accepts(&[Ack, Nak], 50) && !accepts(&[Term], 8000));
        assert!(answered(&[Nak]).delivered(&delivery(8000, false)).is_ok());
    }

    #[test]
    fn a_confirmed_ack_is_final() {
        let mut jobs = answered(&[Ack]);
        jobs.confirmed(0, 100);
        assert!(jobs.delivered(&Delivery { pulled_at_ms: 50, ..delivery(200, false) }).is_ok());
        assert!(jobs.delivered(&delivery(200, false)).is_err());
    }

    #[test]
    fn a_job_is_stored_once_and_stays_until_it_is_settled() {
        assert!(answered(&[]).delivered(&Delivery { seq: 2, ..delivery(0, false) }).is_err());
        assert!(answered(&[Term]).check_drained().is_ok());
        assert!(answered(&[Nak]).check_drained().is_err());
    }
}
