//! What to do about the waits of a StreamCluster.

use headwater_crds::{ClusterReason, Reason};

use super::waits::{BY_ITSELF, CHECK_REPLICA};
use crate::observed::failed;
use crate::roll::RollWait;
use crate::scale::ScaleStep;

const CHECK_POD: &str = "if this lasts, see kubectl describe pod and the pod's log";

/// The waits of a roll in one line, followed by what to do. Advice that several share is given once.
pub fn roll_waits(waits: &[RollWait]) -> String {
    let mut advice: Vec<&str> = Vec::new();
    for each in waits.iter().filter_map(roll_advice) {
        if !advice.contains(&each) {
            advice.push(each);
        }
    }
    if waits.iter().any(|wait| roll_advice(wait) != Some(BY_ITSELF)) {
        advice.retain(|each| *each != BY_ITSELF);
    }
    let texts = waits.iter().map(ToString::to_string).chain(advice.into_iter().map(str::to_owned));
    texts.collect::<Vec<_>>().join("; ")
}

/// `None` if the wait says it itself.
fn roll_advice(wait: &RollWait) -> Option<&'static str> {
    Some(match wait {
        RollWait::Manual { .. } | RollWait::Broken { .. } | RollWait::Busy { .. } => return None,
        RollWait::Revision => "if this lasts, check that kube-controller-manager is running",
        RollWait::Paused => "to resume, run kubectl headwater roll --resume, or set spec.rollout.paused to false",
        RollWait::PodCount { .. } | RollWait::Gone { .. } => "if this lasts, see kubectl describe statefulset",
        RollWait::Terminating { .. } => "if this lasts, check the pod's Kubernetes node and finalizers",
        RollWait::Unready { .. } | RollWait::SameBoot { .. } => CHECK_POD,
        RollWait::Silent { .. } | RollWait::Voter { .. } => "if this lasts, check that pod and the NetworkPolicies",
        RollWait::Recovery { phase, .. } if failed(*phase) => CHECK_REPLICA,
        RollWait::Leader { .. } => "if this lasts, bring back a quorum of its replicas",
        RollWait::Risk { .. } => "the roll continues once the other replicas are healthy",
        RollWait::Recovery { .. } | RollWait::Members { .. } | RollWait::Durability { .. } => BY_ITSELF,
    })
}

/// A scaling step in one line. A wait says what to do.
pub fn scale_step(step: &ScaleStep) -> String {
    match step {
        ScaleStep::Wait { .. } => format!("{step}; this continues by itself, or raise spec.replicas to keep the node"),
        _ => step.to_string(),
    }
}

/// Why the nodes did not take a scaling step, and what to do. `code` is that of their `error`, or empty.
pub fn scale_refusal(code: &str, error: &str) -> String {
    let advice = match code {
        "too_few_nodes" => "raise spec.replicas, or change the replicas or placement.tags of those streams",
        "fence_held" => "this continues once the other controller has stopped",
        _ => "the operator keeps retrying",
    };
    format!("{error}; {advice}")
}

/// The message of `Reconciling` or `Stalled`, with advice for the reasons whose messages only state facts.
pub fn cluster_message(reason: &str, facts: &str) -> String {
    const RECOVERY: &str = "this ends by itself, unless kubectl headwater recovery shows a Failed replica";
    const NODES: &str = "if this lasts, check those nodes and the routes to them";
    let advice = [
        (ClusterReason::Starting.as_str(), CHECK_POD),
        (ClusterReason::NodesMissing.as_str(), NODES),
        (ClusterReason::Unreachable.as_str(), NODES),
        (ClusterReason::Recovering.as_str(), RECOVERY),
        (Reason::ReplicaRecovering.as_str(), RECOVERY),
        (
            ClusterReason::MixedClusters.as_str(),
            "correct external.adminURLs, or replace the pod with the foreign volume",
        ),
    ];
    match advice.into_iter().find(|(known, _)| *known == reason) {
        Some((_, advice)) => format!("{facts}; {advice}"),
        None => facts.to_owned(),
    }
}
