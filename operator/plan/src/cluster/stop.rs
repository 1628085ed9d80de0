//! `spec.stopped`: a cluster without pods, which keeps its volumes, Services and Secrets.
//!
//! A stop scales the StatefulSet to zero and changes nothing else, so it also works with a spec that cannot be applied.
//! The StatefulSet remembers its size. A start restores that size with the last good template, as after the deletion of
//! all pods. Edits of the spec are then rolled out as usual.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};

use headwater_crds::conditions::find;
use headwater_crds::{ClusterReason, Condition, ConditionStatus, ConditionType, StreamCluster, StreamClusterStatus};

use crate::Now;

/// On the StatefulSet of a stopped cluster: how many pods it had.
const SIZE_ANNOTATION: &str = "headwater.dev/stopped-replicas";
/// The reason of the conditions while pods remain.
pub const STOPPING: &str = "Stopping";
/// The same once they are gone.
pub const STOPPED: &str = "Stopped";

/// The number of pods that the StatefulSet asks for, or that it asked for before a stop.
pub fn size(set: &StatefulSet) -> Option<i32> {
    replicas(set).map(|count| if count > 0 { count } else { remembered(set).unwrap_or(0) })
}

fn replicas(set: &StatefulSet) -> Option<i32> {
    set.spec.as_ref()?.replicas
}

fn remembered(set: &StatefulSet) -> Option<i32> {
    set.metadata.annotations.as_ref()?.get(SIZE_ANNOTATION)?.parse().ok()
}

/// The merge patch that stops the pods, unless the StatefulSet asks for none.
pub fn stopping_patch(set: &StatefulSet) -> Option<Value> {
    let running = replicas(set).filter(|count| *count > 0)?;
    // Someone may have scaled the StatefulSet of a stopped cluster.
    Some(patch(set, 0, remembered(set).or(Some(running))))
}

/// The merge patch that restores the size and forgets it. Like the stop, it needs nothing from the spec.
pub fn starting_patch(set: &StatefulSet) -> Option<Value> {
    remembered(set).and(size(set)).map(|size| patch(set, size, None))
}

fn patch(set: &StatefulSet, replicas: i32, remembered: Option<i32>) -> Value {
    let annotations = json!({SIZE_ANNOTATION: remembered.map(|size| size.to_string())});
    let metadata = json!({"resourceVersion": set.metadata.resource_version, "annotations": annotations});
    json!({"metadata": metadata, "spec": {"replicas": replicas}})
}

/// Whether the cluster has not served since it was created or stopped.
pub(super) fn is_starting(cluster: &StreamCluster) -> bool {
    let Some(status) = cluster.status.as_ref().filter(|status| status.cluster_id.is_some()) else { return true };
    find(&status.conditions, ConditionType::Ready).is_some_and(|ready| {
        ready.status == ConditionStatus::False
            && [STOPPING, STOPPED, ClusterReason::Starting.as_str()].contains(&ready.reason.as_str())
    })
}

/// The status of a cluster that is to be stopped, and still has these pods. It keeps what a start resumes from.
pub fn status(cluster: &StreamCluster, pods: &[Pod], now: Now) -> StreamClusterStatus {
    let published = cluster.status.clone().unwrap_or_default();
    let names: Vec<&str> = pods.iter().filter_map(|pod| pod.metadata.name.as_deref()).collect();
    let (reason, text) = if names.is_empty() {
        (STOPPED, "spec.stopped is true; set it to false to start the pods".to_owned())
    } else {
        (STOPPING, format!("spec.stopped is true; waiting for {} to end", names.join(", ")))
    };
    let (generation, at) = (cluster.metadata.generation.unwrap_or(0), now.to_string());
    let conditions = [
        (ConditionType::Ready, ConditionStatus::False, reason, text.as_str()),
        (ConditionType::Reconciling, ConditionStatus::from_bool(!names.is_empty()), reason, text.as_str()),
        (ConditionType::Stalled, ConditionStatus::False, ClusterReason::NotStalled.as_str(), ""),
        (ConditionType::Recovered, ConditionStatus::Unknown, reason, text.as_str()),
        (ConditionType::RolloutComplete, ConditionStatus::Unknown, reason, text.as_str()),
    ]
    .map(|(kind, status, reason, text)| {
        Condition::new(kind, status, reason, text, generation, &published.conditions, &at)
    });
    StreamClusterStatus {
        observed_generation: cluster.metadata.generation,
        version: None,
        nodes_ready: Some(format!("0/{}", cluster.spec.replicas())),
        replicas: i32::try_from(pods.len()).ok(),
        ready_replicas: Some(0),
        recovered_replicas: Some(0),
        updated_replicas: Some(0),
        quorum: None,
        operation: None,
        pods: Vec::new(),
        conditions: conditions.into(),
        ..published
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(replicas: i32, annotation: Option<&str>) -> StatefulSet {
        let metadata =
            json!({"resourceVersion": "7", "annotations": annotation.map(|it| json!({SIZE_ANNOTATION: it}))});
        let spec = json!({"replicas": replicas, "selector": {}, "template": {}});
        serde_json::from_value(json!({"metadata": metadata, "spec": spec})).unwrap()
    }

    fn scaled(replicas: i32, annotation: Option<&str>) -> Option<Value> {
        let metadata = json!({"resourceVersion": "7", "annotations": {SIZE_ANNOTATION: annotation}});
        Some(json!({"metadata": metadata, "spec": {"replicas": replicas}}))
    }

    #[test]
    fn a_start_restores_the_size_of_the_first_stop_unless_pods_are_already_asked_for() {
        let sets = [set(5, None), set(0, Some("5")), set(1, Some("5"))];
        assert_eq!(sets.each_ref().map(stopping_patch), [scaled(0, Some("5")), None, scaled(0, Some("5"))]);
        assert_eq!(sets.each_ref().map(starting_patch), [None, scaled(5, None), scaled(1, None)]);
        assert_eq!(sets.each_ref().map(size), [Some(5), Some(5), Some(1)]);
    }

    #[test]
    fn the_status_says_stopped_only_without_pods_and_keeps_what_a_start_needs() {
        let operation = json!({"type": "Roll", "step": "Evict", "startedAt": "2027-01-01T00:00:00Z"});
        let before = json!({"clusterId": "c", "formatLevel": 5, "readyReplicas": 3, "operation": operation});
        let cluster = serde_json::from_value(json!({"metadata": {}, "spec": {}, "status": before})).unwrap();
        let pod: Pod = serde_json::from_value(json!({"metadata": {"name": "hw-1"}})).unwrap();
        let [stopping, stopped] = [&[pod][..], &[]].map(|pods| status(&cluster, pods, Now::from_unix_ms(0)));
        let summary = |status: &StreamClusterStatus| -> Vec<String> {
            status.conditions[..2]
                .iter()
                .map(|it| format!("{}={} {}", it.r#type, it.status.as_str(), it.reason))
                .collect()
        };
        assert_eq!(summary(&stopping), ["Ready=False Stopping", "Reconciling=True Stopping"]);
        assert!(stopping.conditions[0].message.contains("hw-1"));
        assert_eq!(summary(&stopped), ["Ready=False Stopped", "Reconciling=False Stopped"]);
        assert_eq!((stopped.cluster_id.as_deref(), stopped.format_level), (Some("c"), Some(5)));
        assert_eq!((stopped.ready_replicas, &stopped.operation), (Some(0), &None));
        assert!(!is_starting(&cluster));
        assert!(is_starting(&StreamCluster { status: Some(stopped), ..cluster }), "so that a start raises no alert");
    }
}
