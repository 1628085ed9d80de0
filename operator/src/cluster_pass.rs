//! One reconcile of a StreamCluster whose pods are the operator's: apply, observe, decide, write down, act, report.
//!
//! The planner decides what happens to pods (`headwater_plan::roll`). Here its step is written into `status.operation`
//! first, guarded by the version that was read, so that of two operators only one acts; then it is taken.

mod details;
mod rollout;

use std::time::Duration;

use futures::future::join_all;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ObjectReference, Pod};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube_client::api::{DeleteParams, Preconditions};
use kube_client::core::Status;
use kube_client::{Api, Resource as _, ResourceExt as _};
use tokio::time::Instant;
use tracing::{debug, error, info, warn};

use headwater_admin_client::FailureClass;
use headwater_crds::{ClusterOperation, ClusterReason, StreamCluster, StreamClusterStatus};
use headwater_plan::cordon::{self, Place};
use headwater_plan::roll::{
    self, ClusterView, Decision, NodeAnswers, Operation, PodState, PodView, RollStep, Settings,
};
use headwater_plan::scale::{self, Electorate, ScaleStep, ScaleView};
use headwater_plan::wire::Maintenance;

use self::rollout::{Rollout, Wanted};
use crate::apply::{self, Problem, apply, ensure_secret, refused_pods};
use crate::cluster_controller::AT_REST;
use crate::context::{Applied, Context};
use crate::events::Reason;
use crate::metrics::{Kind, NodeCall, Outcome};
use crate::objects::{code, said, write_status_at};
use crate::observatory::{NodeOrder, Sight, TokenProblem, now};
use crate::operation;
use crate::ownership::is_ours;
use crate::pods_status::{self, Details, Findings};
use crate::reconcile::Next;
use crate::resources::{self, Blueprint, Manifest, founders, generated_secrets};
use crate::roll_news::{self, News};

/// Pause after a step, before looking at what it did.
const AFTER_STEP: Duration = Duration::from_millis(300);
/// Pause while something is on its way or awaited.
const IN_MOTION: Duration = Duration::from_secs(1);
/// How long applied objects are taken to be in place, unless a watch says otherwise.
const APPLIED_AGE_MAX: Duration = Duration::from_secs(300);
/// Shortest pause between two writes that change only the wording of messages.
const WORDING_PAUSE: Duration = Duration::from_secs(10);

/// Pause between two looks while only a person can go on; what belongs to the cluster is watched anyway.
const STALLED: Duration = Duration::from_secs(4);

/// How long a pod on a cordoned machine leads nothing (ms); it is asked again while that lasts.
const CORDONED_MS: u64 = 60_000;

/// One reconcile; `cluster` was just read.
///
/// # Errors
/// The API server's; a node's failure is part of what is reported.
pub(crate) async fn reconcile(context: &Context, cluster: &StreamCluster) -> kube_client::Result<Next> {
    let namespace = cluster.namespace().unwrap_or_default();
    Pass { context, cluster, namespace, name: cluster.name_any(), uid: cluster.uid().unwrap_or_default() }.run().await
}

fn is_budget(manifest: &Manifest) -> bool {
    manifest.resource.kind == PodDisruptionBudget::kind(&())
}

/// Pods that the StatefulSet asks for.
fn pods_wanted(set: Option<&StatefulSet>) -> Option<i32> {
    set?.spec.as_ref()?.replicas
}

/// How many nodes a new cluster would be founded by. One that was founded by a single node and has grown counts its first
/// three: alone on an empty disk, that node would found a second cluster. They are so many at once, also where the second
/// pod comes before the third: each other number restarts the pods.
fn founders_of(recorded: i32, replicas: i32) -> i32 {
    if replicas > 1 { recorded.max(3) } else { recorded }
}

/// Whether a step towards another number of nodes may be taken now; `rolls` says whether a roll is under way, `have` how many
/// pods the StatefulSet asks for.
fn may_resize(sizing: &ScaleStep, have: usize, rolls: bool, problem: Option<&Problem>) -> bool {
    if matches!(sizing, ScaleStep::Done | ScaleStep::Wait { .. }) {
        return false;
    }
    // The number is applied with the pods' whole template, which must not change while it cannot be as the spec says.
    problem.is_none_or(Problem::is_beside) && (!rolls || sizing.goes_beside_a_roll(have))
}

/// What became of a pod that was to go.
#[derive(Debug, PartialEq, Eq)]
enum Farewell {
    /// It goes.
    Granted,
    /// It changed since it was seen, or is gone.
    Changed,
    /// Kubernetes says no for now.
    NotYet(String),
    /// Kubernetes says no, and somebody has to change something.
    Refused(String),
}

/// Reads the API server's answer to an eviction or a deletion.
///
/// # Errors
/// What is no answer about the pod.
fn farewell(answer: kube_client::Result<Option<Status>>) -> kube_client::Result<Farewell> {
    match answer {
        // A pod with two disruption budgets is refused with 500, in the body of a success.
        Ok(Some(status)) if status.is_failure() => Ok(Farewell::Refused(status.message)),
        Ok(_) => Ok(Farewell::Granted),
        Err(error) => match code(&error) {
            Some(404 | 409) => Ok(Farewell::Changed),
            Some(429) => Ok(Farewell::NotYet(said(&error))),
            Some(400..=500) => Ok(Farewell::Refused(said(&error))),
            _ => Err(error),
        },
    }
}

/// Everything that one pass has found out.
#[derive(Clone, Copy)]
struct Seen<'a> {
    set: Option<&'a StatefulSet>,
    sight: &'a Sight,
    view: &'a ClusterView,
    decision: &'a Decision,
    sizing: &'a ScaleStep,
    rollout: &'a Rollout,
    /// Why Kubernetes does not create a missing pod.
    refused_pod: Option<&'a str>,
}

struct Pass<'a> {
    context: &'a Context,
    cluster: &'a StreamCluster,
    namespace: String,
    name: String,
    uid: String,
}

impl Pass<'_> {
    async fn run(&self) -> kube_client::Result<Next> {
        let sets: Api<StatefulSet> = Api::namespaced(self.context.client.clone(), &self.namespace);
        let set = sets.get_opt(&self.name).await?.filter(|set| is_ours(&set.metadata, &self.name));
        let mut rollout = Box::pin(self.resume_rollout(set.as_ref())).await?;
        let problem = self.put_in_place(set.as_ref(), &rollout).await?;
        // The template may just have changed.
        let set = sets.get_opt(&self.name).await?.filter(|set| is_ours(&set.metadata, &self.name));
        let sight = self.context.observatory.look_anew(self.cluster).await;
        self.renew_token(&sight).await;
        let recorded = self.recorded();
        let sizing = self.sizing(set.as_ref(), &sight, recorded.as_ref()).await;
        let view = self.view(set.as_ref(), &sight, &sizing).await;
        // A pod that its StatefulSet asks for and Kubernetes refuses leaves no other trace.
        let refusal = match view.pods.len() < view.replicas {
            true => refused_pods(&self.context.client, &self.namespace, &self.name).await,
            false => None,
        };
        let refused_pod = refusal.as_deref();
        let (decision, unstored) =
            Box::pin(self.steer(&mut rollout, (set.as_ref(), &*sight, &view), recorded.as_ref(), refused_pod)).await?;
        let seen = Seen {
            set: set.as_ref(),
            sight: &sight,
            view: &view,
            decision: &decision,
            sizing: &sizing,
            rollout: &rollout,
            refused_pod,
        };
        let refused = self.limit_disruptions(&seen).await?;
        self.report_and_act(&seen, recorded.as_ref(), problem.or(unstored).or(refused)).await
    }

    fn blueprint<'b>(&'b self, set: Option<&'b StatefulSet>, replicas: i32) -> Blueprint<'b> {
        let spec = &self.cluster.spec;
        Blueprint {
            namespace: &self.namespace,
            name: &self.name,
            uid: &self.uid,
            spec,
            default_image: &self.context.node_image,
            founders: set.and_then(founders).map_or(spec.replicas(), |founders| founders_of(founders, replicas)),
            replicas,
            claim_size: set.and_then(resources::claim_size),
        }
    }

    /// Applies what is not in place; says why something cannot be.
    async fn put_in_place(&self, set: Option<&StatefulSet>, rollout: &Rollout) -> kube_client::Result<Option<Problem>> {
        let (client, spec) = (&self.context.client, &self.cluster.spec);
        let Wanted { set, others: mut manifests } = match Wanted::new(&self.current_blueprint(set), &rollout.secrets) {
            Ok(wanted) => wanted,
            Err(problem) => return Ok(Some(problem)),
        };
        manifests.push(set.manifest(&rollout.state));
        // Its turn comes once the pods were seen; until then it stays as it is.
        manifests.extend(self.context.note(&self.uid, |note| {
            note.applied.as_ref().and_then(|done| done.manifests.iter().find(|manifest| is_budget(manifest)).cloned())
        }));
        if self.context.note(&self.uid, |note| note.applied.as_ref().is_some_and(|done| done.holds(&manifests))) {
            return Ok(None);
        }
        if !self.context.tenure.holds() {
            // What was read may be long over, and a successor at work.
            return Ok(None);
        }
        // Before the work: what changes meanwhile is looked at again.
        let applied = Applied { manifests: manifests.clone(), until: Instant::now() + APPLIED_AGE_MAX };
        self.context.note(&self.uid, |note| note.applied = Some(applied));
        let done = match self.apply_all(&manifests).await {
            Ok(None) => apply::grow_volumes(client, &self.namespace, &self.name, spec).await,
            otherwise => otherwise,
        };
        if !matches!(done, Ok(None)) {
            self.context.note(&self.uid, |note| note.applied = None);
        }
        done
    }

    /// Has the disruption budget say which pods others may evict now; says why it cannot.
    async fn limit_disruptions(&self, seen: &Seen<'_>) -> kube_client::Result<Option<Problem>> {
        let Some(replicas) = pods_wanted(seen.set) else { return Ok(None) };
        let budget = roll::budget(seen.view, &seen.decision.step, now());
        let manifest = self.blueprint(seen.set, replicas).disruption_budget(budget);
        let holds = |done: &Applied| done.manifests.contains(&manifest);
        if self.context.note(&self.uid, |note| note.applied.as_ref().is_some_and(holds)) || !self.context.tenure.holds()
        {
            return Ok(None);
        }
        if let Err(problem) = apply(&self.context.client, &self.namespace, &manifest).await? {
            return Ok(Some(problem));
        }
        self.context.note(&self.uid, |note| {
            if let Some(done) = &mut note.applied {
                done.manifests.retain(|manifest| !is_budget(manifest));
                done.manifests.push(manifest);
            }
        });
        Ok(None)
    }

    async fn apply_all(&self, manifests: &[Manifest]) -> kube_client::Result<Option<Problem>> {
        let client = &self.context.client;
        for secret in generated_secrets(&self.name) {
            if let Some(problem) = ensure_secret(client, &self.namespace, &self.name, &secret).await? {
                return Ok(Some(problem));
            }
        }
        for manifest in manifests {
            if let Err(problem) = apply(client, &self.namespace, manifest).await? {
                return Ok(Some(problem));
            }
        }
        let policy = resources::policy_name(&self.name);
        if !manifests.iter().any(|manifest| manifest.resource.kind == NetworkPolicy::kind(&())) {
            apply::remove(&Api::<NetworkPolicy>::namespaced(client.clone(), &self.namespace), &self.name, policy)
                .await?;
        }
        Ok(None)
    }

    /// Has the Secret of the admin token made anew if it is gone, and sees whether a refused one is taken by now.
    async fn renew_token(&self, sight: &Sight) {
        match &sight.token {
            Ok(()) => {}
            Err(TokenProblem::NotFound(_)) => self.context.note(&self.uid, |note| note.applied = None),
            Err(TokenProblem::Refused(_)) if self.context.tenure.holds() => {
                if let Err(error) = self.context.observatory.fence(sight).await {
                    debug!(cluster = %self.name, %error, "the token is still refused");
                }
            }
            Err(TokenProblem::Refused(_)) => {}
        }
    }

    /// What is to be done about the number of nodes.
    async fn sizing(&self, set: Option<&StatefulSet>, sight: &Sight, roll: Option<&Operation>) -> ScaleStep {
        let count = |n: i32| usize::try_from(n).unwrap_or_default();
        let want = count(self.cluster.spec.replicas());
        let pods: Vec<String> = sight.pods.iter().map(|pod| pod.name_any()).collect();
        let nodes = self.context.observatory.members(sight).await.map_err(|error| error.to_string());
        let reports = sight.answers.iter().filter_map(|answer| answer.report.as_ref().ok());
        let electorates: Vec<Electorate> = reports.filter_map(Electorate::of).collect();
        let restarting = roll.and_then(|roll| roll.pod.as_ref()).map(|pod| format!("{} restarts", pod.name));
        scale::decide(&ScaleView {
            have: pods_wanted(set).map_or(want, count),
            want,
            cluster: &self.name,
            pods: &pods,
            nodes: nodes.as_ref().map_err(String::as_str),
            electorates: &electorates,
            busy: restarting.as_deref(),
        })
    }

    async fn view(&self, set: Option<&StatefulSet>, sight: &Sight, sizing: &ScaleStep) -> ClusterView {
        let at = now();
        let pods = join_all(sight.pods.iter().map(|pod| self.pod(pod, sight))).await;
        let rollout = self.cluster.spec.rollout();
        ClusterView {
            replicas: pods_wanted(set).and_then(|have| usize::try_from(have).ok()).unwrap_or_default(),
            revision: set.and_then(roll::revision),
            pods: pods.into_iter().map(|(pod, answers)| PodView::new(pod, answers, at)).collect(),
            busy: sizing.node().map(|_| sizing.to_string()),
            settings: Settings {
                paused: rollout.is_paused(),
                manual: rollout.strategy() == headwater_crds::RolloutStrategy::Manual,
                recovery_timeout_ms: rollout.recovery_timeout_ms(),
                leader_transfer_timeout_ms: rollout.leader_transfer_timeout_ms(),
            },
        }
    }

    async fn pod<'p>(&self, pod: &'p Pod, sight: &Sight) -> (&'p Pod, NodeAnswers) {
        let name = pod.name_any();
        let Some(answer) = sight.answers.iter().find(|answer| answer.pod.as_deref() == Some(name.as_str())) else {
            return (pod, NodeAnswers::none("it was not asked", now()));
        };
        let restart = match &answer.report {
            Ok(_) => sight.nodes.restart_check(&answer.url).await.map_err(|error| error.to_string()),
            Err(why) => Err(why.clone()),
        };
        (pod, NodeAnswers { at: answer.at, recovery: answer.report.clone(), restart })
    }

    /// The roll's operation, as status holds it.
    fn recorded(&self) -> Option<Operation> {
        let recorded = self.cluster.status.as_ref()?.operation.as_ref()?;
        operation::recorded(recorded)
    }

    fn decide(&self, view: &ClusterView, recorded: Option<&Operation>) -> Decision {
        let decision = roll::decide(view, recorded, now());
        let Err(violations) = roll::lint(view, recorded, &decision, now()) else {
            return decision;
        };
        let why: Vec<String> = violations.iter().map(ToString::to_string).collect();
        let why = why.join("; ");
        // A bug of ours: refusing to act is the point of the check.
        error!(cluster = %self.name, %why, step = %decision.step, "the planner broke a rule; nothing is done");
        let wait = roll::RollWait::Busy { why: format!("the operator's own check refused the plan: {why}") };
        Decision { step: RollStep::Wait { why: vec![wait] }, operation: recorded.cloned(), ..decision }
    }

    async fn report_and_act(
        &self,
        seen: &Seen<'_>,
        recorded: Option<&Operation>,
        problem: Option<Problem>,
    ) -> kube_client::Result<Next> {
        let Seen { sight, view, decision, sizing, .. } = *seen;
        let refused = self.context.note(&self.uid, |note| note.leave_refused.clone());
        let refused = refused.filter(|_| matches!(sizing, ScaleStep::Leave { .. } | ScaleStep::Grow { .. }));
        let refused = refused.map(|why| Problem::new(ClusterReason::ScaleBlocked, why));
        let problem = match refused {
            Some(refused) if problem.as_ref().is_none_or(Problem::is_beside) => Some(refused),
            _ => problem,
        };
        let published = self.cluster.status.as_ref().and_then(|status| status.operation.as_ref());
        let roll = decision.operation.as_ref().map(|operation| self.describe(operation, decision));
        let operation = roll.or_else(|| operation::of_sizing(sizing, published, now()));
        let details = Details {
            revisions: seen.rollout.state.clone(),
            loaded: details::loaded_configs(sight).await,
            awaiting_autoscaler: self.awaiting_autoscaler(sight).await,
        };
        let findings = Findings {
            cluster: self.cluster,
            token: sight.token.as_ref().copied(),
            refused: seen.refused_pod,
            answers: &sight.answers,
            pods: &sight.pods,
            view,
            decision,
            problem: problem.as_ref(),
            operation: operation.as_ref(),
        };
        let mut computed = pods_status::report_with(findings, &details, now());
        let is_rolling = decision.operation.is_some();
        let spread = Box::pin(crate::topology::reconcile(self.context, self.cluster, sight, is_rolling)).await;
        computed.conditions.push(spread.condition);
        computed.conditions.extend(sight.cluster_warnings(self.cluster));
        let outcome = crate::cluster_controller::outcome(&computed);
        // Whatever is done next must be written down before.
        let scales = |operation: Option<&ClusterOperation>| {
            operation.map(|operation| (operation.r#type, operation.step, operation.pod.clone()))
        };
        let changed = decision.operation.as_ref() != recorded || scales(published) != scales(operation.as_ref());
        self.publish(computed, changed).await?;
        self.tell_of_waiting(decision).await;
        if !self.context.tenure.holds() {
            // Another process may lead by now; the lease task is about to end this one.
            return Ok(Next::new(Outcome::Blocked, IN_MOTION));
        }
        if decision.step.pod().is_some() {
            return self.act(seen).await;
        }
        if may_resize(sizing, view.replicas, decision.operation.is_some(), problem.as_ref()) {
            return self.resize(seen).await;
        }
        self.leave_cordoned(sight, view, &spread.cordoned).await;
        let pause = match outcome {
            Outcome::Settled => AT_REST,
            Outcome::Stalled if decision.operation.is_some() && !decision.overdue => IN_MOTION,
            Outcome::Stalled => STALLED,
            Outcome::Progressing | Outcome::Blocked | Outcome::Error => IN_MOTION,
        };
        Ok(Next::new(outcome, pause))
    }

    /// Takes one step towards the number of nodes that the spec asks for.
    async fn resize(&self, seen: &Seen<'_>) -> kube_client::Result<Next> {
        let Seen { set, sight, sizing: step, .. } = *seen;
        let change = match step {
            ScaleStep::Leave { node } => NodeOrder::Leave(node),
            ScaleStep::Stay { node } => NodeOrder::Stay(node),
            ScaleStep::Forget { node } => NodeOrder::Forget(node),
            ScaleStep::Grow { to } | ScaleStep::Resume { to } | ScaleStep::Shrink { to, .. } => {
                let replicas = i32::try_from(*to).unwrap_or(i32::MAX);
                let wanted = Wanted::new(&self.blueprint(set, replicas), &seen.rollout.secrets);
                let mut state = seen.rollout.state.clone();
                if let Ok(wanted) = &wanted
                    && wanted.set.revision != state.wanted
                {
                    // A single node grows. With its former peer list and an empty volume it would bootstrap a second cluster.
                    let Some(committed) = state.committed_to(&wanted.set.revision) else {
                        return Ok(Next::new(Outcome::Blocked, IN_MOTION));
                    };
                    state = committed;
                }
                let set = wanted.ok().map(|wanted| wanted.set.manifest(&state));
                if let Some(set) = set
                    && let Err(problem) = apply(&self.context.client, &self.namespace, &set).await?
                {
                    warn!(cluster = %self.name, %step, why = problem.why, "step not taken");
                    self.context.note(&self.uid, |note| note.leave_refused = Some(problem.why));
                    return Ok(Next::new(Outcome::Blocked, STALLED));
                }
                return self.resized(step).await;
            }
            ScaleStep::Done | ScaleStep::Wait { .. } => return Ok(Next::new(Outcome::Blocked, IN_MOTION)),
        };
        let observatory = &self.context.observatory;
        // The number that is wanted in the end must be possible, or nothing is changed.
        let possible = match step {
            ScaleStep::Leave { .. } => {
                let want = usize::try_from(self.cluster.spec.replicas()).unwrap_or_default();
                observatory.may_shrink_to(sight, want).await
            }
            _ => Ok(()),
        };
        let done = match possible {
            Ok(()) => observatory.order(sight, change).await,
            refused => refused,
        };
        match done {
            Ok(()) => self.resized(step).await,
            Err(error) => {
                warn!(cluster = %self.name, %step, %error, "step not taken");
                self.context.metrics.step(Kind::StreamCluster, step.kind(), false);
                let terminal = matches!(error.class(), FailureClass::Terminal);
                self.context.note(&self.uid, |note| note.leave_refused = terminal.then(|| error.to_string()));
                Ok(Next::new(Outcome::Blocked, if terminal { STALLED } else { IN_MOTION }))
            }
        }
    }

    async fn resized(&self, step: &ScaleStep) -> kube_client::Result<Next> {
        info!(cluster = %self.name, %step, "step taken");
        self.context.metrics.step(Kind::StreamCluster, step.kind(), true);
        self.context.note(&self.uid, |note| note.leave_refused = None);
        if let Some(news) = roll_news::of_sizing(step) {
            self.tell(news).await;
        }
        Ok(Next::new(Outcome::Progressing, AFTER_STEP))
    }

    /// The operation in the API's words, with what it waits for and whose turn comes after.
    fn describe(&self, operation: &Operation, decision: &Decision) -> ClusterOperation {
        let refused = self.context.note(&self.uid, |note| note.step_refused.clone());
        let blocked_by = match &decision.step {
            RollStep::Wait { why } => {
                let refused = refused.filter(|_| operation.stage == roll::Stage::Evict);
                Some(why.iter().map(ToString::to_string).chain(refused).collect::<Vec<_>>().join("; "))
            }
            RollStep::Evict { .. } | RollStep::DeleteBroken { .. } | RollStep::TransferLeaders { .. } => refused,
            _ => None,
        };
        let pod = operation.pod.as_ref().map(|pod| pod.name.as_str());
        let plan = decision.order.iter().filter(|name| Some(name.as_str()) != pod).cloned().collect();
        ClusterOperation { blocked_by, plan, ..operation::written(operation) }
    }

    async fn act(&self, seen: &Seen<'_>) -> kube_client::Result<Next> {
        let Seen { sight, view, decision, .. } = *seen;
        let step = &decision.step;
        let pods: Api<Pod> = Api::namespaced(self.context.quick.clone(), &self.namespace);
        let exactly = |uid: &String, version: &String| DeleteParams {
            preconditions: Some(Preconditions { uid: Some(uid.clone()), resource_version: Some(version.clone()) }),
            ..DeleteParams::default()
        };
        let progressing = Next::new(Outcome::Progressing, AFTER_STEP);
        let answer = match step {
            RollStep::Grant { .. } | RollStep::Wait { .. } | RollStep::Done => Ok(None),
            RollStep::TransferLeaders { pod, ttl_ms } => return self.transfer(sight, pod, *ttl_ms).await,
            RollStep::Evict { pod, uid, .. } => crate::eviction::evict(&pods, pod, uid).await.map(Some),
            RollStep::DeleteBroken { pod, uid, resource_version, .. } => {
                pods.delete(pod, &exactly(uid, resource_version)).await.map(|answer| answer.right())
            }
        };
        let (why, pause) = match farewell(answer)? {
            Farewell::Granted => {
                info!(cluster = %self.name, %step, "step taken");
                self.context.metrics.step(Kind::StreamCluster, step.kind(), true);
                self.context.note(&self.uid, |note| note.step_refused = None);
                if let Some(news) = roll_news::of_step(decision, view.replicas) {
                    self.tell(news).await;
                }
                return Ok(progressing);
            }
            Farewell::Changed => return Ok(progressing),
            Farewell::NotYet(why) => (why, IN_MOTION),
            Farewell::Refused(why) => (why, STALLED),
        };
        let why = format!("Kubernetes refuses to let the pod go: {why}");
        warn!(cluster = %self.name, %step, %why, "step not taken");
        self.context.metrics.step(Kind::StreamCluster, step.kind(), false);
        self.context.note(&self.uid, |note| note.step_refused = Some(why));
        Ok(Next::new(Outcome::Blocked, pause))
    }

    /// Asks a node to hand over everything that it leads. Whether it has is seen by the next look.
    async fn transfer(&self, sight: &Sight, pod: &str, ttl_ms: u64) -> kube_client::Result<Next> {
        let Some(answer) = sight.answers.iter().find(|answer| answer.pod.as_deref() == Some(pod)) else {
            return Ok(Next::new(Outcome::Blocked, IN_MOTION));
        };
        let asked = match self.context.observatory.fence(sight).await {
            Ok(fence) => sight.nodes.maintenance(&answer.url, &Maintenance { ttl_ms, fence }).await,
            Err(error) => Err(error),
        };
        self.context.metrics.node_called(NodeCall::Maintenance, asked.is_ok());
        self.context.metrics.step(Kind::StreamCluster, "TransferLeaders", asked.is_ok());
        if let Err(error) = asked {
            warn!(cluster = %self.name, pod, %error, "leadership not handed over yet");
            let why = format!("{pod} does not hand over what it leads: {error}");
            self.context.note(&self.uid, |note| note.step_refused = Some(why));
            return Ok(Next::new(Outcome::Blocked, IN_MOTION));
        }
        self.context.note(&self.uid, |note| note.step_refused = None);
        Ok(Next::new(Outcome::Progressing, AFTER_STEP))
    }

    /// Once per stage of a roll that does not get on.
    async fn tell_of_waiting(&self, decision: &Decision) {
        let since = decision.operation.as_ref().map(|operation| (operation.stage, operation.started_at));
        let news = roll_news::of_waiting(decision, now());
        let told = self.context.note(&self.uid, |note| news.is_none() || note.wait_told == since);
        if let Some(news) = news.filter(|_| !told) {
            self.context.note(&self.uid, |note| note.wait_told = since);
            self.tell(news).await;
        }
    }

    /// Has leadership moved away from machines that are about to be emptied. Best effort: a node that is stopped hands over
    /// as well, only later.
    async fn leave_cordoned(&self, sight: &Sight, view: &ClusterView, cordoned: &[String]) {
        if cordoned.is_empty() {
            return;
        }
        let led = |pod: &PodView| pod.node.recovery.as_ref().map_or(0, pods_status::led);
        let places: Vec<Place<'_>> = view
            .pods
            .iter()
            .map(|pod| Place {
                pod: &pod.name,
                is_cordoned: cordoned.contains(&pod.name),
                is_ready: pod.state == PodState::Ready,
                leads: led(pod),
            })
            .collect();
        for pod in cordon::hand_over(&places) {
            info!(cluster = %self.name, pod, "its machine is cordoned: it hands over what it leads");
            if self.transfer(sight, pod, CORDONED_MS).await.is_ok() {
                let note = format!("{pod} hands over what it leads: its machine is cordoned");
                self.tell(News::of(pod, Reason::LeaderTransferred, note)).await;
            }
        }
    }

    /// Writes the status if that is due; `now` if something is to be done next that it tells of.
    async fn publish(&self, computed: StreamClusterStatus, due: bool) -> kube_client::Result<()> {
        let computed = crate::definitions::storable("StreamCluster", computed);
        let published = self.cluster.status.clone().unwrap_or_default();
        let recently =
            self.context.note(&self.uid, |note| note.status_written.is_some_and(|at| at.elapsed() < WORDING_PAUSE));
        let differs = crate::cluster_status::differs(&published, &computed);
        if !due && (published == computed || (!differs && recently)) {
            return Ok(());
        }
        write_status_at(&self.context.client, self.cluster, &computed).await?;
        self.context.metrics.status_written(Kind::StreamCluster);
        self.context.note(&self.uid, |note| note.status_written = Some(Instant::now()));
        for news in roll_news::between(&published, &computed) {
            self.tell(news).await;
        }
        Ok(())
    }

    async fn tell(&self, news: News) {
        let News { reason, pod, note } = news;
        let pod = pod.map(|name| ObjectReference {
            api_version: Some(Pod::api_version(&()).into_owned()),
            kind: Some(Pod::kind(&()).into_owned()),
            namespace: Some(self.namespace.clone()),
            name: Some(name),
            ..ObjectReference::default()
        });
        self.context.events.publish_with(&self.cluster.object_ref(&()), pod, reason, note).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nobody_comes_or_goes_while_the_template_cannot_be_as_the_spec_says() {
        let grow = ScaleStep::Grow { to: 5 };
        let leave = ScaleStep::Leave { node: "hw-4".to_owned() };
        let problem = |reason| Some(Problem::new(reason, "why"));
        for (step, rolls, problem, may) in [
            (&grow, false, None, true),
            (&grow, true, None, true),
            (&leave, true, None, false),
            (&leave, false, None, true),
            (&grow, false, problem(ClusterReason::SecretNotFound), false),
            (&grow, false, problem(ClusterReason::VolumeProblem), true),
            (&ScaleStep::Done, false, None, false),
        ] {
            assert_eq!(may_resize(step, 3, rolls, problem.as_ref()), may, "{step} {rolls} {problem:?}");
        }
    }

    #[test]
    fn a_cluster_that_has_grown_counts_three_founders_at_once() {
        for (recorded, replicas, founders) in [(1, 1, 1), (1, 2, 3), (1, 5, 3), (3, 1, 3), (3, 5, 3), (5, 3, 5)] {
            assert_eq!(founders_of(recorded, replicas), founders, "{recorded} {replicas}");
        }
    }

    #[test]
    fn every_refusal_of_an_eviction_has_its_words() {
        let status = |code| Status::failure("why", "Reason").with_code(code);
        let error = |code| Err(kube_client::Error::Api(status(code).boxed()));
        let why = || "why".to_owned();
        for (answer, expected) in [
            (Ok(Some(Status::success())), Farewell::Granted),
            (Ok(None), Farewell::Granted),
            // More than one disruption budget: HTTP 201, and this in the body.
            (Ok(Some(status(500))), Farewell::Refused(why())),
            (error(409), Farewell::Changed),
            (error(404), Farewell::Changed),
            (error(429), Farewell::NotYet(why())),
            (error(403), Farewell::Refused(why())),
            (error(500), Farewell::Refused(why())),
        ] {
            assert_eq!(farewell(answer).unwrap(), expected);
        }
        assert!(farewell(error(503)).is_err());
    }
}
