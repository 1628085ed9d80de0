//! Derives a StreamCluster's events from steps and status changes, without IO.

use std::collections::BTreeMap;

use headwater_crds::{ClusterOperation, ClusterOperationType, ConditionStatus, ConditionType, StreamClusterStatus};

use crate::Now;
use crate::conditions::became;
use crate::events::Reason;
use crate::roll::{Decision, RollStep};
use crate::scale::ScaleStep;

/// Shorter waits get no event (ms), because each stage of a normal restart takes some seconds.
const WAIT_EVENT_AFTER_MS: i64 = 60_000;

/// An event about a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterEvent {
    pub reason: Reason,
    /// The related pod. Without it, Kubernetes would merge events that differ only in their text.
    pub pod: Option<String>,
    pub note: String,
}

impl ClusterEvent {
    fn new(reason: Reason, note: String) -> Self {
        Self { reason, pod: None, note }
    }

    pub fn of(pod: &str, reason: Reason, note: String) -> Self {
        Self { reason, pod: Some(pod.to_owned()), note }
    }
}

/// The Warning for in-memory streams that the restart of `pod`, or else the stop of all pods, has emptied. Each has its
/// last known number of messages.
pub fn of_emptied(pod: Option<&str>, streams: &BTreeMap<String, Option<u64>>) -> Option<ClusterEvent> {
    let line = |(name, messages): (&String, &Option<u64>)| match messages {
        Some(messages) => format!("{name} ({messages})"),
        None => name.clone(),
    };
    let list = streams.iter().map(line).reduce(|all, next| format!("{all}, {next}"))?;
    let cause = pod.map_or_else(|| "the stop".to_owned(), |pod| format!("the restart of {pod}"));
    let note = format!("{cause} removes all messages of these in-memory streams: {list}");
    Some(ClusterEvent { reason: Reason::MessagesRemoved, pod: pod.map(str::to_owned), note })
}

/// The event of a step that was taken in a cluster of that many nodes.
pub fn of_step(decision: &Decision, replicas: usize) -> Option<ClusterEvent> {
    match &decision.step {
        RollStep::Evict { pod, .. } if replicas == 1 => {
            let note = format!(
                "{pod} is restarting, which empties any in-memory stream; it is the only node, so nothing is served \
                 until it is back"
            );
            Some(ClusterEvent::of(pod, Reason::OnlyPodEvicted, note))
        }
        RollStep::Evict { pod, .. } => {
            let emptied = "any in-memory stream with one replica there is emptied";
            let without = decision
                .interrupted()
                .map(|streams| format!("; unavailable meanwhile (too few replicas): {streams}; {emptied}"));
            let without = without.unwrap_or_default();
            Some(ClusterEvent::of(
                pod,
                Reason::PodEvicted,
                format!("{pod} is restarting with the newest template{without}"),
            ))
        }
        RollStep::DeleteBroken { pod, why, .. } => Some(ClusterEvent::of(
            pod,
            Reason::PodReplaced,
            format!("{pod} is not serving and is being recreated: {why}"),
        )),
        RollStep::Grant { .. } | RollStep::TransferLeaders { .. } | RollStep::Wait { .. } | RollStep::Done => None,
    }
}

/// The event of a change of the cluster's size.
pub fn of_sizing(step: &ScaleStep) -> Option<ClusterEvent> {
    match step {
        ScaleStep::Grow { to } => Some(ClusterEvent::new(Reason::ScaledOut, format!("scaling up to {to} pods"))),
        ScaleStep::Resume { to } => {
            let note = format!("scaling up to {to} pods, because members that have not left need a pod");
            Some(ClusterEvent::new(Reason::ScaledOut, note))
        }
        ScaleStep::Leave { node } => {
            Some(ClusterEvent::of(node, Reason::NodeLeaving, format!("{node} is moving its replicas to other nodes")))
        }
        ScaleStep::Shrink { node, .. } => {
            Some(ClusterEvent::of(node, Reason::NodeRemoved, format!("{node} has no replicas left and is stopping")))
        }
        ScaleStep::Done | ScaleStep::Stay { .. } | ScaleStep::Forget { .. } | ScaleStep::Wait { .. } => None,
    }
}

/// The event for a roll that has waited in one stage for long enough to deserve attention.
pub fn of_waiting(decision: &Decision, now: Now) -> Option<ClusterEvent> {
    let RollStep::Wait { why } = &decision.step else { return None };
    let since = decision.operation.as_ref()?.started_at;
    let why = crate::wording::roll_waits(why);
    (now.since_ms(since) >= WAIT_EVENT_AFTER_MS).then(|| ClusterEvent::new(Reason::RollBlocked, why))
}

/// Events that follow from the difference of two statuses, in a fixed order.
pub fn between(old: &StreamClusterStatus, new: &StreamClusterStatus) -> Vec<ClusterEvent> {
    let mut events = Vec::new();
    let roll = |status: &StreamClusterStatus| {
        status.operation.clone().filter(|operation| operation.r#type == ClusterOperationType::Roll)
    };
    let (before, after) = (roll(old), roll(new));
    let pod = |operation: &Option<ClusterOperation>| operation.as_ref().and_then(|operation| operation.pod.clone());
    let (left, chosen) = (pod(&before), pod(&after));
    if left != chosen {
        if let Some(pod) = left {
            events.push(ClusterEvent::of(&pod, Reason::PodRecovered, format!("{pod} is back and has recovered")));
        }
        if let Some(pod) = chosen {
            let then = after.map(|operation| operation.plan.join(", ")).filter(|plan| !plan.is_empty());
            let then = then.map_or_else(String::new, |plan| format!("; then {plan}"));
            events.push(ClusterEvent::of(&pod, Reason::RollGranted, format!("{pod} will be restarted next{then}")));
        }
    }
    let failure = |status: &StreamClusterStatus| status.rollout.as_ref().and_then(|rollout| rollout.failure.clone());
    if let Some(failed) = failure(new).filter(|failed| Some(failed) != failure(old).as_ref()) {
        let note = format!("revision {} failed on {}: {}", failed.revision, failed.pod, failed.message);
        events.push(ClusterEvent::of(&failed.pod, Reason::CanaryFailed, note));
    }
    if let Some(why) = became(&old.conditions, &new.conditions, ConditionType::Stalled, ConditionStatus::True) {
        events.push(ClusterEvent::new(Reason::Stalled, why));
    }
    let complete = became(&old.conditions, &new.conditions, ConditionType::RolloutComplete, ConditionStatus::True);
    if let Some(why) = complete.filter(|_| before.is_some()) {
        events.push(ClusterEvent::new(Reason::RollCompleted, why));
    }
    events
}

#[cfg(test)]
mod tests {
    use crate::roll::{Operation, PodRef, RollWait, Stage};

    use super::*;

    fn operation(pod: Option<&str>) -> Operation {
        let pod = pod.map(|name| PodRef { name: name.to_owned(), uid: "u".to_owned(), boot_id: None });
        let (started_at, deadline) = (Now::from_unix_ms(0), Now::from_unix_ms(900_000));
        Operation { revision: "r2".to_owned(), pod, stage: Stage::WaitReady, started_at, deadline }
    }

    fn status(pod: Option<&str>) -> StreamClusterStatus {
        let operation = pod.map(|pod| crate::cluster::operation::written(&operation(Some(pod))));
        StreamClusterStatus { operation, ..StreamClusterStatus::default() }
    }

    #[test]
    fn each_pod_gets_an_event_when_chosen_and_when_recovered() {
        let reasons = |old: Option<&str>, new: Option<&str>| {
            between(&status(old), &status(new)).into_iter().map(|events| events.reason).collect::<Vec<_>>()
        };
        assert_eq!(reasons(None, Some("hw-2")), [Reason::RollGranted]);
        assert_eq!(reasons(Some("hw-2"), Some("hw-2")), []);
        assert_eq!(reasons(Some("hw-2"), Some("hw-1")), [Reason::PodRecovered, Reason::RollGranted]);
        assert_eq!(reasons(Some("hw-1"), None), [Reason::PodRecovered]);
        // A node that leaves is not restarted.
        let mut leaving = status(Some("hw-4"));
        leaving.operation.iter_mut().for_each(|operation| operation.r#type = ClusterOperationType::ScaleIn);
        assert_eq!(between(&status(None), &leaving), []);
    }

    #[test]
    fn a_restart_of_the_only_node_is_a_warning() {
        let (pod, uid, resource_version) = ("hw-0".to_owned(), "u".to_owned(), "1".to_owned());
        let decision = Decision {
            step: RollStep::Evict { pod, uid, resource_version },
            operation: None,
            overdue: false,
            order: Vec::new(),
            interrupts: vec!["ORDERS".to_owned()],
        };
        let event = |replicas| of_step(&decision, replicas).unwrap();
        assert_eq!((event(1).reason, event(3).reason), (Reason::OnlyPodEvicted, Reason::PodEvicted));
        assert!(event(1).note.ends_with("nothing is served until it is back"));
    }

    #[test]
    fn only_a_long_wait_gets_an_event() {
        let decision = Decision {
            step: RollStep::Wait { why: vec![RollWait::Terminating { pod: "hw-1".to_owned() }] },
            operation: Some(operation(None)),
            overdue: false,
            order: Vec::new(),
            interrupts: Vec::new(),
        };
        assert_eq!(of_waiting(&decision, Now::from_unix_ms(WAIT_EVENT_AFTER_MS - 1)), None);
        let event = of_waiting(&decision, Now::from_unix_ms(WAIT_EVENT_AFTER_MS));
        let note = "hw-1 is being deleted; if this lasts, check the pod's Kubernetes node and finalizers";
        assert_eq!(event, Some(ClusterEvent::new(Reason::RollBlocked, note.to_owned())));
    }
}
