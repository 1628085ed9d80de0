//! What the controllers do around a reconcile: enforce a deadline, record metrics, and report and retry a failure.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use kube_client::ResourceExt;
use kube_runtime::controller::Action;
use tokio::time::Instant;
use tracing::{debug, warn};

use headwater_plan::failure::Failure;

use crate::kubernetes::calls;
use crate::kubernetes::watches::Guarded;
use crate::reconciler::backoff;
use crate::reconciler::context::Context;
use crate::reconciler::failure_condition::{self, Reported};
use crate::telemetry::metrics::{Kind, Outcome};

/// Longest pause after a race with another writer.
const AFTER_RACE: Duration = Duration::from_secs(1);
/// After this many failures in a row, a 404 or 409 is no longer taken for a race.
const RACES_MAX: u32 = 10;
/// The pause after a good reconcile whose object still has `ReconcileFailed`.
const AFTER_UNCLEARED: Duration = Duration::from_secs(4);

/// How a reconcile ended, and when to run the next (`None`: at the next change).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Next {
    pub(crate) outcome: Outcome,
    pub(crate) after: Option<Duration>,
}

impl Next {
    pub(crate) fn new(outcome: Outcome, after: Duration) -> Self {
        Self { outcome, after: Some(after) }
    }
}

/// What follows a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Retry {
    pub(crate) pause: Duration,
    /// Whether the failure belongs in the status and the log.
    pub(crate) is_reported: bool,
}

impl Retry {
    /// `failures` counts those in a row, with this one.
    pub(crate) fn after(failure: &Failure, failures: u32, uid: &str) -> Self {
        let (pause, is_reported) = (backoff::after(failures, uid), !failure.is_race() || failures > RACES_MAX);
        Self { pause: if is_reported { pause } else { pause.min(AFTER_RACE) }, is_reported }
    }
}

/// The object, or `None` if it cannot be deserialized. The caller can only retry at the next resync.
pub(crate) fn readable<'a, K>(context: &Context, kind: Kind, object: &'a Guarded<K>) -> Option<&'a K>
where
    Guarded<K>: ResourceExt,
{
    match &object.0 {
        Ok(readable) => Some(readable),
        Err(invalid) => {
            // The API server validates, so this object was stored under another version of the CRD.
            warn!(?kind, name = %object.name_any(), error = %invalid.error, "cannot read this object; is the operator older than the CRD?");
            context.metrics.reconciled(kind, Outcome::Stalled, Duration::ZERO);
            None
        }
    }
}

/// Runs `work` with a deadline, records its outcome, and schedules the next reconcile.
pub(crate) async fn within<K: Reported>(
    limit: Duration,
    context: &Context,
    object: &K,
    work: impl Future<Output = kube_client::Result<Next>>,
) -> Action {
    let started = Instant::now();
    // Boxed, or this future would hold the work twice.
    let (next, failure) = calls::trace(context.deadline(limit), Box::pin(work)).await;
    let outcome = next.filter(|_| failure.is_none()).map_or(Outcome::Error, |next| next.outcome);
    context.metrics.reconciled(K::LABEL, outcome, started.elapsed());
    let planned = next.and_then(|next| Some(backoff::spread(next.after?, &object.uid().unwrap_or_default())));
    let retry = Box::pin(conclude(context, object, failure.as_ref())).await;
    retry.into_iter().chain(planned).min().map_or_else(Action::await_change, Action::requeue)
}

/// Counts, logs and reports the failure of work on an object, or clears the last one. Returns the pause before a retry,
/// if one is needed.
pub(crate) async fn conclude<K: Reported>(
    context: &Context,
    object: &K,
    failure: Option<&Failure>,
) -> Option<Duration> {
    let uid = object.uid().unwrap_or_default();
    let Some(failure) = failure else {
        context.reset_failures(&uid);
        return (!failure_condition::publish(context, object, None).await).then_some(AFTER_UNCLEARED);
    };
    let failures = context.note(&uid, |note| {
        note.failures = note.failures.saturating_add(1);
        note.failures
    });
    let Retry { pause, is_reported } = Retry::after(failure, failures, &uid);
    let (kind, namespace, name) = (K::LABEL, object.namespace().unwrap_or_default(), object.name_any());
    if is_reported {
        let advice = failure.advice();
        warn!(?kind, namespace, name, %failure, advice, failures, pause_ms = pause.as_millis(), "reconcile failed");
        failure_condition::publish(context, object, Some(failure)).await;
    } else {
        debug!(?kind, namespace, name, %failure, "object changed meanwhile");
    }
    Some(pause)
}

/// The error policy of a controller whose reconciles run [`within`], which leaves no error.
pub(crate) fn no_error<K>(_: Arc<K>, never: &Infallible, _: Arc<Context>) -> Action {
    match *never {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_is_retried_at_once_and_a_race_is_reported_only_if_it_persists() {
        let retry = |code, failures| {
            Retry::after(&Failure::Api { call: None, code: Some(code), message: String::new() }, failures, "uid")
        };
        assert_eq!(retry(500, 1), Retry { pause: Duration::ZERO, is_reported: true });
        assert_eq!(retry(409, 1), Retry { pause: Duration::ZERO, is_reported: false });
        assert_eq!(retry(404, RACES_MAX), Retry { pause: AFTER_RACE, is_reported: false });
        assert_eq!(retry(409, RACES_MAX + 1), retry(500, RACES_MAX + 1));
    }
}
