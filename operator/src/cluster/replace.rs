//! `rollout.replaceAfter`: replaces pods on dead Kubernetes nodes unattended.

use kube_client::{Resource as _, ResourceExt as _};
use tracing::warn;

use headwater_crds::StreamCluster;
use headwater_plan::cluster::pause::Pause;
use headwater_plan::events::Reason;
use headwater_plan::replace::{Trigger, decide};
use headwater_replace::survey;

use crate::clock::now;
use crate::kubernetes::writes::{code, error_message};
use crate::reconciler::context::Context;

/// Replaces at most one pod. A failure becomes an event, so that the rest of the reconcile still runs.
pub(crate) async fn reconcile(context: &Context, cluster: &StreamCluster) {
    let rollout = cluster.spec.rollout();
    let Some(after_ms) =
        rollout.replace_after_ms().filter(|_| Pause::of(cluster).is_none() && !cluster.spec.is_stopped())
    else {
        return;
    };
    let blocked = match replace_one(context, cluster, after_ms).await {
        Ok(blocked) => blocked,
        Err(error) if code(&error) == Some(403) => Some(format!(
            "rollout.replaceAfter needs the operator's chart value rbac.replacePods: {}",
            error_message(&error)
        )),
        Err(error) => Some(format!("pods cannot be replaced: {}", error_message(&error))),
    };
    let uid = cluster.uid().unwrap_or_default();
    let last = context.note(&uid, |note| note.replace_blocked.clone());
    if let Some(why) = blocked.clone().filter(|why| last.as_ref() != Some(why)) {
        warn!(cluster = %cluster.name_any(), %why, "replacement blocked");
        context.events.publish(&cluster.object_ref(&()), Reason::ReplaceBlocked, why).await;
    }
    context.note(&uid, |note| note.replace_blocked = blocked);
}

/// Returns why a pod that is due was not replaced.
async fn replace_one(context: &Context, cluster: &StreamCluster, after_ms: i64) -> kube_client::Result<Option<String>> {
    let namespace = cluster.namespace().unwrap_or_default();
    let found = Box::pin(survey(&context.client, &namespace, &cluster.name_any())).await?;
    let mut blocked = None;
    for member in &found.members {
        let name = &member.name;
        let Some(target) = found.targets.get(name).filter(|_| member.is_due(after_ms, now())) else { continue };
        let observation = context.observer.poll(cluster).await;
        let answering = observation.answers.iter().find(|answer| answer.report.is_ok());
        let check = match answering {
            Some(answer) => observation.nodes.replace_check(&answer.url, name).await.map_err(|error| error.to_string()),
            None => Err("no pod answers".to_owned()),
        };
        if let Err(refusal) = decide(member, &found.members, &check, Trigger::Timeout { after_ms, now: now() }) {
            let mut why = format!("{name} is not replaced: {refusal}");
            if refusal.can_be_accepted() {
                why = format!(
                    "{why}. To replace it anyway: kubectl headwater replace {name} -n {namespace} --accept-loss"
                );
            }
            blocked.get_or_insert(why);
            continue;
        }
        if context.tenure.holds() {
            target.replace(&context.quick).await?;
            let note = format!("{name} is replaced with an empty volume; {} is kept", target.kept());
            warn!(cluster = %cluster.name_any(), "{note}");
            context.events.publish(&cluster.object_ref(&()), Reason::VolumeReplaced, note).await;
        }
        return Ok(None);
    }
    Ok(blocked)
}
