//! One reconcile of a Backup or a Restore: puts its Job or CronJob in place, and reports its runs.

use std::time::Duration;

use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::Pod;
use kube_client::api::{ListParams, Patch, PatchParams};
use kube_client::core::{ApiResource, DynamicObject};
use kube_client::{Api, Client, ResourceExt as _, Result};
use serde_json::Value;

use headwater_crds::backup::RunStatus;
use headwater_crds::conditions::RunReason;
use headwater_crds::{ConditionType, StreamCluster};
use headwater_plan::backup::{
    OWNER_LABEL, Obstacle, Task, awaited_account, ran_before_its_account, report, report_held, skipped_note, workload,
};
use headwater_plan::conditions::holding;
use headwater_plan::events::Reason;

use super::controller::Runnable;
use super::restores;
use crate::clock::now;
use crate::kubernetes::definitions::storable;
use crate::kubernetes::writes::{FIELD_MANAGER, code, error_message, write_status};
use crate::reconciler::claim::Claim;
use crate::reconciler::context::Context;
use crate::reconciler::requeue::Next;
use crate::resources::{Platform, drop_nulls, security_context};
use crate::telemetry::metrics::{Kind, Outcome};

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
    let restored_into = cluster.as_ref().filter(|_| K::KIND == Kind::Restore);
    let accounts = restored_into.map(|cluster| restores::accounts(context, cluster)).unwrap_or_default();
    let hold = match cluster.as_ref().filter(|_| task.schedule.is_some()) {
        Some(cluster) => restores::hold(context, &task, cluster).await?,
        None => None,
    };
    let mut obstacle = None;
    if task.schedule.is_some() || jobs.is_empty() {
        obstacle = match wanted(context, platform, &task, cluster) {
            Ok(mut manifest) => {
                if hold.is_some() {
                    manifest["spec"]["suspend"] = true.into();
                }
                match awaited_account(&accounts) {
                    None => apply(client, &namespace, &task, &manifest).await?,
                    waiting => waiting,
                }
            }
            Err(obstacle) => Some(obstacle),
        };
        if task.schedule.is_none() && obstacle.is_none() {
            return Ok(Next::new(Outcome::Progressing, ACTIVE_POLL));
        }
    }
    // After the Jobs, so that a finished Job's pod has its result.
    let pods = Api::<Pod>::namespaced(client.clone(), &namespace).list(&own).await?.items;
    if let Some(job) = jobs.iter().find(|job| ran_before_its_account(&task, job, &pods, &accounts)) {
        restores::retry(context, job).await?;
        return Ok(Next::new(Outcome::Progressing, ACTIVE_POLL));
    }
    let status = match hold.filter(|_| obstacle.is_none()) {
        Some(hold) => report_held(&task, hold, &jobs, &pods, now()),
        None => report(&task, obstacle, &jobs, &pods, now()),
    };
    let status = storable(&K::kind(&()), status);
    publish(context, &object, &task.status, &status, &pods).await?;
    let holds = |kind| holding(&status.conditions, kind).is_some();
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
            format!(
                "StreamCluster {} does not exist in this namespace; create it here, or check spec.clusterRef.name",
                task.cluster
            ),
        ));
    };
    platform.add_defaults(&mut cluster.spec);
    let mut manifest = workload(task, &cluster, &context.node_image, &security_context(&cluster.spec))?;
    drop_nulls(&mut manifest);
    Ok(manifest)
}

/// Applies the Job or CronJob, unless its name belongs to another.
async fn apply(client: &Client, namespace: &str, task: &Task<'_>, manifest: &Value) -> Result<Option<Obstacle>> {
    let resource =
        if task.schedule.is_some() { ApiResource::erase::<CronJob>(&()) } else { ApiResource::erase::<Job>(&()) };
    let api = Api::<DynamicObject>::namespaced_with(client.clone(), namespace, &resource);
    let (kind, name) = (&resource.kind, task.workload_name());
    let existing = api.get_opt(&name).await?;
    if let Some(existing) = &existing
        && !existing.owner_references().iter().any(|owner| manifest["metadata"]["labels"][OWNER_LABEL] == owner.uid)
    {
        return Ok(Some((RunReason::NameTaken, format!("{kind} {name} exists and does not belong to this object"))));
    }
    let mut manifest = manifest.clone();
    if let Some(version) = existing.and_then(|existing| existing.metadata.resource_version) {
        // One that is orphaned in between must not get its owner back.
        manifest["metadata"]["resourceVersion"] = version.into();
    }
    match api.patch(&name, &PatchParams::apply(FIELD_MANAGER).force(), &Patch::Apply(manifest)).await {
        Err(error) if matches!(code(&error), Some(400 | 403 | 422)) => {
            Ok(Some((RunReason::Refused, error_message(&error))))
        }
        other => other.map(|_| None),
    }
}

async fn publish<K: Runnable>(
    context: &Context,
    object: &K,
    old: &RunStatus,
    new: &RunStatus,
    pods: &[Pod],
) -> Result<()> {
    if old == new {
        return Ok(());
    }
    write_status(&context.client, object, new).await?;
    context.metrics.status_written(K::KIND);
    let about = object.object_ref(&());
    if let Some(run) = new.last_success.as_ref().filter(|_| old.last_success != new.last_success) {
        let found = match &run.id {
            Some(id) => format!(": backup {id}"),
            None if run.no_backup == Some(true) => ": there is no backup to restore".to_owned(),
            None => String::new(),
        };
        let note = format!("Job {} succeeded{found}{}", run.job, skipped_note(pods));
        context.events.publish(&about, Reason::RunSucceeded, note).await;
    }
    if let Some(run) = new.last_failure.as_ref().filter(|_| old.last_failure != new.last_failure) {
        let note = format!("Job {} failed: {}: {}", run.job, run.reason, run.message);
        context.events.publish(&about, Reason::RunFailed, note).await;
    }
    Ok(())
}
