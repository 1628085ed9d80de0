//! Converts Kubernetes pods and StatefulSets into the planner's view of them.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ContainerStatus, Pod, PodStatus};

use super::view::{NodeAnswers, PodState, PodView};
use crate::time::Now;

/// Label that names the template a StatefulSet's pod was made from.
const REVISION_LABEL: &str = "controller-revision-hash";
/// How long a container may stay in `ContainerCreating` (ms). Mounts and networking take seconds, but a missing Secret
/// blocks it indefinitely.
const CREATION_MS_MAX: i64 = 60_000;
/// The kubelet's waiting reasons for a container that will not run without a fix. That includes a back-off, since the
/// retry uses the same configuration.
const STUCK_REASONS: [&str; 11] = [
    "CrashLoopBackOff",
    "ImagePullBackOff",
    "ErrImagePull",
    "ErrImageNeverPull",
    "ImageInspectError",
    "InvalidImageName",
    "RegistryUnavailable",
    "CreateContainerConfigError",
    "CreateContainerError",
    "RunContainerError",
    "StartError",
];

/// Revision of the newest pod template, once the StatefulSet's controller has seen it.
pub fn revision(set: &StatefulSet) -> Option<String> {
    let status = set.status.as_ref()?;
    let seen = status.observed_generation? >= set.metadata.generation?;
    // `currentRevision` is not kept up to date under OnDelete before Kubernetes 1.37.
    status.update_revision.clone().filter(|revision| seen && !revision.is_empty())
}

impl PodView {
    /// A pod as it was read, with what its node answered.
    pub fn new(pod: &Pod, node: NodeAnswers, now: Now) -> Self {
        let text = |field: &Option<String>| field.clone().unwrap_or_default();
        Self {
            name: text(&pod.metadata.name),
            uid: text(&pod.metadata.uid),
            resource_version: text(&pod.metadata.resource_version),
            revision: pod.metadata.labels.as_ref().and_then(|labels| labels.get(REVISION_LABEL)).cloned(),
            state: state(pod, now),
            node,
        }
    }
}

fn state(pod: &Pod, now: Now) -> PodState {
    if pod.metadata.deletion_timestamp.is_some() {
        return PodState::Terminating;
    }
    let Some(status) = &pod.status else {
        return PodState::Unready { why: "it has not been scheduled yet".to_owned() };
    };
    let created = pod.metadata.creation_timestamp.as_ref().map(|time| Now::from_unix_ms(time.0.as_millisecond()));
    let age_ms = created.map_or(0, |created| now.since_ms(created));
    if let Some(why) = broken(status, age_ms) {
        return PodState::Broken { why };
    }
    match condition(status, "Ready") {
        Some((true, _)) => PodState::Ready,
        Some((false, why)) => PodState::Unready { why },
        None => PodState::Unready { why: "it is starting".to_owned() },
    }
}

/// Why the pod is not running and is not expected to start, if so.
fn broken(status: &PodStatus, age_ms: i64) -> Option<String> {
    if let Some(phase @ ("Failed" | "Succeeded")) = status.phase.as_deref() {
        return Some(with_message(phase, status.reason.as_deref().or(status.message.as_deref())));
    }
    if let Some((false, why)) = condition(status, "PodScheduled") {
        return Some(why);
    }
    let init = status.init_container_statuses.iter().flatten();
    init.chain(status.container_statuses.iter().flatten()).find_map(|container| stuck_reason(container, age_ms))
}

fn stuck_reason(container: &ContainerStatus, age_ms: i64) -> Option<String> {
    let waiting = container.state.as_ref()?.waiting.as_ref()?;
    let reason = waiting.reason.as_deref().unwrap_or("waiting");
    let never_ran = container.last_state.as_ref().is_none_or(|last| last.terminated.is_none());
    let late = never_ran && reason == "ContainerCreating" && age_ms > CREATION_MS_MAX;
    (late || STUCK_REASONS.contains(&reason)).then(|| with_message(reason, waiting.message.as_deref()))
}

fn condition(status: &PodStatus, name: &str) -> Option<(bool, String)> {
    let found = status.conditions.iter().flatten().find(|condition| condition.type_ == name)?;
    let why = with_message(found.reason.as_deref().unwrap_or(name), found.message.as_deref());
    Some((found.status == "True", why))
}

fn with_message(reason: &str, message: Option<&str>) -> String {
    match message {
        Some(message) if !message.is_empty() => format!("{reason}: {message}"),
        _ => reason.to_owned(),
    }
}
