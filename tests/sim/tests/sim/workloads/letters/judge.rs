//! A job that a consumer has not acknowledged is in the target exactly once for that consumer, and is as it was
//! published. A letter's reason must have been possible, given what the workers sent and what was confirmed to them.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, bail, ensure};
use headwater_protocol::api::stream_config::StreamConfig;
use headwater_protocol::rfc3339::ApiTime;

use crate::client::Message;

pub(super) const SOURCE: &str = "JOBS";
const PREFIX: &str = "Headwater-Dead-Letter-";
/// A node estimates its peers' clocks over the network, so it can be a little off beyond their skew.
const CLOCK_ERROR_MS: u64 = 500;

/// What is fixed for a run.
#[derive(Clone)]
pub(super) struct Rules {
    pub(super) source: StreamConfig,
    /// The consumers with a dead-letter stream. A name lists the second tokens of the subjects that it filters on.
    pub(super) consumers: [&'static str; 2],
    pub(super) max_deliver: u64,
    pub(super) ack_wait_ms: u64,
    pub(super) skew_ms: u64,
}

/// A publish.
#[derive(Clone, Debug)]
pub(super) struct Job {
    pub(super) subject: String,
    pub(super) headers: Vec<(&'static str, String)>,
    pub(super) padding: usize,
    pub(super) sent_at_ms: u64,
}

impl Job {
    pub(super) fn payload(&self, number: usize) -> String {
        format!("{number}-{}", "x".repeat(self.padding))
    }

    fn is_for(&self, consumer: &str) -> bool {
        self.subject.split('.').nth(1).is_some_and(|token| consumer.contains(token))
    }
}

/// A delivery, as a worker has received it.
pub(super) struct Arrival {
    pub(super) consumer: &'static str,
    pub(super) seq: u64,
    pub(super) deliveries: u64,
    pub(super) stored_ns: u64,
}

/// What the workers of one consumer have done with a job.
#[derive(Debug, Default)]
struct Work {
    /// The highest delivery count that they saw.
    deliveries: u64,
    is_acked: bool,
    is_naked: bool,
    is_confirmed: bool,
    /// The reasons of the terms that were sent before any ack was confirmed.
    terms: Vec<Option<String>>,
    /// Whether an ack was confirmed before the deliveries can have run out.
    is_confirmed_early: bool,
    /// Whether the source still had the job after an ack was confirmed.
    has_outlived_ack: bool,
}

#[derive(Debug)]
struct Record {
    job: Job,
    seq: Option<u64>,
    stored_ns: Option<u64>,
    work: BTreeMap<&'static str, Work>,
}

pub(super) struct Jobs {
    rules: Rules,
    records: Vec<Record>,
}

impl Jobs {
    pub(super) fn new(rules: Rules) -> Self {
        Self { rules, records: Vec::new() }
    }

    /// Returns the number of the new job.
    pub(super) fn add(&mut self, job: Job) -> usize {
        let consumers = self.rules.consumers.into_iter().filter(|consumer| job.is_for(consumer));
        let work = consumers.map(|consumer| (consumer, Work::default())).collect();
        self.records.push(Record { job, seq: None, stored_ns: None, work });
        self.records.len() - 1
    }

    pub(super) fn stored(&mut self, number: usize, seq: u64) -> Result<()> {
        let record = &mut self.records[number];
        ensure!(*record.seq.get_or_insert(seq) == seq, "{record:?} is also stored at {seq}");
        Ok(())
    }

    /// The jobs that a publisher or a worker knows to be stored.
    pub(super) fn stored_jobs(&self) -> Vec<usize> {
        (0..self.records.len()).filter(|number| self.records[*number].seq.is_some()).collect()
    }

    fn number_of(&self, payload: &str) -> Result<usize> {
        let number = payload.split('-').next().and_then(|number| number.parse::<usize>().ok());
        let is_published =
            |number: &usize| self.records.get(*number).is_some_and(|it| it.job.payload(*number) == payload);
        number.filter(is_published).with_context(|| format!("nobody published {payload:?}"))
    }

    /// Returns the number of the job.
    pub(super) fn delivered(&mut self, payload: &str, arrival: &Arrival) -> Result<usize> {
        let Arrival { consumer, seq, deliveries, stored_ns } = *arrival;
        let number = self.number_of(payload)?;
        self.stored(number, seq)?;
        let record = &mut self.records[number];
        let is_allowed = record.job.is_for(consumer) && deliveries <= self.rules.max_deliver;
        ensure!(is_allowed, "{consumer} gets delivery {deliveries} of {record:?}");
        record.stored_ns = Some(stored_ns);
        let work = self.work(number, consumer);
        work.deliveries = work.deliveries.max(deliveries);
        Ok(number)
    }

    fn work(&mut self, number: usize, consumer: &str) -> &mut Work {
        self.records[number].work.get_mut(consumer).expect("its filter matches")
    }

    pub(super) fn naked(&mut self, number: usize, consumer: &str) {
        self.work(number, consumer).is_naked = true;
    }

    pub(super) fn terminating(&mut self, number: usize, consumer: &str, detail: Option<String>) {
        let work = self.work(number, consumer);
        if !work.is_confirmed {
            work.terms.push(detail);
        }
    }

    pub(super) fn acking(&mut self, number: usize, consumer: &str) {
        self.work(number, consumer).is_acked = true;
    }

    /// Without a nak, each delivery lasts for `ack_wait` on the clocks of the leaders.
    pub(super) fn confirmed(&mut self, number: usize, consumer: &str, at_ms: u64) {
        let Rules { max_deliver, ack_wait_ms, skew_ms, .. } = self.rules;
        let exhausted_at_ms = self.records[number].job.sent_at_ms + max_deliver * ack_wait_ms;
        let work = self.work(number, consumer);
        work.is_confirmed = true;
        work.is_confirmed_early |= !work.is_naked && at_ms + skew_ms + CLOCK_ERROR_MS < exhausted_at_ms;
    }

    pub(super) fn outlived_ack(&mut self, number: usize, consumer: &str) {
        self.work(number, consumer).has_outlived_ack = true;
    }

    /// Judges the whole target, once the consumers are done with the jobs in `due`. Returns the effects that it shows.
    /// `counts_are_exact` is false if a crash may have taken back a delivery count that a worker saw.
    pub(super) fn check_letters(
        &self,
        letters: &[Message],
        due: &[usize],
        counts_are_exact: bool,
    ) -> Result<Vec<&'static str>> {
        let (mut found, mut effects) = (BTreeSet::new(), Vec::new());
        for letter in letters {
            let number = self.number_of(&String::from_utf8_lossy(&letter.payload))?;
            let (record, consumer) = (&self.records[number], field(letter, "Consumer")?);
            let describe = || format!("{letter:?} of {record:?}");
            ensure!(found.insert((number, consumer)), "the target has a second {}", describe());
            check_content(letter, record).with_context(describe)?;
            effects.extend(self.check_reason(letter, record, counts_are_exact).with_context(describe)?);
        }
        for number in due {
            let record = &self.records[*number];
            for (consumer, work) in &record.work {
                let is_found = found.contains(&(*number, *consumer));
                ensure!(work.is_acked || is_found, "{consumer} has no letter for job {number}: {record:?}");
                effects.extend((work.has_outlived_ack || work.is_confirmed_early).then_some("letter-ruled-out"));
            }
        }
        Ok(effects)
    }

    fn check_reason(&self, letter: &Message, record: &Record, counts_are_exact: bool) -> Result<Vec<&'static str>> {
        let Rules { source, max_deliver, .. } = &self.rules;
        let work = record.work.get(field(letter, "Consumer")?).context("that consumer makes no such letter")?;
        let (reason, detail) = (field(letter, "Reason")?, field(letter, "Detail").ok());
        let deliveries: u64 = field(letter, "Deliveries")?.parse()?;
        let least = if counts_are_exact { work.deliveries } else { 0 };
        ensure!((least..=*max_deliver).contains(&deliveries), "its delivery count is wrong");
        let has_ttl = record.job.headers.iter().any(|(name, _)| *name == "Nats-TTL");
        let (effect, is_possible) = match reason {
            "max_deliver" => ("letter-max-deliver", deliveries == *max_deliver && !work.is_confirmed_early),
            "terminated" => {
                ("letter-terminated", deliveries > 0 && work.terms.iter().any(|term| term.as_deref() == detail))
            }
            "expired" => ("letter-expired", source.max_age > 0 || has_ttl),
            "max_msgs" => ("letter-max-msgs", source.max_msgs > 0),
            "max_bytes" => ("letter-max-bytes", source.max_bytes > 0),
            "max_msgs_per_subject" => ("letter-max-msgs-per-subject", source.max_msgs_per_subject > 0),
            _ => bail!("its reason is unknown"),
        };
        ensure!(is_possible && (detail.is_none() || reason == "terminated"), "it cannot have died in that way");
        let is_evicted = !matches!(reason, "max_deliver" | "terminated");
        ensure!(!(is_evicted && work.has_outlived_ack), "it was acknowledged before a limit removed it");
        let effects = [
            (effect, true),
            ("letter-evicted", is_evicted),
            ("letter-with-detail", detail.is_some()),
            ("letter-never-delivered", deliveries == 0),
        ];
        Ok(effects.into_iter().filter_map(|(effect, is_shown)| is_shown.then_some(effect)).collect())
    }
}

fn field<'a>(letter: &'a Message, name: &str) -> Result<&'a str> {
    letter.header(&format!("{PREFIX}{name}")).with_context(|| format!("{letter:?} lacks {PREFIX}{name}"))
}

/// The letter has the job's subject and headers, and names its origin.
fn check_content(letter: &Message, record: &Record) -> Result<()> {
    ensure!(letter.subject == record.job.subject, "its subject differs");
    let headers = letter.headers.lines().skip(1).filter_map(|line| line.split_once(':'));
    let (added, kept): (Vec<(&str, &str)>, Vec<_>) =
        headers.map(|(name, value)| (name, value.trim())).partition(|(name, _)| name.starts_with(PREFIX));
    let published = record.job.headers.iter().map(|(name, value)| (*name, value.as_str()));
    ensure!(kept == Vec::from_iter(published.filter(|(name, _)| !name.starts_with(PREFIX))), "its headers differ");
    let names = BTreeSet::from_iter(added.iter().map(|(name, _)| *name));
    ensure!(names.len() == added.len(), "it has kept a header of an earlier letter");
    ensure!(added.last().is_some_and(|(name, _)| name.ends_with("-Position")), "its last header is no position");
    ensure!(field(letter, "Damaged").is_err(), "it is damaged");
    let seq: u64 = field(letter, "Sequence")?.parse()?;
    let time: ApiTime = field(letter, "Time")?.parse()?;
    ensure!(field(letter, "Stream")? == SOURCE && record.seq.is_none_or(|known| known == seq), "its origin is wrong");
    ensure!(time.ns().is_some_and(|ns| record.stored_ns.is_none_or(|known| known == ns)), "its time is wrong");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One job, which consumer `a` has received once.
    fn delivered() -> Jobs {
        let source = StreamConfig { max_msgs: 5, ..StreamConfig::default() };
        let mut jobs =
            Jobs::new(Rules { source, consumers: ["a", "b"], max_deliver: 2, ack_wait_ms: 1000, skew_ms: 0 });
        jobs.add(Job { subject: "JOBS.a.0".into(), headers: vec![("Trace", "7".into())], padding: 0, sent_at_ms: 0 });
        jobs.delivered("0-", &Arrival { consumer: "a", seq: 9, deliveries: 1, stored_ns: 1_000_000_000 }).unwrap();
        jobs
    }

    fn letter(reason: &str, deliveries: u64) -> Message {
        let fields = format!(
            "Stream: JOBS,Consumer: a,Sequence: 9,Time: 1970-01-01T00:00:01Z,Deliveries: {deliveries},\
             Reason: {reason},Position: 1"
        );
        let added: String = fields.split(',').flat_map(|line| [PREFIX, line, "\r\n"]).collect();
        let headers = format!("NATS/1.0\r\nTrace: 7\r\n{added}\r\n");
        Message { subject: "JOBS.a.0".into(), reply: None, headers, payload: "0-".into() }
    }

    fn accepts(jobs: &Jobs, letters: &[Message]) -> bool {
        jobs.check_letters(letters, &jobs.stored_jobs(), true).is_ok()
    }

    #[test]
    fn a_job_without_an_ack_has_exactly_one_letter() {
        let mut jobs = delivered();
        assert!(accepts(&jobs, &[letter("max_deliver", 2)]));
        assert!(!accepts(&jobs, &[]) && !accepts(&jobs, &[letter("max_deliver", 2), letter("max_msgs", 2)]));
        jobs.acking(0, "a");
        assert!(accepts(&jobs, &[]) && accepts(&jobs, &[letter("max_deliver", 2)]));
    }

    #[test]
    fn a_letter_keeps_the_headers_and_names_the_origin() {
        let changes = [("Trace: 7", "Trace: 8"), (": JOBS", ": X"), (": a", ": b"), (": 9", ": 8"), ("01Z", "02Z")];
        for (from, to) in changes {
            let mut letter = letter("max_msgs", 1);
            letter.headers = letter.headers.replace(from, to);
            assert!(!accepts(&delivered(), &[letter]), "{to}");
        }
    }

    #[test]
    fn a_reason_needs_its_cause() {
        let mut jobs = delivered();
        for (reason, deliveries) in [("max_deliver", 1), ("terminated", 1), ("max_bytes", 1), ("max_msgs", 0)] {
            assert!(!accepts(&jobs, &[letter(reason, deliveries)]), "{reason}");
        }
        jobs.terminating(0, "a", None);
        assert!(accepts(&jobs, &[letter("terminated", 1)]) && accepts(&jobs, &[letter("max_msgs", 1)]));
    }

    #[test]
    fn a_confirmed_ack_rules_out_only_the_deaths_that_it_is_known_to_precede() {
        let mut jobs = delivered();
        jobs.acking(0, "a");
        jobs.confirmed(0, "a", 2500);
        jobs.terminating(0, "a", None);
        assert!(accepts(&jobs, &[letter("max_deliver", 2)]) && accepts(&jobs, &[letter("max_msgs", 1)]));
        assert!(!accepts(&jobs, &[letter("terminated", 1)]));
        jobs.confirmed(0, "a", 100);
        jobs.outlived_ack(0, "a");
        assert!(!accepts(&jobs, &[letter("max_deliver", 2)]) && !accepts(&jobs, &[letter("max_msgs", 1)]));
    }
}
