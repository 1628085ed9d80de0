//! One reconcile (a "pass") of a Stream, KeyValue, ObjectStore or Consumer: validate, observe, plan, take one step,
//! report.

mod deletion;
mod execute;
mod joining;
mod losses;
mod pause;
mod publish;
mod recoveries;
mod removals;
mod settled;
mod tenancy;

use std::borrow::Cow;
use std::ops::ControlFlow;
use std::time::Duration;

use kube_client::{Api, ResourceExt as _};

use headwater_crds::conditions::{AccessReason, find};
use headwater_crds::{ConditionType, StreamCluster, StreamStatus};
use headwater_plan::backup::restore_wait;
use headwater_plan::events::object_events;
use headwater_plan::{Plan, Step, StreamView, WaitingOn, refusal, status, wording};

pub(crate) use self::removals::RemovalTurns;
use crate::clock::now;
use crate::observer::{ClusterKey, Freshness, Observation};
use crate::reconciler::claim::Claim;
use crate::reconciler::context::Context;
use crate::reconciler::finalizer::{self, ClusterObject};
use crate::reconciler::hold::restores;
use crate::reconciler::kind::{Object, Status, Target};
use crate::reconciler::owner;
use crate::reconciler::requeue::Next;
use crate::telemetry::metrics::{Kind, Outcome};

/// The pause after a step, before its effect is observed.
const AFTER_STEP: Duration = Duration::from_millis(400);
/// The poll interval while a change is in progress or waiting.
const ACTIVE_POLL: Duration = Duration::from_secs(2);
/// Pause while the cluster object is missing; its appearance triggers a reconcile anyway.
const WITHOUT_CLUSTER: Duration = Duration::from_secs(15);
/// Pause while a Restore may bring the stream back.
const DURING_RESTORE: Duration = Duration::from_secs(5);
/// How long a rejected step is not tried again, as long as it stays the same step.
const REFUSED_PAUSE: Duration = Duration::from_secs(60);

/// One reconcile. Everything but the finalizer follows from the plan.
///
/// # Errors
/// The API server's; a node's failure is part of what is reported.
pub(crate) async fn reconcile<K: Object>(context: &Context, object: &K) -> kube_client::Result<Next> {
    let pass = Pass { context, object, uid: object.uid().unwrap_or_default() };
    context.waves.leave(&pass.uid);
    context.note(&pass.uid, |note| (note.is_edited, note.idle) = (false, None));
    if context.note(&pass.uid, |note| std::mem::take(&mut note.is_settled))
        && let Some(next) = Box::pin(pass.check_cached()).await?
    {
        return Ok(next);
    }
    Box::pin(pass.run()).await
}

/// Whether the status says, for this generation, why a step failed. That explanation stays until a step succeeds. If
/// every retry were published, `Stalled` would restart each time and never last long enough to raise an alert.
fn explains_refusal(published: Option<&StreamStatus>, generation: i64) -> bool {
    let conditions = published.map_or(&[][..], |status| &status.conditions);
    let others = [headwater_crds::Reason::DeletionBlocked.as_str(), AccessReason::AccountNotFound.as_str()];
    let is_refusal = |reason: &str| refusal::reasons().chain(others).any(|known| known == reason);
    find(conditions, ConditionType::Reconciling)
        .is_some_and(|found| found.observed_generation == Some(generation) && is_refusal(&found.reason))
}

struct Pass<'a, K> {
    context: &'a Context,
    object: &'a K,
    uid: String,
}

impl<T: Target, K: Object<Target = T>> Pass<'_, K> {
    async fn run(&self) -> kube_client::Result<Next> {
        if let Some(next) = Box::pin(self.skip_unwatched()).await? {
            return Ok(next);
        }
        let cluster = self.find_cluster().await?;
        if let Some(next) = Box::pin(self.admit(cluster.as_ref())).await? {
            return Ok(next);
        }
        if let Some(cluster) = &cluster
            && self.context.claims.of(cluster).await != Claim::Ours
        {
            // Another operator runs it, or this one is about to claim it, which triggers another reconcile.
            return Ok(Next::new(Outcome::Settled, self.context.resync));
        }
        let presence = if cluster.is_some() { ClusterObject::Present } else { ClusterObject::Gone };
        if let Some(next) = self.settle_finalizer(finalizer::decide(self.object, presence)).await? {
            return Ok(next);
        }
        let mut target = match self.object.validate() {
            Ok(target) => target,
            Err(problems) => {
                let is_settled = Box::pin(self.pause_owned_stream(cluster.as_ref())).await;
                let shared = status::invalid(self.generation(), &problems, self.shared().as_deref(), now());
                self.publish_unplanned(shared).await?;
                return Ok(Next::new(Outcome::Stalled, if is_settled { self.context.resync } else { ACTIVE_POLL }));
            }
        };
        let Some(cluster) = cluster else {
            let (name, namespace) = (self.object.cluster(), self.object.namespace().unwrap_or_default());
            let shared =
                status::cluster_not_found(self.generation(), name, &namespace, self.shared().as_deref(), now());
            self.publish_unplanned(shared).await?;
            return Ok(Next::new(Outcome::Blocked, WITHOUT_CLUSTER));
        };

        target.object_mut().follow_policy(&cluster);
        let mut observation = self.context.observer.poll_for(&cluster, target.object(), Freshness::Current).await;
        observation.check()?;
        let mut observed = self.observe(&target, &cluster, &observation, Freshness::Current).await;
        if Box::pin(self.accept_losses(&target, &observation, &mut observed)).await {
            observation = self.context.observer.poll_for(&cluster, target.object(), Freshness::Current).await;
            observation.check()?;
            observed = Box::pin(self.observe(&target, &cluster, &observation, Freshness::Current)).await;
        }
        if let Some(next) = Box::pin(self.pass_on_pause(&target, &observation, &mut observed)).await? {
            return Ok(next);
        }
        let mut planned = self.plan(&target, &observed);
        if target.follow_pause(&observation, &planned) {
            planned = self.plan(&target, &observed);
        }
        if let Some(next) = Box::pin(self.join_wave(&target, &cluster, &observation, &mut observed, &planned)).await? {
            return Ok(next);
        }
        if planned.step.is_some() && T::WAITS_FOR_ROLLS {
            // The cache may not show yet that a roll has begun.
            let Some(live) = self.live_cluster().await?.filter(|live| self.is_admitted(live)) else {
                return Ok(Next::new(Outcome::Progressing, AFTER_STEP));
            };
            if self.context.claims.of(&live).await != Claim::Ours {
                return Ok(Next::new(Outcome::Settled, self.context.resync));
            }
            if live.metadata.resource_version != cluster.metadata.resource_version {
                target.object_mut().follow_policy(&live);
                observation = self.context.observer.poll_for(&live, target.object(), Freshness::Current).await;
                observation.check()?;
                observed = self.observe(&target, &live, &observation, Freshness::Current).await;
                planned = self.plan(&target, &observed);
            }
        }
        if K::KIND != Kind::Consumer
            && matches!(planned.step, Some(Step::CreateStream { .. }))
            && let Some(shared) = self.wait_for_restore(&target, &cluster, &observation).await?
        {
            self.publish_unplanned(shared).await?;
            return Ok(Next::new(Outcome::Blocked, DURING_RESTORE));
        }
        if target.object().deleting && planned.is_done() {
            return self.finish_deletion(&target, T::entry(&mut observed)).await;
        }
        let counted = match Box::pin(self.check_removal(&mut target, &observation, &observed, &mut planned)).await? {
            ControlFlow::Continue(counted) => counted,
            ControlFlow::Break(next) => return Ok(next),
        };
        let removal = counted.as_ref().and_then(|counted| counted.warning.as_deref());
        let computed = self.report(&target, &observation, &observed, &planned);
        let next = match &planned.step {
            Some(step) => self.take(step, &target, &observed, &observation, computed, removal).await?,
            None => self.publish_without_step(&planned, computed).await?,
        };
        // Nodes that still answer during a stop are about to end.
        let is_ending = cluster.spec.is_stopped() && next.outcome == Outcome::Settled;
        Ok(if is_ending { Next::new(Outcome::Settled, ACTIVE_POLL) } else { next })
    }

    /// The status, if a Restore may yet bring back the stream that is about to be created.
    async fn wait_for_restore(
        &self,
        target: &T,
        cluster: &StreamCluster,
        observation: &Observation,
    ) -> kube_client::Result<Option<StreamStatus>> {
        let restores = restores(&self.context.client, &observation.key.namespace).await?;
        let (has_streams, previous) = (observation.has_streams(), self.shared());
        Ok(restore_wait(
            target.object(),
            cluster,
            &restores,
            has_streams,
            self.generation(),
            previous.as_deref(),
            now(),
        ))
    }

    fn generation(&self) -> i64 {
        self.object.meta().generation.unwrap_or(0)
    }

    fn published(&self) -> Option<&T::Status> {
        self.object.published()
    }

    fn shared(&self) -> Option<Cow<'_, StreamStatus>> {
        self.published().map(Status::shared)
    }

    /// The object's StreamCluster from the watch cache, if this operator runs it.
    async fn cached_cluster(&self) -> Option<StreamCluster> {
        let cluster = self.context.cached_cluster(self.object.cluster_namespace(), self.object.cluster())?;
        (self.context.claims.of(&cluster).await == Claim::Ours).then_some(cluster)
    }

    /// The object's StreamCluster; one that is being deleted counts as gone.
    async fn find_cluster(&self) -> kube_client::Result<Option<StreamCluster>> {
        if self.object.meta().deletion_timestamp.is_none()
            && let Some(cluster) = self.cached_cluster().await
        {
            return Ok(Some(cluster));
        }
        self.live_cluster().await
    }

    async fn live_cluster(&self) -> kube_client::Result<Option<StreamCluster>> {
        let (name, namespace) = (self.object.cluster(), self.object.cluster_namespace().to_owned());
        let clusters: Api<StreamCluster> = Api::namespaced(self.context.client.clone(), &namespace);
        let found = clusters.get_opt(name).await?;
        if found.is_none() {
            self.context.observer.forget(&ClusterKey { namespace, name: name.to_owned() });
        }
        Ok(found.filter(|cluster| cluster.metadata.deletion_timestamp.is_none()))
    }

    async fn observe(
        &self,
        target: &T,
        cluster: &StreamCluster,
        observation: &Observation,
        freshness: Freshness,
    ) -> T::Observed {
        let mut observed = target.observe(self.context, cluster, observation, freshness).await;
        Box::pin(self.publish_missed_recoveries(target.object(), observation)).await;
        let entry = T::entry(&mut observed);
        // The cluster's own status explains an outage best.
        if let StreamView::Unknown { why } = &mut *entry
            && let Some(published) = &cluster.status
            && let Some(trouble) = status::cluster_trouble(&cluster.name_any(), &published.conditions)
        {
            *why = trouble;
        }
        if let Some(owner) = owner::conflicting_owner(target.object(), entry).cloned()
            && T::is_gone(self.context, &owner).await
            && let StreamView::Present(server) = entry
        {
            server.owner = None;
        }
        Box::pin(self.hide_others(target.object(), cluster, entry)).await;
        observed
    }

    /// The planner's answer, unless the server has just rejected the same step.
    fn plan(&self, target: &T, observed: &T::Observed) -> Plan {
        let planned = target.plan(observed);
        let last = self.context.note(&self.uid, |note| note.refusal.clone());
        match (last.filter(|last| last.refusal.is_rejection()), &planned.step) {
            (Some(last), Some(step)) if last.step == *step && last.at.elapsed() < REFUSED_PAUSE => {
                last.refusal.plan(step)
            }
            _ => planned,
        }
    }

    /// The status for a plan. A blocked deletion names its way out.
    fn report(&self, target: &T, observation: &Observation, observed: &T::Observed, planned: &Plan) -> T::Status {
        let computed = target.report(observation, observed, planned, self.published());
        if !target.object().deleting || planned.step.is_some() {
            return computed;
        }
        let why: Vec<String> = planned.waiting.iter().map(|each| wording::wait(target.manifest_kind(), each)).collect();
        let mut shared = computed.shared().into_owned();
        object_events::hold_deletion(&mut shared, &why.join("; "), self.generation(), self.shared().as_deref(), now());
        computed.with_shared(shared)
    }

    /// Publishes the status for a plan without a step, and returns when to reconcile next.
    async fn publish_without_step(&self, planned: &Plan, computed: T::Status) -> kube_client::Result<Next> {
        let next = self.pace(planned, &computed);
        self.publish(computed).await?;
        self.context.note(&self.uid, |note| note.is_settled = next.outcome == Outcome::Settled);
        Ok(next)
    }

    /// The outcome, and when to reconcile next.
    fn pace(&self, planned: &Plan, computed: &T::Status) -> Next {
        let idle = |waiting: &WaitingOn| matches!(waiting, WaitingOn::DriftIgnored { .. } | WaitingOn::Paused);
        if planned.stalled().is_some() {
            Next::new(Outcome::Stalled, self.context.resync)
        } else if planned.waiting.iter().any(|waiting| !idle(waiting)) {
            Next::new(Outcome::Blocked, ACTIVE_POLL)
        } else if computed.shared().replicas.iter().any(|replica| !replica.phase.serves()) {
            Next::new(Outcome::Progressing, ACTIVE_POLL)
        } else {
            Next::new(Outcome::Settled, self.context.resync)
        }
    }
}

#[cfg(test)]
mod tests {
    use headwater_crds::Stream;
    use headwater_plan::{Desired, assemble};

    use super::*;

    #[test]
    fn a_failed_step_stays_in_the_status_until_one_succeeds() {
        let manifest = serde_json::json!({
            "apiVersion": "headwater.dev/v1alpha1",
            "kind": "Stream",
            "metadata": {"name": "s", "namespace": "n", "generation": 2},
            "spec": {},
        });
        let stream: Stream = serde_json::from_value(manifest).unwrap();
        let desired = Desired::from_stream(&stream).unwrap();
        let observed = assemble(&desired.account, &desired.name, &[], StreamView::Absent, now());
        let status_for = |waiting| status::report(&desired, &observed, &Plan::wait(vec![waiting]), None, now());

        let refused = status_for(WaitingOn::Refused { why: "volume full".to_owned() });
        assert!(explains_refusal(Some(&refused), 2));
        assert!(!explains_refusal(Some(&refused), 3), "the spec has changed, and with it the step");
        let mut deleting = refused;
        object_events::hold_deletion(&mut deleting, "volume full", 2, None, now());
        assert!(explains_refusal(Some(&deleting), 2));
        assert!(explains_refusal(Some(&status_for(WaitingOn::Leader { why: "it was not taken".to_owned() })), 2));

        let few = status_for(WaitingOn::TooFewNodes { have: 1, need: 3 });
        assert!(!explains_refusal(Some(&few), 2), "no step was tried");
        assert!(!explains_refusal(None, 2));
    }
}
