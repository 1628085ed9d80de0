//! Gathers what the decisions about a Restore need, and acts on them.

use k8s_openapi::api::batch::v1::Job;
use kube_client::api::{DeleteParams, Preconditions};
use kube_client::{Api, ResourceExt as _, Result};

use headwater_crds::conditions::{RunReason, find};
use headwater_crds::{Account, ConditionType, KeyValue, ObjectStore, Stream, StreamCluster, StreamStatus};
use headwater_plan::backup::{ClusterContents, Hold, Task, holds_schedules, is_stalled, schedule_hold};

use crate::observer::ClusterKey;
use crate::reconciler::context::Context;
use crate::reconciler::hold::restores;
use crate::reconciler::inputs::{Input, Objects};

/// The hold on a scheduled task. The nodes are asked only while a Restore is stalled.
///
/// # Errors
/// The API server's.
pub(super) async fn hold(context: &Context, task: &Task<'_>, cluster: &StreamCluster) -> Result<Option<Hold>> {
    let restores = restores(&context.client, &cluster.namespace().unwrap_or_default()).await?;
    let needs_contents = restores.iter().any(|restore| holds_schedules(restore, task.cluster) && is_stalled(restore));
    let contents = if needs_contents { Box::pin(contents(context, cluster)).await } else { None };
    Ok(schedule_hold(task, &restores, contents.as_ref()))
}

async fn contents(context: &Context, cluster: &StreamCluster) -> Option<ClusterContents> {
    let observation = context.observer.poll(cluster).await;
    let streams = context.observer.inventory(&observation).await?;
    let awaiting = context.access.of(&observation.key).ok().and_then(|objects| {
        awaiting(&objects, |it: &Stream| it.status.as_ref())
            .or_else(|| awaiting(&objects, |it: &KeyValue| it.status.as_ref()))
            .or_else(|| awaiting(&objects, |it: &ObjectStore| it.status.as_ref()))
    });
    Some(ClusterContents { streams, has_messages: observation.has_messages(), awaiting })
}

/// Kind and name of the first object of this kind that waits for a Restore.
fn awaiting<K: Input>(objects: &Objects<'_>, status: impl Fn(&K) -> Option<&StreamStatus>) -> Option<String> {
    let waits = |object: &K| {
        let ready = status(object).and_then(|status| find(&status.conditions, ConditionType::Ready));
        ready.is_some_and(|ready| ready.reason == RunReason::AwaitingRestore.as_str())
    };
    let name = objects.all::<K>().into_iter().filter(waits).map(|object| object.name_any()).min()?;
    Some(format!("{} {name}", K::kind(&())))
}

/// The cluster's Accounts in the watch cache. If that lacks one, the Job fails and is retried.
pub(super) fn accounts(context: &Context, cluster: &StreamCluster) -> Vec<Account> {
    context.access.of(&ClusterKey::of(cluster)).map(|objects| objects.all()).unwrap_or_default()
}

/// Deletes a failed Job with its pods, so that the next pass creates another.
///
/// # Errors
/// The API server's.
pub(super) async fn retry(context: &Context, job: &Job) -> Result<()> {
    let this_one = Preconditions { uid: job.uid(), resource_version: None };
    let jobs = Api::<Job>::namespaced(context.client.clone(), &job.namespace().unwrap_or_default());
    jobs.delete(&job.name_any(), &DeleteParams::background().preconditions(this_one)).await.map(drop)
}
