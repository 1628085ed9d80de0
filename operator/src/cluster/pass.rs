//! One reconcile (a "pass") of a managed StreamCluster: apply its objects, observe, decide, write the status, then act.
//!
//! `headwater_plan::roll` decides what happens to the pods. Its step is first written to `status.operation`, with the
//! resource version that was read as a precondition, so that only one of two competing operators acts. Then the step is
//! taken.

mod addresses;
mod details;
mod objects;
mod recreation;
mod report;
mod restart;
mod rollout;
mod scaling;
mod security;
mod stop;
mod volumes;

use std::time::Duration;

use futures::future::join_all;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;
use kube_client::ResourceExt as _;

use headwater_crds::{ClusterOperation, ClusterReason, StreamCluster};
use headwater_plan::cluster::pause::Pause;
use headwater_plan::cluster::pod_status::{self, Details, Findings};
use headwater_plan::cluster::rotation::Nodes;
use headwater_plan::cluster::security::SecurityPlan;
use headwater_plan::cluster::volumes::addition::WalStage;
use headwater_plan::cluster::{Problem, operation};
use headwater_plan::roll::{self, ClusterView, Decision, NodeAnswers, Operation, PodView, Settings};
use headwater_plan::scale::ScaleStep;
use headwater_plan::wire::NodesReport;

use self::rollout::Rollout;
use self::scaling::may_resize;
use self::security::Certificates;
use self::volumes::Volumes;
use crate::clock::now;
use crate::cluster::apply::refused_pods;
use crate::cluster::controller::IDLE_POLL;
use crate::observer::Observation;
use crate::reconciler::context::Context;
use crate::reconciler::requeue::Next;
use crate::telemetry::metrics::Outcome;

/// The pause after a step, before its effect is observed.
const AFTER_STEP: Duration = Duration::from_millis(300);
/// The poll interval while an operation is in progress or waiting.
const ACTIVE_POLL: Duration = Duration::from_secs(1);

/// The poll interval while an administrator is needed. A change to the cluster's objects triggers a reconcile anyway.
const STALLED: Duration = Duration::from_secs(4);

/// One reconcile; `cluster` was just read.
///
/// # Errors
/// The API server's; a node's failure is part of what is reported.
pub(crate) async fn reconcile(context: &Context, cluster: &StreamCluster) -> kube_client::Result<Next> {
    let namespace = cluster.namespace().unwrap_or_default();
    let (name, uid) = (cluster.name_any(), cluster.uid().unwrap_or_default());
    let (security, certificates, wal_stage) = (SecurityPlan::default(), Certificates::default(), WalStage::default());
    Pass { context, cluster, namespace, name, uid, security, certificates, wal_stage }.run().await
}

/// The number of pods that the StatefulSet asks for, or that a start restores.
fn pods_wanted(set: Option<&StatefulSet>) -> Option<i32> {
    headwater_plan::cluster::stop::size(set?)
}

/// Everything that one pass has found out.
#[derive(Clone, Copy)]
struct Seen<'a> {
    set: Option<&'a StatefulSet>,
    observation: &'a Observation,
    view: &'a ClusterView,
    decision: &'a Decision,
    sizing: &'a ScaleStep,
    rollout: &'a Rollout,
    /// The catalog's list of nodes, if it has a leader.
    members: Option<&'a NodesReport>,
    volumes: &'a Volumes,
    /// Why Kubernetes does not create a missing pod.
    refused_pod: Option<&'a str>,
}

struct Pass<'a> {
    context: &'a Context,
    cluster: &'a StreamCluster,
    namespace: String,
    name: String,
    uid: String,
    /// These three are set first, because the pod template depends on them.
    security: SecurityPlan,
    certificates: Certificates,
    wal_stage: WalStage,
}

impl Pass<'_> {
    async fn run(mut self) -> kube_client::Result<Next> {
        Box::pin(self.finish_recreation()).await?;
        let set = self.read_set(&self.name).await?;
        if self.cluster.spec.is_stopped() {
            return Box::pin(self.stop(set.as_ref())).await;
        }
        let pods = self.list_pods().await?;
        self.wal_stage = WalStage::of(&self.cluster.spec, set.as_ref(), &pods);
        self.security = Box::pin(self.plan_security(set.as_ref(), &pods)).await?;
        self.certificates = self.maintain_certificates(None).await?;
        let mut rollout = Box::pin(self.resume_rollout(set.as_ref())).await?;
        let problem = self.ensure_objects(set.as_ref(), &rollout).await?;
        // The template may just have changed.
        let set = self.read_set(&self.name).await?;
        Box::pin(self.start(set.as_ref())).await?;
        let observation = self.context.observer.poll_now(self.cluster).await;
        observation.check()?;
        self.renew_token(&observation).await;
        let recorded = self.recorded();
        let members = self.context.observer.members(&observation).await.map_err(|error| error.to_string());
        let members = members.as_ref().map_err(String::as_str);
        let sizing = self.sizing(set.as_ref(), &observation, members, recorded.as_ref());
        let volumes = Box::pin(self.maintain_volumes(set.as_ref(), &observation, members.ok(), &sizing)).await?;
        let view = self.view(set.as_ref(), &observation, &sizing).await;
        // When Kubernetes refuses to create a pod, only the StatefulSet's events say why.
        let refusal = match view.pods.len() < view.replicas {
            true => refused_pods(&self.context.client, &self.namespace, &self.name).await,
            false => None,
        };
        let refused_pod = refusal.as_deref();
        let (decision, unstored) =
            Box::pin(self.steer(&mut rollout, (set.as_ref(), &*observation, &view), recorded.as_ref(), refused_pod))
                .await?;
        let seen = Seen {
            set: set.as_ref(),
            observation: &observation,
            view: &view,
            decision: &decision,
            sizing: &sizing,
            rollout: &rollout,
            members: members.ok(),
            volumes: &volumes,
            refused_pod,
        };
        let refused = self.limit_disruptions(&seen).await?;
        let problem = problem.or(unstored).or(refused).or_else(|| roll::deferral::problem(self.cluster));
        Box::pin(self.report_and_act(&seen, recorded.as_ref(), problem)).await
    }

    async fn view(&self, set: Option<&StatefulSet>, observation: &Observation, sizing: &ScaleStep) -> ClusterView {
        let at = now();
        let pods = join_all(observation.pods.iter().map(|pod| self.pod(pod, observation))).await;
        let rollout = self.cluster.spec.rollout();
        ClusterView {
            replicas: pods_wanted(set).and_then(|have| usize::try_from(have).ok()).unwrap_or_default(),
            revision: set.and_then(roll::revision),
            pods: pods.into_iter().map(|(pod, answers)| PodView::new(pod, answers, at)).collect(),
            busy: sizing.node().map(|_| sizing.to_string()),
            settings: Settings {
                paused: Pause::of(self.cluster).is_some(),
                manual: rollout.strategy() == headwater_crds::RolloutStrategy::Manual,
                recovery_timeout_ms: rollout.recovery_timeout_ms(),
                leader_transfer_timeout_ms: rollout.leader_transfer_timeout_ms(),
            },
        }
    }

    async fn pod<'p>(&self, pod: &'p Pod, observation: &Observation) -> (&'p Pod, NodeAnswers) {
        let name = pod.name_any();
        let Some(answer) = observation.answers.iter().find(|answer| answer.pod.as_deref() == Some(name.as_str()))
        else {
            return (pod, NodeAnswers::none("it was not asked", now()));
        };
        let restart = match &answer.report {
            Ok(_) => observation.nodes.restart_check(&answer.url).await.map_err(|error| error.to_string()),
            Err(why) => Err(why.clone()),
        };
        (pod, NodeAnswers { at: answer.at, recovery: answer.report.clone(), restart })
    }

    /// The roll that `status.operation` records.
    fn recorded(&self) -> Option<Operation> {
        let recorded = self.cluster.status.as_ref()?.operation.as_ref()?;
        operation::recorded(recorded)
    }

    async fn report_and_act(
        &self,
        seen: &Seen<'_>,
        recorded: Option<&Operation>,
        problem: Option<Problem>,
    ) -> kube_client::Result<Next> {
        let Seen { observation, view, decision, sizing, .. } = *seen;
        let refused = self.context.note(&self.uid, |note| note.leave_refused.clone());
        let refused = refused.filter(|_| matches!(sizing, ScaleStep::Leave { .. } | ScaleStep::Grow { .. }));
        let refused = refused.map(|why| Problem::new(ClusterReason::ScaleBlocked, why));
        let problem = match refused {
            Some(refused) if problem.as_ref().is_none_or(Problem::spares_template) => Some(refused),
            _ => problem,
        };
        let published = self.cluster.status.as_ref().and_then(|status| status.operation.as_ref());
        let roll = decision.operation.as_ref().map(|operation| self.describe(operation, decision));
        let operation = roll.or_else(|| self.describe_sizing(seen, published));
        let loaded = details::loaded_configs(observation).await;
        let nodes = Nodes { pods: &observation.pods, loaded: &loaded };
        let mut certificates = self.resume_rotation(nodes).await?;
        let problem = problem.or(certificates.problem.take()).or_else(|| seen.volumes.plan.problem.clone());
        let details = Details {
            security: Some(Box::pin(self.security_status(nodes, certificates)).await?),
            revisions: seen.rollout.state.clone(),
            loaded,
            awaiting_autoscaler: self.awaiting_autoscaler(observation).await,
        };
        let findings = Findings {
            cluster: self.cluster,
            token: observation.token.as_ref().copied(),
            refused: seen.refused_pod,
            answers: &observation.answers,
            pods: &observation.pods,
            view,
            decision,
            problem: problem.as_ref(),
            operation: operation.as_ref(),
        };
        let mut computed = pod_status::report_with(findings, &details, now());
        if let Some(rollout) = &mut computed.rollout {
            rollout.wal_volume = self.wal_stage.status(&seen.rollout.state).map(str::to_owned);
        }
        let is_rolling = decision.operation.is_some();
        let spread =
            Box::pin(crate::cluster::topology::reconcile(self.context, self.cluster, observation, is_rolling)).await;
        computed.conditions.push(spread.condition);
        computed.conditions.extend(observation.cluster_warnings(self.cluster));
        computed.conditions.extend(Box::pin(self.context.observer.floor_warning(observation, self.cluster)).await);
        computed.conditions.extend(seen.volumes.plan.conditions(self.cluster, now()));
        computed.conditions.extend(Box::pin(self.address_warning()).await?);
        computed.conditions.extend(Box::pin(crate::access::auth_file::withheld(self.context, self.cluster)).await?);
        headwater_plan::cluster::addresses::report(&mut computed, self.cluster, seen.members);
        if let Some(deferral) = &seen.rollout.deferred {
            deferral.report(&mut computed);
        }
        let outcome = crate::cluster::controller::outcome(&computed);
        // A changed operation must reach the status before its step is taken.
        let scales = |operation: Option<&ClusterOperation>| {
            operation.map(|operation| (operation.r#type, operation.step, operation.pod.clone()))
        };
        let changed = decision.operation.as_ref() != recorded || scales(published) != scales(operation.as_ref());
        self.publish(computed, changed).await?;
        self.publish_wait_event(decision).await;
        if !self.context.tenure.holds() {
            // Another process may lead by now; the lease task is about to end this one.
            return Ok(Next::new(Outcome::Blocked, ACTIVE_POLL));
        }
        if decision.step.pod().is_some() {
            return self.act(seen).await;
        }
        if !seen.volumes.holds_scaling
            && may_resize(sizing, view.replicas, decision.operation.is_some(), problem.as_ref())
        {
            return self.resize(seen).await;
        }
        self.leave_cordoned(observation, view, &spread.cordoned).await;
        let pause = match outcome {
            Outcome::Settled => IDLE_POLL,
            Outcome::Stalled if decision.operation.is_some() && !decision.overdue => ACTIVE_POLL,
            Outcome::Stalled => STALLED,
            Outcome::Progressing | Outcome::Blocked | Outcome::Error => ACTIVE_POLL,
        };
        Ok(Next::new(outcome, pause))
    }
}
