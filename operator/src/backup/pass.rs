//! One reconcile of a Backup or a Restore: puts its Job or CronJob in place, and reports its runs.

use std::time::Duration;

use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::Pod;
use kube_client::api::{ListParams, Patch, PatchParams};
use kube_client::core::{ApiResource, DynamicObject};
use kube_client::{Api, Client, ResourceExt as _, Result};
use serde_json::Value;

use headwater_crds::backup::RunStatus;
use headwater_crds::conditions::{RunReason, find};
use headwater_crds::{ConditionStatus, ConditionType, StreamCluster};
use headwater_plan::backup::{OWNER_LABEL, Obstacle, Task, holds_schedules, report, workload};
use headwater_plan::events::Reason;

use super::controller::Runnable;
use crate::clock::now;
use crate::kubernetes::writes::{FIELD_MANAGER, code, error_message, write_status};
use crate::reconciler::claim::Claim;
use crate::reconciler::context::Context;
use crate::reconciler::hold::awaited_restore;
use crate::reconciler::requeue::Next;
use crate::resources::{Platform, drop_nulls, security_context};
use crate::telemetry::metrics::Outcome;

/// Pause while a cluster or a pod is awaited: neither is watched here.
const ACTIVE_POLL: Duration = Duration::from_secs(3);
const DONE: Next = Next { outcome: Outcome::Settled, after: None };

/// # Errors
/// The API server's.
pub(super) async fn reconcile<K: Runnable>(context: &Context, platform: Platform, cached: &K) -> Result<Next> {
    if cached.task().is_finished() {
        return Ok(DONE);
    }
    let (client, namespace) = (&context.client, cached.namespace().unwrap_or_default());
    // The cache may lack the success of a Job that has since been deleted, which would then run again.
    let object = Api::<K>::namespaced(client.clone(), &namespace).get_opt(&cached.name_any()).await?;
    let Some(mut object) = object.filter(|it| it.meta().deletion_timestamp.is_none() && !it.task().is_finished())
    else {
        return Ok(DONE);
    };
    object.drop_failure();
    let task = object.task();
    let cluster = Api::<StreamCluster>::namespaced(client.clone(), &namespace).get_opt(task.cluster).await?;
    if let Some(cluster) = &cluster
        && context.claims.of(cluster).await != Claim::Ours
    {
        let is_claimed = cluster.status.as_ref().is_some_and(|status| status.operator.is_some());
        return Ok(Next::new(Outcome::Settled, if is_claimed { context.resync } else { ACTIVE_POLL }));
    }

    let own = ListParams::default().labels(&format!("{OWNER_LABEL}={}", object.uid().unwrap_or_default()));
    let jobs = Api::<Job>::namespaced(client.clone(), &namespace).list(&own).await?.items;
    let mut obstacle = None;
    if task.schedule.is_some() || jobs.is_empty() {
        obstacle = match wanted(context, platform, &task, cluster) {
            Ok(manifest) if task.schedule.is_some() => apply_schedule(client, &namespace, &task, manifest).await?,
            Ok(manifest) => apply(client, &namespace, &task, &manifest).await?,
            Err(obstacle) => Some(obstacle),
        };
        if task.schedule.is_none() && obstacle.is_none() {
            return Ok(Next::new(Outcome::Progressing, ACTIVE_POLL));
        }
    }
    // After the Jobs, so that a finished Job's pod has its result.
    let pods = Api::<Pod>::namespaced(client.clone(), &namespace).list(&own).await?.items;
    let status = report(&task, obstacle, &jobs, &pods, now());
    publish(context, &object, &task.status, &status).await?;
    let holds = |kind| find(&status.conditions, kind).is_some_and(|found| found.status == ConditionStatus::True);
    Ok(match (holds(ConditionType::Reconciling), holds(ConditionType::Stalled)) {
        (true, _) => Next::new(Outcome::Progressing, ACTIVE_POLL),
        (false, true) => Next::new(Outcome::Stalled, context.resync),
        (false, false) => Next::new(Outcome::Settled, context.resync),
    })
}

fn wanted(
    context: &Context,
    platform: Platform,
    task: &Task<'_>,
    cluster: Option<StreamCluster>,
) -> Result<Value, Obstacle> {
    let Some(mut cluster) = cluster else {
        return Err((
            RunReason::ClusterNotFound,
            format!("StreamCluster {} does not exist in this namespace", task.cluster),
        ));
    };
    platform.add_defaults(&mut cluster.spec);
    let mut manifest = workload(task, &cluster, &context.node_image, &security_context(&cluster.spec))?;
    drop_nulls(&mut manifest);
    Ok(manifest)
}

/// Applies the CronJob, suspended while the cluster is being restored.
async fn apply_schedule(
    client: &Client,
    namespace: &str,
    task: &Task<'_>,
    mut manifest: Value,
) -> Result<Option<Obstacle>> {
    let restore = awaited_restore(client, namespace, |restore| holds_schedules(restore, task.cluster)).await?;
    if restore.is_some() {
        manifest["spec"]["suspend"] = true.into();
    }
    let held = restore
        .map(|name| (RunReason::AwaitingRestore, format!("suspended until Restore {name} succeeds or is deleted")));
    Ok(apply(client, namespace, task, &manifest).await?.or(held))
}

/// Applies the Job or CronJob, unless its name belongs to another.
async fn apply(client: &Client, namespace: &str, task: &Task<'_>, manifest: &Value) -> Result<Option<Obstacle>> {
    let resource =
        if task.schedule.is_some() { ApiResource::erase::<CronJob>(&()) } else { ApiResource::erase::<Job>(&()) };
    let api = Api::<DynamicObject>::namespaced_with(client.clone(), namespace, &resource);
    let (kind, name) = (&resource.kind, task.workload_name());
    if let Some(existing) = api.get_opt(&name).await?
        && !existing.owner_references().iter().any(|owner| manifest["metadata"]["labels"][OWNER_LABEL] == owner.uid)
    {
        return Ok(Some((RunReason::NameTaken, format!("{kind} {name} exists and does not belong to this object"))));
    }
    match api.patch(&name, &PatchParams::apply(FIELD_MANAGER).force(), &Patch::Apply(manifest)).await {
        Err(error) if matches!(code(&error), Some(400 | 403 | 422)) => {
            Ok(Some((RunReason::Refused, error_message(&error))))
        }
        other => other.map(|_| None),
    }
}

async fn publish<K: Runnable>(context: &Context, object: &K, old: &RunStatus, new: &RunStatus) -> Result<()> {
    if old == new {
        return Ok(());
    }
    write_status(&context.client, object, new).await?;
    context.metrics.status_written(K::KIND);
    let about = object.object_ref(&());
    if let Some(run) = new.last_success.as_ref().filter(|_| old.last_success != new.last_success) {
        let id = run.id.as_ref().map(|id| format!(": backup {id}")).unwrap_or_default();
        context.events.publish(&about, Reason::RunSucceeded, format!("Job {} succeeded{id}", run.job)).await;
    }
    if let Some(run) = new.last_failure.as_ref().filter(|_| old.last_failure != new.last_failure) {
        let note = format!("Job {} failed: {}: {}", run.job, run.reason, run.message);
        context.events.publish(&about, Reason::RunFailed, note).await;
    }
    Ok(())
}
