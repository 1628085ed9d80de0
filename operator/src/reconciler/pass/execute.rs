//! Executes one planned step and handles its rejection.

use tokio::time::Instant;
use tracing::{info, warn};

use headwater_admin_client::{ClientError, FailureClass};
use headwater_plan::cluster::TokenProblem;
use headwater_plan::cluster::node_status::full;
use headwater_plan::{Now, Plan, Step, WaitingOn, status};

use super::{ACTIVE_POLL, AFTER_STEP, Pass, REFUSED_PAUSE, explains_refusal};
use crate::clock::now;
use crate::observer::Observation;
use crate::reconciler::context::Refusal;
use crate::reconciler::kind::{Object, Status as _, Target};
use crate::reconciler::requeue::Next;
use crate::telemetry::metrics::Outcome;

/// How long Kubernetes may take to deliver a changed auth file to the nodes.
const ACCOUNT_DELAY_MS: i64 = 180_000;

impl<T: Target, K: Object<Target = T>> Pass<'_, K> {
    /// Records the step in the status, then takes it. A retry is recorded only once it succeeds.
    pub(super) async fn take(
        &self,
        step: &Step,
        target: &T,
        observed: &T::Observed,
        observation: &Observation,
        computed: T::Status,
    ) -> kube_client::Result<Next> {
        if !self.context.tenure.holds() {
            // Another process may lead by now; the lease task is about to end this one.
            return Ok(Next::new(Outcome::Blocked, ACTIVE_POLL));
        }
        let fence = match self.context.observer.fence(observation).await {
            Ok(fence) => fence,
            Err(error) => return self.not_taken(step, target, observed, observation, &error).await,
        };
        let mut shared = computed.shared().into_owned();
        if let Some(operation) = &mut shared.operation {
            operation.fence = i64::try_from(fence).ok();
        }
        let computed = computed.with_shared(shared);
        let is_retry = explains_refusal(self.shared().as_deref(), self.generation());
        if !is_retry {
            self.publish(computed.clone()).await?;
        }
        if let Err(error) = target.send(self.context, observation, observed, step, fence).await {
            return self.not_taken(step, target, observed, observation, &error).await;
        }
        let name = T::step_name(step);
        info!(kind = ?K::KIND, stream = %target.object().owner, step = name, node = step.node(), fence, "step taken");
        self.context.metrics.step(K::KIND, name, true);
        self.context.note(&self.uid, |note| note.refusal = None);
        let (reason, note) = target.step_event(step, self.published());
        let note = T::step_result(step, observed).unwrap_or(note);
        self.context.events.publish(&self.object.object_ref(&()), reason, note).await;
        if is_retry {
            self.publish(computed).await?;
        }
        Ok(Next::new(Outcome::Progressing, AFTER_STEP))
    }

    /// An Account that was applied together with the object takes a while to reach the nodes.
    async fn await_account(&self, account: &str) -> kube_client::Result<Next> {
        let waiting = status::account_not_found(self.generation(), account, self.shared().as_deref(), now());
        self.publish_unplanned(waiting).await?;
        // Each attempt holds the cluster's fence, which a misspelled account must not do forever.
        let created = self.object.meta().creation_timestamp.as_ref().map_or(0, |time| time.0.as_millisecond());
        let is_new = now().since_ms(Now::from_unix_ms(created)) < ACCOUNT_DELAY_MS;
        Ok(Next::new(Outcome::Blocked, if is_new { ACTIVE_POLL } else { REFUSED_PAUSE }))
    }

    /// Reports why a step was not taken, and whether a retry can help.
    async fn not_taken(
        &self,
        step: &Step,
        target: &T,
        observed: &T::Observed,
        observation: &Observation,
        error: &ClientError,
    ) -> kube_client::Result<Next> {
        let (name, class) = (T::step_name(step), error.class());
        warn!(kind = ?K::KIND, stream = %target.object().owner, step = name, %error, ?class, "step not taken");
        self.context.metrics.step(K::KIND, name, false);
        let full = full(&observation.answers);
        let (waiting, next) = match class {
            FailureClass::NotFound if T::CREATION_AWAITS_ACCOUNT && matches!(step, Step::CreateStream { .. }) => {
                return self.await_account(&target.object().account).await;
            }
            // The plan was based on stale state, so observe again before reporting anything.
            FailureClass::Overtaken | FailureClass::NotFound => {
                return Ok(Next::new(Outcome::Progressing, AFTER_STEP));
            }
            FailureClass::Transient => {
                let why = format!("failed to {} ({error})", target.step_event(step, self.published()).1);
                (WaitingOn::Leader { why }, Next::new(Outcome::Blocked, ACTIVE_POLL))
            }
            // The cluster's controller retests the token, and a change of its status triggers this object's reconcile.
            FailureClass::Credentials => {
                let missing = match &observation.token {
                    Err(TokenProblem::NotFound(why)) => format!("{why}; so "),
                    Ok(()) | Err(TokenProblem::Refused(_)) => String::new(),
                };
                let why = format!("{missing}{error}");
                (WaitingOn::Refused { why }, Next::new(Outcome::Stalled, self.context.resync))
            }
            // Likewise, the cluster's status changes once its volumes have free space again.
            FailureClass::Terminal if !full.is_empty() => {
                let why = format!("{error}; {}", full.join("; "));
                (WaitingOn::Refused { why }, Next::new(Outcome::Stalled, self.context.resync))
            }
            FailureClass::Terminal => {
                let why = error.to_string();
                self.context.note(&self.uid, |note| {
                    note.refusal = Some(Refusal { step: step.clone(), why: why.clone(), at: Instant::now() });
                });
                (WaitingOn::Refused { why }, Next::new(Outcome::Stalled, self.context.resync))
            }
        };
        self.publish(self.report(target, observation, observed, &Plan::wait(vec![waiting]))).await?;
        Ok(next)
    }
}
