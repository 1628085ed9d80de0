//! Watches StreamClusters and their Kubernetes objects, polls their nodes, and publishes their status.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt as _};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{Pod, Service, ServiceAccount};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube_client::core::PartialObjectMeta;
use kube_client::{Api, Resource as _, ResourceExt as _};
use kube_runtime::controller::{Action, Config, Controller};
use kube_runtime::reflector::{self, ObjectRef};
use kube_runtime::{Predicate as _, WatchStreamExt as _, predicates, watcher};
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::{debug, info};

use headwater_crds::{ConditionStatus, ConditionType, StreamCluster, StreamClusterStatus};
use headwater_plan::cluster::{TokenProblem, node_status};
use headwater_plan::events::Reason;

use crate::clock::now;
use crate::cluster::pass;
use crate::kubernetes::watches::{self, Guarded};
use crate::kubernetes::writes::{Namespaced, write_status, write_status_at};
use crate::reconciler::claim::Claim;
use crate::reconciler::context::Context;
use crate::reconciler::failure_condition::Reported as _;
use crate::reconciler::requeue::{Next, no_error, readable, within};
use crate::resources::{self, Platform};
use crate::stop::{stopped_before_sync, until_stopped};
use crate::telemetry::metrics::{Kind, Outcome};

/// Clusters reconciled at a time.
const CONCURRENCY: u16 = 8;
/// The poll interval while a node is missing or an administrator is needed.
const ACTIVE_POLL: Duration = Duration::from_secs(4);
/// The poll interval of a healthy cluster, so that any fault reaches its status within 10 s.
pub(crate) const IDLE_POLL: Duration = Duration::from_secs(7);
/// The poll interval of a cluster that another operator manages.
const UNMANAGED_POLL: Duration = Duration::from_secs(10);
/// The pause after this operator has claimed a cluster.
const AFTER_CLAIM: Duration = Duration::from_millis(100);
/// Shortest pause between two writes that change only the wording of messages.
const WORDING_PAUSE: Duration = Duration::from_secs(60);
/// Longest reconcile.
const DEADLINE: Duration = Duration::from_secs(20);

/// Runs until `stop`, then until running reconciles have ended.
pub(crate) async fn run(context: Arc<Context>, stop: watch::Receiver<bool>) {
    let platform = tokio::select! {
        platform = crate::cluster::detect::platform(&context.quick) => platform,
        () = until_stopped(stop.clone()) => return,
    };
    let (reader, writer) = reflector::store();
    let events = watches::watch(context.api::<Guarded<StreamCluster>>(), watcher::Config::default()).reflect(writer);
    let objects = watches::stored_objects(events, reader.clone()).predicate_filter(
        predicates::generation.combine(predicates::annotations),
        kube_runtime::PredicateConfig::default(),
    );
    Controller::for_stream(objects, reader.clone())
        .with_config(Config::default().concurrency(CONCURRENCY))
        .watches_stream(parts::<Pod>(&context), |pod| cluster_of(&pod))
        .watches_stream(parts::<StatefulSet>(&context), drifted(&context))
        .watches_stream(parts::<Service>(&context), drifted(&context))
        .watches_stream(parts::<ServiceAccount>(&context), drifted(&context))
        .watches_stream(parts::<PodDisruptionBudget>(&context), drifted(&context))
        .watches_stream(parts::<NetworkPolicy>(&context), drifted(&context))
        .graceful_shutdown_on(until_stopped(stop.clone()))
        .run(move |cluster, context| reconcile(cluster, context, platform), no_error, context)
        .take_until(stopped_before_sync(stop, reader))
        .for_each(|ended| async move {
            if let Err(error) = ended {
                debug!(%error, "cluster controller");
            }
        })
        .await;
}

/// Watches one kind of the objects that the operator creates for clusters, for changes and deletions.
fn parts<K: Namespaced + Send + 'static>(
    context: &Context,
) -> impl Stream<Item = watcher::Result<PartialObjectMeta<K>>> + Send + 'static {
    let (label, value) = resources::MANAGED_BY;
    let ours = watcher::Config::default().labels(&format!("{label}={value}"));
    watches::watch(context.api::<PartialObjectMeta<K>>(), ours).touched_objects()
}

/// The cluster that an object belongs to.
fn cluster_of<K>(part: &PartialObjectMeta<K>) -> Option<ObjectRef<Guarded<StreamCluster>>> {
    let metadata = &part.metadata;
    let cluster = metadata.labels.as_ref()?.get(resources::CLUSTER_LABEL)?;
    Some(ObjectRef::new(cluster).within(metadata.namespace.as_deref()?))
}

/// Like [`cluster_of`], but also makes the next reconcile apply the cluster's objects again, because one has changed.
fn drifted<K>(
    context: &Arc<Context>,
) -> impl Fn(PartialObjectMeta<K>) -> Option<ObjectRef<Guarded<StreamCluster>>> + Send + Sync + 'static {
    let context = Arc::clone(context);
    move |part| {
        for owner in part.metadata.owner_references.iter().flatten() {
            context.note(&owner.uid, |note| note.applied = None);
        }
        cluster_of(&part)
    }
}

async fn reconcile(
    cluster: Arc<Guarded<StreamCluster>>,
    context: Arc<Context>,
    platform: Platform,
) -> Result<Action, Infallible> {
    let Some(cluster) = readable(&context, Kind::StreamCluster, &cluster) else {
        return Ok(Action::requeue(context.resync));
    };
    Ok(within(DEADLINE, &context, cluster, poll(&context, cluster, platform)).await)
}

async fn poll(context: &Context, watched: &StreamCluster, platform: Platform) -> kube_client::Result<Next> {
    let clusters: Api<StreamCluster> =
        Api::namespaced(context.client.clone(), &watched.namespace().unwrap_or_default());
    // The watch cache may lack the latest status write.
    let cluster = clusters.get_opt(&watched.name_any()).await?;
    let Some(mut cluster) = cluster.filter(|cluster| cluster.metadata.deletion_timestamp.is_none()) else {
        return Ok(Next { outcome: Outcome::Settled, after: None });
    };
    cluster.drop_failure();
    platform.add_defaults(&mut cluster.spec);
    let cluster = &cluster;
    match context.claims.of(cluster).await {
        Claim::Ours => {}
        Claim::Free => return claim(context, cluster).await,
        Claim::Theirs(other) => return leave_to_other(context, cluster, &other).await,
    }
    if cluster.spec.external.is_none() {
        Box::pin(crate::cluster::replace::reconcile(context, cluster)).await;
        return Box::pin(pass::reconcile(context, cluster)).await;
    }
    let observation = context.observer.poll(cluster).await;
    observation.check()?;
    if matches!(observation.token, Err(TokenProblem::Refused(_))) && context.tenure.holds() {
        // The nodes may have loaded our token by now. Requesting a fence tests that, and the result shows in the next
        // poll.
        if let Err(error) = context.observer.fence(&observation).await {
            debug!(cluster = %cluster.name_any(), %error, "the token is still refused");
        }
    }
    let generation = cluster.metadata.generation.unwrap_or(0);
    let published = cluster.status.as_ref();
    let mut computed =
        node_status::report(generation, &observation.answers, observation.token.as_ref().copied(), published, now());
    // External nodes have failure domains only if they were started with them.
    let spread = Box::pin(crate::cluster::topology::reconcile(context, cluster, &observation, false)).await.condition;
    computed.conditions.extend(Some(spread).filter(|spread| spread.status != ConditionStatus::Unknown));
    computed.conditions.extend(observation.cluster_warnings(cluster));
    computed.conditions.extend(Box::pin(context.observer.floor_warning(&observation, cluster)).await);
    let outcome = outcome(&computed);
    publish(context, cluster, computed).await?;
    Ok(Next::new(outcome, if outcome == Outcome::Settled { IDLE_POLL } else { ACTIVE_POLL }))
}

/// Records in the status that this operator manages the cluster. That must precede any other action.
async fn claim(context: &Context, cluster: &StreamCluster) -> kube_client::Result<Next> {
    if context.tenure.holds() {
        let operator = Some(context.claims.ours().to_owned());
        let status = StreamClusterStatus { operator, ..cluster.status.clone().unwrap_or_default() };
        write_status_at(&context.client, cluster, &status).await?;
        info!(cluster = %cluster.name_any(), namespace = cluster.namespace(), "this operator now manages the cluster");
    }
    Ok(Next::new(Outcome::Progressing, AFTER_CLAIM))
}

async fn leave_to_other(context: &Context, cluster: &StreamCluster, other: &str) -> kube_client::Result<Next> {
    let uid = cluster.uid().unwrap_or_default();
    let reported = context.note(&uid, |note| note.other_operator.clone());
    if reported.as_deref() != Some(other) {
        let ours = context.claims.ours();
        let note = format!("the operator {other} manages this cluster; {ours} ignores it while that operator runs");
        context.events.publish(&cluster.object_ref(&()), Reason::LeftToAnother, note).await;
        context.note(&uid, |note| note.other_operator = Some(other.to_owned()));
    }
    Ok(Next::new(Outcome::Settled, UNMANAGED_POLL))
}

pub(crate) fn outcome(status: &StreamClusterStatus) -> Outcome {
    let is = |kind: ConditionType| {
        headwater_crds::conditions::find(&status.conditions, kind)
            .is_some_and(|condition| condition.status == ConditionStatus::True)
    };
    if is(ConditionType::Stalled) {
        Outcome::Stalled
    } else if is(ConditionType::Reconciling) {
        Outcome::Blocked
    } else {
        Outcome::Settled
    }
}

async fn publish(context: &Context, cluster: &StreamCluster, computed: StreamClusterStatus) -> kube_client::Result<()> {
    let published = cluster.status.clone().unwrap_or_default();
    let uid = cluster.uid().unwrap_or_default();
    let recently = context.note(&uid, |note| note.status_written.is_some_and(|at| at.elapsed() < WORDING_PAUSE));
    if published == computed || (!node_status::differs(&published, &computed) && recently) {
        return Ok(());
    }
    let written = write_status(&context.client, cluster, &computed).await;
    Box::pin(super::fallback::after(written, context, cluster, &computed)).await?;
    context.metrics.status_written(Kind::StreamCluster);
    context.note(&uid, |note| note.status_written = Some(Instant::now()));
    for node in &computed.nodes {
        let before = published.nodes.iter().find(|before| before.url == node.url);
        let Some(before) = before.filter(|before| before.reachable != node.reachable) else {
            continue;
        };
        let name = node.name.as_deref().or(before.name.as_deref()).unwrap_or(&node.url);
        let (reason, note) = if node.reachable {
            (Reason::NodeReachable, format!("{name} answers again"))
        } else {
            let why = node.message.as_deref().unwrap_or_default();
            (Reason::NodeUnreachable, format!("{name} does not answer: {why}"))
        };
        context.events.publish(&cluster.object_ref(&()), reason, note).await;
    }
    Ok(())
}
