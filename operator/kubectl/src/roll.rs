//! `roll --dry-run`: runs the roll planner on the current state of the pods and nodes.

#[cfg(test)]
mod tests;

use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::bail;
use futures::future::join_all;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};

use headwater_admin_client::AdminClient;
use headwater_crds::cluster::RolloutFailure;
use headwater_crds::{RolloutStrategy, StreamCluster};
use headwater_plan::Now;
use headwater_plan::cluster::pause::Pause;
use headwater_plan::roll::deferral::Deferral;
use headwater_plan::roll::revisions::Revisions;
use headwater_plan::roll::{self, ClusterView, Decision, NodeAnswers, PodView, RollStep, Settings, Trial};

use crate::cli::Output;
use crate::nodes::{self, Node};
use crate::objects::Kubernetes;

/// The planner's decision for a cluster, as text or JSON.
///
/// # Errors
/// If the cluster is external, or the API server does not answer.
pub(crate) async fn dry_run(
    kubernetes: &Kubernetes,
    cluster: &StreamCluster,
    output: Output,
) -> anyhow::Result<String> {
    check_managed(cluster)?;
    if cluster.spec.is_stopped() {
        bail!("the StreamCluster is stopped, so no pod restarts: set spec.stopped to false to start it");
    }
    let (view, set, pods) = observe(kubernetes, cluster).await?;
    let (rollout, now) = (cluster.spec.rollout(), now());
    let mut state = set.as_ref().map(|set| Revisions::of(set, 1)).unwrap_or_default();
    // A dry run sends no test write, and assumes that it would succeed.
    let written: Vec<String> = view.pods.iter().filter_map(|pod| Some(pod.report(now).ok()?.boot_id.clone())).collect();
    let trial = Trial { view: &view, pods: &pods, canary_ms: rollout.canary_duration_ms(), written: &written, now };
    let mut planned = roll::decide(&trial.aim(&state), None, now);
    if let Some(deferral) = Deferral::of(cluster, &state.wanted, now) {
        planned = deferral.apply(&trial, &state, None, planned);
    }
    let decision = trial.gate(&mut state, planned, None);
    if output.json {
        return Ok(format!("{}\n", to_json(&decision, state.abandoned())));
    }
    let Some(failure) = state.abandoned() else { return Ok(render(&decision)) };
    let rest = match decision.step {
        RollStep::Done => "every pod has the last good revision\n".to_owned(),
        _ => render(&decision),
    };
    Ok(format!("revision {} failed on {}: {}\n{rest}", failure.revision, failure.pod, failure.message))
}

/// What the roll planner knows of a managed cluster, with its StatefulSet and pods.
///
/// # Errors
/// If the API server does not answer.
pub(crate) async fn observe(
    kubernetes: &Kubernetes,
    cluster: &StreamCluster,
) -> anyhow::Result<(ClusterView, Option<StatefulSet>, Vec<Pod>)> {
    let name = cluster.metadata.name.as_deref().unwrap_or_default();
    let endpoints = nodes::all(kubernetes, cluster).await?;
    let (set, pods) = kubernetes.pods(name).await?;
    let client = nodes::reader(kubernetes, name, &pods).await?;
    let answers = join_all(endpoints.iter().map(|node| ask(&client, node))).await;
    let now = now();
    let views = pods.iter().map(|pod| {
        let name = pod.metadata.name.as_deref().unwrap_or_default();
        let answer =
            endpoints.iter().zip(&answers).find(|(node, _)| node.name == name).map(|(_, answer)| answer.clone());
        PodView::new(pod, answer.unwrap_or_else(|| NodeAnswers::none("it was not asked", now)), now)
    });
    let rollout = cluster.spec.rollout();
    let view = ClusterView {
        replicas: usize::try_from(cluster.spec.replicas()).unwrap_or_default(),
        revision: set.as_ref().and_then(roll::revision),
        pods: views.collect(),
        busy: None,
        settings: Settings {
            paused: Pause::of(cluster).is_some(),
            manual: rollout.strategy() == RolloutStrategy::Manual,
            recovery_timeout_ms: rollout.recovery_timeout_ms(),
            leader_transfer_timeout_ms: rollout.leader_transfer_timeout_ms(),
        },
    };
    Ok((view, set, pods))
}

/// Checks that the operator manages the cluster's pods.
///
/// # Errors
/// For an external cluster.
pub(crate) fn check_managed(cluster: &StreamCluster) -> anyhow::Result<()> {
    if cluster.spec.external.is_some() {
        let name = cluster.metadata.name.as_deref().unwrap_or_default();
        bail!("StreamCluster {name} is external: restart its nodes yourself");
    }
    Ok(())
}

async fn ask(client: &AdminClient, node: &Node) -> NodeAnswers {
    let at = now();
    let url = match &node.url {
        Ok(url) => url,
        Err(why) => return NodeAnswers::none(&format!("{why:#}"), at),
    };
    let (recovery, restart) = futures::join!(client.recovery(url), client.restart_check(url));
    NodeAnswers { at, recovery: recovery.map_err(|e| e.to_string()), restart: restart.map_err(|e| e.to_string()) }
}

#[expect(clippy::disallowed_methods, reason = "answers of a moment ago are compared with it")]
pub(crate) fn now() -> Now {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Now::from_unix_ms(i64::try_from(since.as_millis()).unwrap_or(i64::MAX))
}

fn to_json(decision: &Decision, failure: Option<&RolloutFailure>) -> Value {
    let (next, waits) = match &decision.step {
        RollStep::Done => (None, Vec::new()),
        RollStep::Wait { why } => (None, why.iter().map(ToString::to_string).collect()),
        RollStep::Grant { pod }
        | RollStep::TransferLeaders { pod, .. }
        | RollStep::Evict { pod, .. }
        | RollStep::DeleteBroken { pod, .. } => (Some(pod), Vec::new()),
    };
    json!({
        "done": matches!(decision.step, RollStep::Done), "next": next, "waits": waits,
        "order": decision.order, "interrupts": decision.interrupts, "failure": failure,
    })
}

fn render(decision: &Decision) -> String {
    let mut text = match &decision.step {
        RollStep::Done => "every pod has the newest template\n".to_owned(),
        RollStep::Wait { why } => why.iter().map(|why| format!("waits: {why}\n")).collect(),
        RollStep::Grant { pod } => format!("next: {pod}\n"),
        step => format!("next: {step}\n"),
    };
    if !decision.order.is_empty() {
        text.push_str(&format!("current order: {}\n", decision.order.join(", ")));
    }
    if let Some(streams) = decision.interrupted() {
        text.push_str(&format!("unavailable during that restart (too few replicas): {streams}\n"));
    }
    text
}
