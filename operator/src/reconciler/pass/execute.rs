//! Executes one planned step and handles its rejection.

use std::time::Duration;

use tokio::time::Instant;
use tracing::{info, warn};

use headwater_admin_client::{ClientError, FailureClass};
use headwater_plan::cluster::TokenProblem;
use headwater_plan::cluster::node_status::full;
use headwater_plan::events::Reason;
use headwater_plan::events::object_events::{hold_deletion, is_notable};
use headwater_plan::refusal::{Class, Failure, Refusal};
use headwater_plan::{Now, Step, status};

use super::{ACTIVE_POLL, AFTER_STEP, Pass, REFUSED_PAUSE, explains_refusal};
use crate::clock::now;
use crate::observer::Observation;
use crate::reconciler::context::Refused;
use crate::reconciler::kind::{Object, Status as _, Target};
use crate::reconciler::requeue::Next;
use crate::telemetry::metrics::{Kind, Outcome};

/// How long Kubernetes may take to deliver a changed auth file to the nodes.
const ACCOUNT_DELAY_MS: i64 = 180_000;
/// The longest pause between attempts at a step that the cluster cannot take as it is.
const STALLED_PAUSE_MAX: Duration = Duration::from_secs(30);

impl<T: Target, K: Object<Target = T>> Pass<'_, K> {
    /// Records the step in the status, then takes it. A retry is recorded only once it succeeds, and an update
    /// beside a wave not at all: the next reconcile follows at once, and the API server is what limits a wave.
    /// `removal` is the note of its Warning, if it removes messages.
    pub(super) async fn take(
        &self,
        step: &Step,
        target: &T,
        observed: &T::Observed,
        observation: &Observation,
        computed: T::Status,
        removal: Option<&str>,
    ) -> kube_client::Result<Next> {
        if !self.context.tenure.holds() {
            // Another process may lead by now; the lease task is about to end this one.
            return Ok(Next::new(Outcome::Blocked, ACTIVE_POLL));
        }
        if self.context.note(&self.uid, |note| note.is_edited) {
            // The object was edited or paused while this reconcile waited for a poll.
            return Ok(Next::new(Outcome::Progressing, AFTER_STEP));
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
        let is_in_wave = matches!(step, Step::UpdateStream { .. })
            && K::KIND != Kind::Consumer
            && self.context.waves.is_running(&observation.key);
        if !is_retry && !is_in_wave {
            self.publish(computed.clone()).await?;
        }
        if let Err(error) = target.send(self.context, observation, observed, step, fence).await {
            // A step whose answer is lost may have taken effect, and then no later reconcile has it.
            let is_in_doubt =
                error.class() == FailureClass::Transient && ["", "timeout", "no_leader"].contains(&error.code());
            if let Some(note) = removal.filter(|_| is_in_doubt) {
                let note = format!("this request got no answer, and may have taken effect: {note}");
                self.context.events.publish(&self.object.object_ref(&()), Reason::MessagesRemoved, note).await;
            }
            return self.not_taken(step, target, observed, observation, &error).await;
        }
        let name = T::step_name(step);
        info!(kind = ?K::KIND, stream = %target.object().owner, step = name, node = step.node(), fence, "step taken");
        self.context.metrics.step(K::KIND, name, true);
        self.context.note(&self.uid, |note| note.refusal = None);
        if is_notable(step) {
            let (reason, note) = target.step_event(step, self.published());
            let note = T::step_result(step, observed).unwrap_or(note);
            self.context.events.publish(&self.object.object_ref(&()), reason, note).await;
        }
        if let Some(note) = removal {
            self.context.events.publish(&self.object.object_ref(&()), Reason::MessagesRemoved, note).await;
        }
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
    pub(super) async fn not_taken(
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
        let class = match class {
            FailureClass::NotFound if T::CREATION_AWAITS_ACCOUNT && matches!(step, Step::CreateStream { .. }) => {
                return self.await_account(&target.object().account).await;
            }
            // The plan was based on stale state, so observe again before reporting anything.
            FailureClass::Overtaken | FailureClass::NotFound => {
                return Ok(Next::new(Outcome::Progressing, AFTER_STEP));
            }
            FailureClass::Transient => Class::Transient,
            FailureClass::Credentials => Class::Credentials,
            FailureClass::Terminal => Class::Terminal,
        };
        let message = match (error, &observation.token) {
            (_, Err(TokenProblem::NotFound(why))) if class == Class::Credentials => format!("{why}; so {error}"),
            (ClientError::Refused { code, message, .. }, _) if !code.is_empty() => message.clone(),
            _ => error.to_string(),
        };
        let failure = Failure { class, code: error.code(), message: &message, full: &full(&observation.answers) };
        let refusal = Refusal::new(target.manifest_kind(), step, failure);
        let lasted = self.remember(step, &refusal);

        let published = self.published().map_or(&[][..], |status| status.conditions());
        let stalls = refusal.stalls(i64::try_from(lasted.as_millis()).unwrap_or(i64::MAX), published);
        let computed = self.report(target, observation, observed, &refusal.plan(step));
        let mut shared = computed.shared().into_owned();
        refusal.show(&mut shared, stalls, published, now());
        if target.object().deleting {
            hold_deletion(&mut shared, &refusal.message, self.generation(), self.shared().as_deref(), now());
        }
        self.publish(computed.with_shared(shared)).await?;
        Ok(match stalls {
            true if refusal.is_rejection() => Next::new(Outcome::Stalled, self.context.resync),
            // Nothing announces new tags or a higher limit. But each attempt holds the cluster's fence, so back off.
            true => Next::new(Outcome::Stalled, lasted.clamp(ACTIVE_POLL, STALLED_PAUSE_MAX)),
            false => Next::new(Outcome::Blocked, ACTIVE_POLL),
        })
    }

    /// Records a refusal, and returns for how long the same step has been failing for the same reason.
    fn remember(&self, step: &Step, refusal: &Refusal) -> Duration {
        self.context.note(&self.uid, |note| {
            let at = Instant::now();
            let continues = |last: &Refused| {
                last.step == *step && last.refusal.reason == refusal.reason && at - last.at < 2 * REFUSED_PAUSE
            };
            let since = note.refusal.take().filter(continues).map_or(at, |last| last.since);
            note.refusal = Some(Refused { step: step.clone(), refusal: refusal.clone(), since, at });
            at - since
        })
    }
}
