//! What happened in a run: events for a failure's report, counts of what was exercised, and a hash for replays.

use std::collections::BTreeMap;
use std::fmt::Display;

use headwater_core::hash::mix64;
use parking_lot::Mutex;

const EVENTS_SHOWN: usize = 60;

pub(crate) type Counts = BTreeMap<&'static str, usize>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Report {
    /// A hash of every entry that any replica applied, and of when it did.
    trace: u64,
    pub(crate) counts: Counts,
}

#[derive(Default)]
pub(crate) struct Journal {
    report: Mutex<Report>,
    events: Mutex<Vec<String>>,
    violation: Mutex<Option<anyhow::Error>>,
}

impl Journal {
    pub(crate) fn now_ms(&self) -> u64 {
        headwater_sim::elapsed().as_millis() as u64
    }

    pub(crate) fn event(&self, kind: &'static str, details: impl Display) {
        let event = format!("{:8} ms  {kind}: {details}", self.now_ms());
        tracing::info!("{event}");
        self.events.lock().push(event);
        self.count(kind, 1);
    }

    pub(crate) fn count(&self, kind: &'static str, count: usize) {
        *self.report.lock().counts.entry(kind).or_default() += count;
    }

    pub(crate) fn count_of(&self, kind: &str) -> usize {
        self.report.lock().counts.get(kind).copied().unwrap_or(0)
    }

    pub(crate) fn trace(&self, value: u64) {
        let trace = &mut self.report.lock().trace;
        *trace = mix64(mix64(*trace, value), self.now_ms());
    }

    /// Keeps the first violation for the next [`Journal::verdict`].
    pub(crate) fn check(&self, result: anyhow::Result<()>) {
        if let Err(violation) = result {
            self.violation.lock().get_or_insert(violation.context(format!("at {} ms", self.now_ms())));
        }
    }

    pub(crate) fn verdict(&self) -> anyhow::Result<()> {
        self.violation.lock().take().map_or(Ok(()), Err)?;
        anyhow::ensure!(!headwater_sim::has_panicked(), "a task panicked");
        Ok(())
    }

    pub(crate) fn last_events(&self) -> String {
        let events = self.events.lock();
        events[events.len().saturating_sub(EVENTS_SHOWN)..].join("\n")
    }

    pub(crate) fn report(&self) -> Report {
        self.report.lock().clone()
    }
}
