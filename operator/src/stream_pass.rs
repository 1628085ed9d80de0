//! One reconcile of one Stream: observe, validate, plan, lint, apply, execute, report.

use std::sync::Arc;
use std::time::Duration;

use kube_client::{Api, Resource as _, ResourceExt as _};
use tokio::time::Instant;
use tracing::{debug, error, info, warn};

use headwater_admin_client::{ClientError, FailureClass};
use headwater_crds::conditions::find;
use headwater_crds::{
    AdoptionPolicy, ClusterOperationType, ConditionType, OperationStatus, Stream, StreamCluster, StreamStatus,
    UpdatePolicy,
};
use headwater_plan::wire::Owner;
use headwater_plan::{
    Desired, Observed, Plan, Step, StreamView, WaitingOn, assemble, lint, plan, render, request, status,
};

use crate::claim::Claim;
use crate::cluster_status::full;
use crate::context::{Context, Refusal};
use crate::events::Reason;
use crate::finalizer::{self, ClusterObject, Finality, Release};
use crate::metrics::{Kind, Outcome};
use crate::news;
use crate::objects::{set_finalizer, write_status};
use crate::observatory::{ClusterKey, Sight, TokenProblem, now};
use crate::reconcile::Next;

/// Pause after a step, before looking at what it did.
const AFTER_STEP: Duration = Duration::from_millis(400);
/// Pause while something is on its way or awaited.
const IN_MOTION: Duration = Duration::from_secs(2);
/// Pause while the cluster object is missing; its appearance triggers a reconcile anyway.
const WITHOUT_CLUSTER: Duration = Duration::from_secs(15);
/// How long a refused step is not tried again, as long as it stays the same step.
const REFUSED_PAUSE: Duration = Duration::from_secs(60);
/// How old the nodes' answers may be for a stream about which nothing is to be done. Its cluster's own looks are closer.
const GLANCE_MAX_AGE: Duration = Duration::from_secs(12);

/// One reconcile. Everything but the finalizer follows from the plan.
///
/// # Errors
/// The API server's; a node's failure is part of what is reported.
pub(crate) async fn reconcile(context: &Context, stream: &Stream) -> kube_client::Result<Next> {
    let uid = stream.uid().unwrap_or_default();
    if context.note(&uid, |note| std::mem::take(&mut note.is_settled))
        && let Some(next) = Box::pin(Pass::new(context, stream).glance()).await?
    {
        return Ok(next);
    }
    Box::pin(look(context, stream)).await
}

/// Everything is seen anew, and what is due is done.
async fn look(context: &Context, stream: &Stream) -> kube_client::Result<Next> {
    let cluster = find_cluster(context, stream).await?;
    if let Some(cluster) = &cluster
        && context.claims.of(cluster).await != Claim::Ours
    {
        // Another operator keeps it; or this one is about to write down that it does, which brings the stream back here.
        return Ok(Next::new(Outcome::Settled, context.resync));
    }
    let object = cluster.as_ref().map_or(ClusterObject::Gone, |_| ClusterObject::Present);
    if let Some(next) = settle_finalizer(context, stream, finalizer::decide(stream, object)).await? {
        return Ok(next);
    }
    let pass = Pass::new(context, stream);
    let desired = match Desired::from_stream(stream) {
        Ok(desired) => desired,
        Err(problems) => {
            let computed = status::invalid(pass.generation(), &problems, pass.published(), now());
            pass.publish(computed).await?;
            return Ok(Next::new(Outcome::Stalled, context.resync));
        }
    };
    let Some(cluster) = cluster else {
        return pass.without_cluster().await;
    };

    let sight = context.observatory.look(&cluster).await;
    let observed = pass.observe(&desired, &cluster, &sight).await;
    let planned = pass.plan(&desired, &observed);
    let computed = sight.stream_status(&desired, &observed, &planned, pass.published());

    if let Some(step) = &planned.step {
        return pass.take(step, &desired, &observed, &sight, computed).await;
    }
    if desired.deleting && planned.is_done() {
        return pass.finish_deletion(&desired, &observed).await;
    }
    let computed = if desired.deleting { pass.explain_held(computed, &planned) } else { computed };
    pass.rest(&planned, computed).await
}

/// Says who cannot be asked and why; the cluster itself knows best.
fn explained(entry: StreamView, cluster: &StreamCluster) -> StreamView {
    let conditions = cluster.status.as_ref().map_or(&[][..], |status| &status.conditions);
    match entry {
        StreamView::Unknown { why } => {
            StreamView::Unknown { why: status::cluster_trouble(&cluster.name_any(), conditions).unwrap_or(why) }
        }
        StreamView::Absent | StreamView::Present(_) => entry,
    }
}

/// The StreamCluster that the stream names; one that is being deleted counts as gone.
async fn find_cluster(context: &Context, stream: &Stream) -> kube_client::Result<Option<StreamCluster>> {
    let namespace = stream.namespace().unwrap_or_default();
    let name = &stream.spec.cluster_ref.name;
    let clusters: Api<StreamCluster> = Api::namespaced(context.client.clone(), &namespace);
    let found = clusters.get_opt(name).await?;
    if found.is_none() {
        context.observatory.forget(&ClusterKey { namespace, name: name.clone() });
    }
    Ok(found.filter(|cluster| cluster.metadata.deletion_timestamp.is_none()))
}

/// The other object that owns the stream, where it matters whether that still exists.
fn in_the_way<'a>(desired: &Desired, entry: &'a StreamView) -> Option<&'a Owner> {
    let StreamView::Present(server) = entry else { return None };
    let adopts = desired.adoption == AdoptionPolicy::IfUnowned
        && desired.update != UpdatePolicy::ObserveOnly
        && !desired.deleting
        && !desired.paused;
    server.owner.as_ref().filter(|owner| adopts && !owner.same(&desired.owner))
}

/// Whether the API server says that there is no object of this name. It also answers 404, without a name, where it does not
/// know the kind, as right after its start.
fn says_gone(error: &kube_client::Error, name: &str) -> bool {
    let kube_client::Error::Api(status) = error else { return false };
    status.code == 404 && status.details.as_ref().is_some_and(|details| details.name == name)
}

/// The pod that a roll is about: meanwhile no replica moves to another durability.
fn restarting(cluster: &StreamCluster) -> Option<String> {
    let operation = cluster.status.as_ref()?.operation.as_ref()?;
    operation.pod.clone().filter(|_| operation.r#type == ClusterOperationType::Roll)
}

/// Whether status says, for this generation of the object, why a step was not taken. That stays until one is: if every
/// attempt were announced, `Stalled` would begin anew each time, and nobody would be told of it.
fn explains_refusal(published: Option<&StreamStatus>, generation: i64) -> bool {
    use headwater_crds::Reason::{DeletionBlocked, NoLeader, Refused};
    let conditions = published.map_or(&[][..], |status| &status.conditions);
    find(conditions, ConditionType::Reconciling).is_some_and(|found| {
        found.observed_generation == Some(generation)
            && [Refused, NoLeader, DeletionBlocked].iter().any(|reason| reason.as_str() == found.reason)
    })
}

/// Carries out what the finalizer's rules say; `None` means: go on.
async fn settle_finalizer(context: &Context, stream: &Stream, finality: Finality) -> kube_client::Result<Option<Next>> {
    let again = Some(Next::new(Outcome::Progressing, IN_MOTION));
    let (reason, note) = match finality {
        Finality::Keep | Finality::Delete => return Ok(None),
        Finality::Leave => {
            return Ok(Some(Next { outcome: Outcome::Settled, after: None }));
        }
        Finality::Add | Finality::Drop => {
            // The change triggers the next reconcile; the pause covers a missed watch event.
            set_finalizer(&context.client, stream, finality == Finality::Add).await?;
            return Ok(again);
        }
        Finality::Remove(Release::Retained) => {
            (Reason::DataRetained, "deletionPolicy Retain: the stream and its messages stay on the server")
        }
        Finality::Remove(Release::Forced) => {
            (Reason::FinalizerForced, "forced by annotation: the stream may still be on the server")
        }
        Finality::Remove(Release::ClusterGone) => (
            Reason::ClusterGone,
            "its StreamCluster is gone, so nobody can be asked to delete the stream; its messages stay with the nodes",
        ),
    };
    context.events.publish(&stream.object_ref(&()), reason, note).await;
    set_finalizer(&context.client, stream, false).await?;
    context.forget(&stream.uid().unwrap_or_default());
    Ok(Some(Next { outcome: Outcome::Settled, after: None }))
}

/// One reconcile's object and what it needs at every turn.
struct Pass<'a> {
    context: &'a Context,
    stream: &'a Stream,
    uid: String,
}

impl<'a> Pass<'a> {
    fn new(context: &'a Context, stream: &'a Stream) -> Self {
        Self { context, stream, uid: stream.uid().unwrap_or_default() }
    }

    /// Looks at a stream about which nothing was to be done before, with what is remembered of its cluster. `None` if there
    /// is anything to be done, or awaited, now: that is seen anew first.
    async fn glance(&self) -> kube_client::Result<Option<Next>> {
        let Some(cluster) = self.context.remembered_cluster(self.stream) else { return Ok(None) };
        let keeps = finalizer::decide(self.stream, ClusterObject::Present) == Finality::Keep;
        if !keeps || self.context.claims.of(&cluster).await != Claim::Ours {
            return Ok(None);
        }
        let Ok(desired) = Desired::from_stream(self.stream) else { return Ok(None) };
        let sight = self.context.observatory.look_within(&cluster, GLANCE_MAX_AGE).await;
        let observed = self.observe(&desired, &cluster, &sight).await;
        let planned = self.plan(&desired, &observed);
        let computed = sight.stream_status(&desired, &observed, &planned, self.published());
        if planned.step.is_some() || self.pace(&planned, &computed).outcome != Outcome::Settled {
            return Ok(None);
        }
        self.rest(&planned, computed).await.map(Some)
    }

    async fn observe(&self, desired: &Desired, cluster: &StreamCluster, sight: &Sight) -> Observed {
        let entry = self.context.observatory.entry(sight, &desired.account, &desired.name).await;
        let mut entry = explained(entry, cluster);
        if let Some(owner) = in_the_way(desired, &entry)
            && self.is_gone(owner).await
            && let StreamView::Present(server) = &mut entry
        {
            server.owner = None;
        }
        let mut observed = assemble(&desired.account, &desired.name, &sight.answers, entry, now());
        observed.restarting = restarting(cluster);
        observed
    }

    /// Whether the object that owns the stream does not exist any more. One that cannot be asked for is taken to exist.
    async fn is_gone(&self, owner: &Owner) -> bool {
        let streams: Api<Stream> = Api::namespaced(self.context.quick.clone(), &owner.namespace);
        streams.get_metadata(&owner.name).await.is_err_and(|error| says_gone(&error, &owner.name))
    }

    fn generation(&self) -> i64 {
        self.stream.metadata.generation.unwrap_or(0)
    }

    fn published(&self) -> Option<&StreamStatus> {
        self.stream.status.as_ref()
    }

    async fn without_cluster(&self) -> kube_client::Result<Next> {
        let name = &self.stream.spec.cluster_ref.name;
        let namespace = self.stream.namespace().unwrap_or_default();
        let computed = status::cluster_not_found(self.generation(), name, &namespace, self.published(), now());
        self.publish(computed).await?;
        Ok(Next::new(Outcome::Blocked, WITHOUT_CLUSTER))
    }

    /// The planner's answer, held back where the same step was just refused for good or breaks a rule.
    fn plan(&self, desired: &Desired, observed: &Observed) -> Plan {
        let planned = plan(desired, observed, now());
        if let Err(violations) = lint(desired, observed, &planned, now()) {
            let why: Vec<String> = violations.iter().map(ToString::to_string).collect();
            let why = why.join("; ");
            // A bug of ours: refusing to act is the point of the check.
            error!(stream = %desired.owner, %why, plan = render::plan(&planned), "the planner broke a rule; nothing is done");
            return Plan::wait(vec![WaitingOn::Refused {
                why: format!("the operator's own check refused the plan: {why}"),
            }]);
        }
        let refusal = self.context.note(&self.uid, |note| note.refusal.clone());
        match (refusal, &planned.step) {
            (Some(refusal), Some(step)) if refusal.step == *step && refusal.at.elapsed() < REFUSED_PAUSE => {
                Plan::wait(vec![WaitingOn::Refused { why: refusal.why }])
            }
            _ => planned,
        }
    }

    /// Writes the step to status, then takes it; one that was not taken before is written once it is.
    async fn take(
        &self,
        step: &Step,
        desired: &Desired,
        observed: &Observed,
        sight: &Arc<Sight>,
        mut computed: StreamStatus,
    ) -> kube_client::Result<Next> {
        if !self.context.tenure.holds() {
            // Another process may lead by now; the lease task is about to end this one.
            return Ok(Next::new(Outcome::Blocked, IN_MOTION));
        }
        let fence = match self.context.observatory.fence(sight).await {
            Ok(fence) => fence,
            Err(error) => return self.not_taken(step, desired, observed, sight, &error).await,
        };
        if let Some(OperationStatus { fence: carried, .. }) = &mut computed.operation {
            *carried = i64::try_from(fence).ok();
        }
        let is_retry = explains_refusal(self.published(), self.generation());
        if !is_retry {
            self.publish(computed.clone()).await?;
        }
        let call = request(step, desired, observed, fence);
        let stream = (desired.account.as_str(), desired.name.as_str());
        match self.context.observatory.send(sight, observed.leader(), stream, &call).await {
            Ok(()) => {
                info!(stream = %desired.owner, step = step.kind(), node = step.node(), fence, "step taken");
                self.context.metrics.step(Kind::Stream, step.kind(), true);
                self.context.note(&self.uid, |note| note.refusal = None);
                let (reason, note) = news::of_step(step, self.published(), self.generation());
                self.context.events.publish(&self.stream.object_ref(&()), reason, note).await;
                if is_retry {
                    self.publish(computed).await?;
                }
                Ok(Next::new(Outcome::Progressing, AFTER_STEP))
            }
            Err(error) => self.not_taken(step, desired, observed, sight, &error).await,
        }
    }

    /// Reports why a step was not taken: for good, or only now.
    async fn not_taken(
        &self,
        step: &Step,
        desired: &Desired,
        observed: &Observed,
        sight: &Sight,
        error: &ClientError,
    ) -> kube_client::Result<Next> {
        let class = error.class();
        warn!(stream = %desired.owner, step = step.kind(), %error, ?class, "step not taken");
        self.context.metrics.step(Kind::Stream, step.kind(), false);
        let full = full(&sight.answers);
        let (waiting, next) = match class {
            // What we planned from is old: look again before saying anything.
            FailureClass::Overtaken | FailureClass::NotFound => {
                return Ok(Next::new(Outcome::Progressing, AFTER_STEP));
            }
            FailureClass::Transient => {
                let why = format!("{} was not taken: {error}", render::step(step));
                (WaitingOn::Leader { why }, Next::new(Outcome::Blocked, IN_MOTION))
            }
            // Its cluster asks again, and another answer brings the stream back here.
            FailureClass::Credentials => {
                let missing = match &sight.token {
                    Err(TokenProblem::NotFound(why)) => format!("{why}; so "),
                    Ok(()) | Err(TokenProblem::Refused(_)) => String::new(),
                };
                let why = format!("{missing}{error}");
                (WaitingOn::Refused { why }, Next::new(Outcome::Stalled, self.context.resync))
            }
            // The same goes for room.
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
        let held = Plan::wait(vec![waiting]);
        let computed = sight.stream_status(desired, observed, &held, self.published());
        let computed = if desired.deleting { self.explain_held(computed, &held) } else { computed };
        self.publish(computed).await?;
        Ok(next)
    }

    /// The stream is gone from the server, or was never ours: the object may go.
    async fn finish_deletion(&self, desired: &Desired, observed: &Observed) -> kube_client::Result<Next> {
        let (reason, note) = match &observed.stream {
            StreamView::Present(server) => (
                Reason::DataRetained,
                match &server.owner {
                    Some(owner) if !owner.same(&desired.owner) => {
                        format!("the stream on the server belongs to {owner}, and stays")
                    }
                    _ => "the stream on the server is not this object's, and stays".to_owned(),
                },
            ),
            StreamView::Absent | StreamView::Unknown { .. } => {
                (Reason::StreamDeleted, "the stream is gone from the server".to_owned())
            }
        };
        self.context.events.publish(&self.stream.object_ref(&()), reason, note).await;
        set_finalizer(&self.context.client, self.stream, false).await?;
        self.context.forget(&self.uid);
        Ok(Next { outcome: Outcome::Settled, after: None })
    }

    /// A deletion that cannot go on names its way out.
    fn explain_held(&self, mut computed: StreamStatus, planned: &Plan) -> StreamStatus {
        let why: Vec<String> = planned.waiting.iter().map(ToString::to_string).collect();
        news::hold_deletion(&mut computed, &why.join("; "), self.generation(), self.published(), now());
        computed
    }

    /// Nothing is to be done now: says so, and when to look again.
    async fn rest(&self, planned: &Plan, computed: StreamStatus) -> kube_client::Result<Next> {
        let next = self.pace(planned, &computed);
        self.publish(computed).await?;
        self.context.note(&self.uid, |note| note.is_settled = next.outcome == Outcome::Settled);
        Ok(next)
    }

    /// When to look again.
    fn pace(&self, planned: &Plan, computed: &StreamStatus) -> Next {
        let idle = |waiting: &WaitingOn| matches!(waiting, WaitingOn::DriftIgnored { .. } | WaitingOn::Paused);
        if planned.stalled().is_some() {
            Next::new(Outcome::Stalled, self.context.resync)
        } else if planned.waiting.iter().any(|waiting| !idle(waiting)) {
            Next::new(Outcome::Blocked, IN_MOTION)
        } else if computed.replicas.iter().any(|replica| !replica.phase.serves()) {
            Next::new(Outcome::Progressing, IN_MOTION)
        } else {
            Next::new(Outcome::Settled, self.context.resync)
        }
    }

    /// Writes the status if that is due, and tells what changed.
    async fn publish(&self, mut computed: StreamStatus) -> kube_client::Result<()> {
        let published = self.published().cloned().unwrap_or_default();
        self.context.events.publish_recoveries(&self.stream.object_ref(&()), &published, &mut computed).await;
        let written = self.context.note(&self.uid, |note| note.status_written);
        let since_ms = written.map_or(i64::MAX, |at| i64::try_from(at.elapsed().as_millis()).unwrap_or(i64::MAX));
        if !status::write_due(&published, &computed, since_ms) {
            debug!(stream = %self.stream.name_any(), "status not due");
            return Ok(());
        }
        write_status(&self.context.client, self.stream, &computed).await?;
        self.context.metrics.status_written(Kind::Stream);
        self.context.note(&self.uid, |note| note.status_written = Some(Instant::now()));
        for (reason, note) in news::between(&published, &computed) {
            self.context.events.publish(&self.stream.object_ref(&()), reason, note).await;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use headwater_plan::ServerStream;

    use super::*;

    #[test]
    fn why_a_step_was_not_taken_stays_in_status_until_one_is() {
        let manifest = serde_json::json!({
            "apiVersion": "headwater.dev/v1alpha1",
            "kind": "Stream",
            "metadata": {"name": "s", "namespace": "n", "generation": 2},
            "spec": {},
        });
        let stream: Stream = serde_json::from_value(manifest).unwrap();
        let desired = Desired::from_stream(&stream).unwrap();
        let observed = assemble(&desired.account, &desired.name, &[], StreamView::Absent, now());
        let said = |waiting| status::report(&desired, &observed, &Plan::wait(vec![waiting]), None, now());

        let refused = said(WaitingOn::Refused { why: "no room".to_owned() });
        assert!(explains_refusal(Some(&refused), 2));
        assert!(!explains_refusal(Some(&refused), 3), "the spec has changed, and with it the step");
        let mut deleting = refused;
        news::hold_deletion(&mut deleting, "no room", 2, None, now());
        assert!(explains_refusal(Some(&deleting), 2));
        assert!(explains_refusal(Some(&said(WaitingOn::Leader { why: "it was not taken".to_owned() })), 2));

        let few = said(WaitingOn::TooFewNodes { have: 1, need: 3 });
        assert!(!explains_refusal(Some(&few), 2), "no step was tried");
        assert!(!explains_refusal(None, 2));
    }

    /// What is done about a stream that `nat` of the UID `old` made with many settings, for another manifest.
    fn next_for(metadata: &str, spec: &str, status: &str, is_owned: bool) -> String {
        let wish = |text: &str| {
            let manifest = format!("apiVersion: headwater.dev/v1alpha1\nkind: Stream\n{text}");
            Desired::from_stream(&serde_yaml::from_str(&manifest).unwrap()).unwrap()
        };
        let old = wish(
            "metadata: {name: nat, namespace: default, uid: old}
spec: {subjects: [ad.>, ae.>], maxMsgs: 1000, maxAge: 1h, discard: new, replicas: 3}",
        );
        let server = ServerStream {
            config: old.new_config().unwrap().clone(),
            owner: is_owned.then(|| old.owner.clone()),
            generation: 1,
            created: "2026-01-01T00:00:00Z".to_owned(),
        };
        let desired =
            wish(&format!("metadata: {{namespace: default, {metadata}}}\nspec: {{{spec}}}\nstatus: {{{status}}}"));
        let observed = assemble(&desired.account, &desired.name, &[], StreamView::Present(server), now());
        let planned = plan(&desired, &observed, now());
        lint(&desired, &observed, &planned, now()).unwrap();
        render::plan(&planned)
    }

    #[test]
    fn an_object_that_was_applied_again_takes_its_stream_over_as_it_is() {
        const APPLIED: &str =
            "lastApplied: {configHash: x, time: '2026-01-01T00:00:01Z', created: '2026-01-01T00:00:00Z'}";
        let again = |spec| next_for("name: nat, uid: new", spec, "", true);
        let texts = [
            again(""),
            again("maxMsgs: 5"),
            again("maxMsgs: 5, replicas: 5"),
            again("maxMsgs: 5, updatePolicy: CreateOnly"),
            again("storage: memory"),
            again("adoptionPolicy: Never"),
            // These manage it already.
            next_for("name: nat, uid: old", "replicas: 3, discard: new, maxAge: 1h", "", true),
            next_for("name: nat, uid: new", "replicas: 3, discard: new, maxAge: 1h", APPLIED, true),
            // And these have another name.
            next_for("name: nat2, uid: new", "name: nat", "", true),
            next_for("name: nat2, uid: new", "name: nat", "", false),
        ];
        insta::assert_snapshot!(texts.concat(), @r#"
        do adopt the stream: nothing changes
        do adopt the stream: max_msgs 1000 → 5
        do adopt the stream: max_msgs 1000 → 5
        do adopt the stream: nothing changes
        wait: storage is file and cannot become memory; correct the manifest, or delete the stream to create it anew
        wait: the stream was there before; set adoptionPolicy: IfUnowned to take it over, or use another name
        do update at generation 1: subjects ["ad.>","ae.>"] → ["nat"], max_msgs 1000 → -1
        do update at generation 1: subjects ["ad.>","ae.>"] → ["nat"], max_msgs 1000 → -1
        wait: the stream belongs to default/nat; delete that object, use another name, or set adoptionPolicy: Always
        do adopt the stream: nothing changes
        "#);
    }

    #[test]
    fn only_a_404_that_names_the_object_says_that_it_is_gone() {
        let said = |code: u16, details: serde_json::Value| {
            let status = serde_json::json!({"status": "Failure", "code": code, "details": details});
            kube_client::Error::Api(serde_json::from_value(status).unwrap())
        };
        let named = serde_json::json!({"name": "nat", "group": "headwater.dev", "kind": "streams"});
        assert!(says_gone(&said(404, named.clone()), "nat"));
        assert!(!says_gone(&said(403, named.clone()), "nat"), "nobody who may not look knows");
        assert!(!says_gone(&said(500, named), "nat"));
        assert!(!says_gone(&said(404, serde_json::json!({})), "nat"), "the kind is not known");
        assert!(!says_gone(&said(404, serde_json::Value::Null), "nat"));
        assert!(!says_gone(&kube_client::Error::LinesCodecMaxLineLengthExceeded, "nat"));
    }

    #[test]
    fn the_owner_is_asked_for_only_where_that_decides() {
        let wish = |name: &str, spec: serde_json::Value| {
            let manifest = serde_json::json!({
                "apiVersion": "headwater.dev/v1alpha1",
                "kind": "Stream",
                "metadata": {"name": name, "namespace": "default", "uid": name},
                "spec": spec,
            });
            Desired::from_stream(&serde_json::from_value(manifest).unwrap()).unwrap()
        };
        let nat = wish("nat", serde_json::json!({}));
        let owned_by = |owner| {
            let config = nat.new_config().unwrap().clone();
            StreamView::Present(ServerStream { config, owner, generation: 1, created: String::new() })
        };
        let entry = owned_by(Some(nat.owner.clone()));
        let asks = |wish: &Desired| in_the_way(wish, &entry).is_some();
        assert!(asks(&wish("nat2", serde_json::json!({"name": "nat"}))));
        assert!(!asks(&nat));
        for spec in [
            serde_json::json!({"name": "nat", "adoptionPolicy": "Always"}),
            serde_json::json!({"name": "nat", "adoptionPolicy": "Never"}),
            serde_json::json!({"name": "nat", "updatePolicy": "ObserveOnly"}),
        ] {
            assert!(!asks(&wish("nat2", spec)));
        }
        assert_eq!(in_the_way(&wish("nat2", serde_json::json!({"name": "nat"})), &owned_by(None)), None);
    }
}
