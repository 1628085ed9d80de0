//! Reconciles the streams and consumers of the manifests, and turns each pass into progress lines without repeats.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use headwater_plan::consumer::DesiredConsumer;
use headwater_plan::wording::Kind;
use headwater_plan::{Desired, Plan, WaitingOn};

use super::progress::{self, Switches};
use crate::cli::planner::{Outcome, Pass, Reconciler};

/// How long to wait before retrying a refused step, unless the manifests change.
const REFUSED_PAUSE: Duration = Duration::from_secs(30);

/// The state of one stream or consumer after its last pass.
#[derive(Default)]
struct Tracker {
    /// Identifies the last line that was printed, without the details that change during one wait.
    last_key: String,
    refused_at: Option<Instant>,
    done: bool,
    kind: Kind,
    switches: Switches,
}

/// The current manifests, and the progress of each.
pub(crate) struct Keeper {
    reconciler: Reconciler,
    desired: Vec<Desired>,
    consumers: Vec<DesiredConsumer>,
    trackers: HashMap<String, Tracker>,
}

impl Keeper {
    pub(crate) fn new(reconciler: Reconciler) -> Self {
        Self { reconciler, desired: Vec::new(), consumers: Vec::new(), trackers: HashMap::new() }
    }

    /// Replaces the streams' manifests. Returns a line for each stream that no longer has one.
    pub(crate) fn set(&mut self, desired: Vec<Desired>) -> Vec<String> {
        let gone: Vec<String> = self
            .desired
            .iter()
            .filter(|old| desired.iter().all(|new| new.name != old.name))
            .map(|old| format!("{}: removed from the manifests; the stream and its messages stay", old.name))
            .collect();
        self.desired = desired;
        self.trackers.clear();
        gone
    }

    /// Like [`Self::set`], for consumers.
    pub(crate) fn set_consumers(&mut self, consumers: Vec<DesiredConsumer>) -> Vec<String> {
        let kept: HashSet<String> = consumers.iter().map(label).collect();
        let old = std::mem::replace(&mut self.consumers, consumers);
        let gone = old.iter().map(label).filter(|name| !kept.contains(name));
        gone.map(|name| format!("{name}: removed from the manifests; the consumer stays")).collect()
    }

    /// Whether everything matched its manifest in the last pass.
    pub(crate) fn is_done(&self) -> bool {
        let mut names = self.desired.iter().map(|d| d.name.clone()).chain(self.consumers.iter().map(label));
        names.all(|name| self.trackers.get(&name).is_some_and(|tracker| tracker.done))
    }

    /// Releases the fence, so that the next planner need not wait for it to expire.
    pub(crate) async fn release(&mut self) {
        self.reconciler.fleet.release().await;
    }

    /// Polls the nodes once, and takes at most one step for each stream and consumer. Returns the lines to print.
    pub(crate) async fn reconcile(&mut self) -> Vec<String> {
        let mut lines = Vec::new();
        if self.desired.is_empty() && self.consumers.is_empty() {
            return lines;
        }
        let answers = self.reconciler.poll().await;
        for desired in &self.desired {
            let tracker = self.trackers.entry(desired.name.clone()).or_default();
            tracker.kind = Kind::of(desired);
            if !tracker.was_just_refused() {
                let pass = self.reconciler.pass(&answers, desired).await;
                let switched = tracker.switches.completed(&pass.observed);
                let new = switched.into_iter().chain(tracker.record(&pass));
                lines.extend(new.map(|line| format!("{}: {line}", desired.name)));
            }
        }
        for desired in &self.consumers {
            let tracker = self.trackers.entry(label(desired)).or_default();
            tracker.kind = Kind::Consumer;
            if !tracker.was_just_refused() {
                let pass = self.reconciler.consumer_pass(&answers, desired).await;
                lines.extend(tracker.record(&pass).map(|line| format!("{}: {line}", label(desired))));
            }
        }
        if self.is_done() {
            self.release().await;
        }
        lines
    }
}

/// A consumer's name in the output.
pub(super) fn label(desired: &DesiredConsumer) -> String {
    format!("{} > {}", desired.stream, desired.object.name)
}

impl Tracker {
    fn was_just_refused(&self) -> bool {
        self.refused_at.is_some_and(|at| at.elapsed() < REFUSED_PAUSE)
    }

    /// Records a pass, and returns its line unless that repeats the previous one.
    fn record(&mut self, pass: &Pass) -> Option<String> {
        self.done = pass.is_done();
        let (key, line) = match pass.plan.step.as_ref().zip(pass.outcome.as_ref()) {
            Some((step, Outcome::Applied)) => {
                // A repeated step is printed again, because it means that something undid the first.
                self.last_key.clear();
                return progress::taken(self.kind, step, &pass.observed);
            }
            Some((_, Outcome::Stale)) => return None,
            Some((step, Outcome::Unavailable(why))) => {
                let key = format!("cannot {} yet", progress::action(self.kind, step));
                (key.clone(), format!("{key}: {why}"))
            }
            Some((step, Outcome::Refused(why))) => {
                self.refused_at = Some(Instant::now());
                let line = format!("cannot {}: {why}", progress::action(self.kind, step));
                (line.clone(), line)
            }
            None if self.done => {
                let line = progress::in_sync(&pass.observed);
                (line.clone(), line)
            }
            None => (waiting_key(&pass.plan), waiting_text(&pass.plan, self.kind)),
        };
        if self.last_key == key {
            return None;
        }
        self.last_key = key;
        Some(line)
    }
}

fn waiting_text(plan: &Plan, kind: Kind) -> String {
    plan.waiting.iter().map(|waiting| progress::waiting(kind, waiting)).collect::<Vec<_>>().join("; ")
}

/// Identifies what a plan waits for, without the details that change during the wait.
fn waiting_key(plan: &Plan) -> String {
    let keys: Vec<String> = plan
        .waiting
        .iter()
        .map(|w| match w {
            WaitingOn::Drain { node, .. } => format!("drain {node}"),
            WaitingOn::Leader { .. } => "leader".to_owned(),
            WaitingOn::Voter { node, .. } => format!("voter {node}"),
            other => other.to_string(),
        })
        .collect();
    keys.join("; ")
}

#[cfg(test)]
mod tests {
    use headwater_plan::{Observed, Step};

    use super::*;
    use crate::cli::planner::ClientError;

    fn pass(plan: Plan, outcome: Option<Outcome>) -> Pass {
        Pass { observed: Observed::nothing("x"), plan, outcome }
    }

    fn create(outcome: Outcome) -> Pass {
        pass(Plan::step(Step::CreateStream { config: serde_json::Value::Null }), Some(outcome))
    }

    fn drain(persisted: u64) -> Pass {
        let drain = WaitingOn::Drain { node: "n2".into(), persisted: Some(persisted), barrier: Some(9) };
        pass(Plan::wait(vec![drain]), None)
    }

    #[test]
    fn a_wait_is_printed_once_and_a_step_every_time() {
        let mut tracker = Tracker::default();
        assert!(tracker.record(&drain(1)).unwrap().starts_with("waiting for n2"));
        assert_eq!(tracker.record(&drain(2)), None);
        for _ in 0..2 {
            assert_eq!(tracker.record(&create(Outcome::Applied)).unwrap(), "created");
        }
        assert!(tracker.record(&drain(3)).is_some(), "after a step, the same wait is printed again");
        assert_eq!(tracker.record(&pass(Plan::default(), None)).unwrap(), "in sync");
        assert!(tracker.done);
    }

    #[test]
    fn a_refused_step_is_not_retried_at_once() {
        let mut tracker = Tracker::default();
        let why = ClientError::Refused { status: 400, code: "10065".into(), message: "subjects overlap".into() };
        let line = tracker.record(&create(Outcome::Refused(why))).unwrap();
        assert!(line.starts_with("cannot create it: ") && line.contains("subjects overlap"), "{line}");
        assert!(tracker.was_just_refused() && !tracker.done);
    }
}
