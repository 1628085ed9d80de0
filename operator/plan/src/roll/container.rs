//! What the kubelet reports about the node's container. It is found by name, because a mesh may put a sidecar first.

use k8s_openapi::api::core::v1::{Container, ContainerStateTerminated, ContainerStatus, Pod, PodCondition};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use headwater_crds::ClusterReason;

use crate::time::Now;

const NAME: &str = "node";
const OOM_KILLED: &str = "OOMKilled";
/// The kubelet restarts a container within 20 s after each of its first exits, and then waits longer.
const KILLS_MAX: i32 = 3;
/// After a run of this length, it restarts a container at once again (ms).
const BACK_OFF_RESET_MS: i64 = 600_000;

/// The node's container.
pub fn spec(pod: &Pod) -> Option<&Container> {
    pod.spec.as_ref()?.containers.iter().find(|container| container.name == NAME)
}

/// The pod's condition of that type.
pub fn condition<'a>(pod: &'a Pod, kind: &str) -> Option<&'a PodCondition> {
    pod.status.as_ref()?.conditions.as_ref()?.iter().find(|condition| condition.type_ == kind)
}

/// Time since the pod was created (ms).
pub fn age_ms(pod: &Pod, now: Now) -> i64 {
    pod.metadata.creation_timestamp.as_ref().map_or(i64::MAX, |time| since_ms(time, now))
}

pub(super) fn since_ms(time: &Time, now: Now) -> i64 {
    now.since_ms(Now::from_unix_ms(time.0.as_millisecond()))
}

fn statuses(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    pod.status
        .iter()
        .flat_map(|status| status.init_container_statuses.iter().chain(&status.container_statuses))
        .flatten()
}

fn status(pod: &Pod) -> Option<&ContainerStatus> {
    statuses(pod).find(|container| container.name == NAME)
}

fn started(container: &ContainerStatus) -> Option<&Time> {
    container.state.as_ref()?.running.as_ref()?.started_at.as_ref()
}

fn termination(container: &ContainerStatus) -> Option<&ContainerStateTerminated> {
    container.state.iter().chain(&container.last_state).find_map(|state| state.terminated.as_ref())
}

/// How long the node's process has run (ms); `None` if it does not run.
pub fn uptime_ms(pod: &Pod, now: Now) -> Option<i64> {
    Some(since_ms(started(status(pod)?)?, now))
}

/// Whether the node ran out of memory or has exited twice. A single exit may be a kill from outside, or a self-repair.
pub fn has_crashed(pod: &Pod) -> bool {
    let Some(container) = status(pod) else { return false };
    let exits = container.restart_count + i32::from(started(container).is_none());
    termination(container).is_some_and(|ended| exits >= 2 || ended.reason.as_deref() == Some(OOM_KILLED))
}

/// Whether the node is down after a SIGKILL that was not for memory, and has exited too seldom for a crash loop.
pub(crate) fn was_killed(pod: &Pod) -> bool {
    let down = status(pod).filter(|container| started(container).is_none());
    let Some((container, ended)) = down.and_then(|it| Some((it, termination(it)?))) else { return false };
    let run = ended.started_at.as_ref().zip(ended.finished_at.as_ref());
    let ran_long =
        run.is_some_and(|(start, end)| end.0.as_millisecond() - start.0.as_millisecond() >= BACK_OFF_RESET_MS);
    ended.exit_code == 137
        && ended.reason.as_deref() != Some(OOM_KILLED)
        && (ran_long || container.restart_count < KILLS_MAX)
}

/// Why the node last exited or, if another container is the one that is down, why that did.
pub fn last_exit(pod: &Pod) -> Option<String> {
    let is_down = |container: &&ContainerStatus| {
        started(container).is_none() && termination(container).is_some_and(|ended| ended.exit_code != 0)
    };
    let container = status(pod).filter(is_down).or_else(|| statuses(pod).find(is_down)).or_else(|| status(pod))?;
    let (name, ended) = (&container.name, termination(container)?);
    let (reason, code) = (ended.reason.as_deref().unwrap_or("Error"), ended.exit_code);
    if name == NAME && reason == OOM_KILLED {
        let limit = spec(pod).and_then(|container| container.resources.as_ref()?.limits.as_ref()?.get("memory"));
        return Some(match limit {
            Some(limit) => format!("OOMKilled at its memory limit of {}; raise spec.resources.limits.memory", limit.0),
            None => "OOMKilled without a memory limit; raise spec.resources.requests.memory".to_owned(),
        });
    }
    // A process that a signal ended had no chance to say why, so its last log line is unrelated.
    let line = ended.message.as_deref().filter(|_| code <= 128).and_then(|text| text.trim().lines().next_back());
    let exit = format!("container {name} exited with code {code} ({reason})");
    let Some(line) = line else { return Some(exit) };
    Some(format!("{exit}; last log line: {}", with_remedy(line, pod)))
}

/// Replaces advice that is of no use here: the keys that an old node knows, and `headwater inspect`, which needs a
/// running pod.
fn with_remedy(line: &str, pod: &Pod) -> String {
    if let Some((key, _)) = line.split_once(": unknown key").filter(|(key, _)| key.contains(": websocket-")) {
        return format!("{key}: unknown key; this image does not support spec.websocket, so upgrade it first");
    }
    let parts = line.split_once(" (see `headwater inspect");
    match parts.and_then(|(before, rest)| Some((before, rest.split_once("`)")?.1))) {
        Some((before, after)) => {
            format!("{before}{after}; to rebuild it from the other nodes, run {}", replace_command(pod))
        }
        None => line.to_owned(),
    }
}

/// The command that gives the pod a new volume.
pub fn replace_command(pod: &Pod) -> String {
    let (name, namespace) = (pod.metadata.name.as_deref(), pod.metadata.namespace.as_deref());
    format!("kubectl headwater replace {} -n {}", name.unwrap_or_default(), namespace.unwrap_or("default"))
}

/// The condition reason for the kubelet's or the scheduler's explanation of a pod that does not run.
pub fn reason(why: &str) -> ClusterReason {
    let word = why.split(':').next().unwrap_or_default();
    match word {
        _ if word.contains("Image") || word == "RegistryUnavailable" => ClusterReason::ImagePullFailed,
        "Unschedulable" if why.contains("PersistentVolumeClaim") || why.contains("persistent volume") => {
            ClusterReason::VolumeProblem
        }
        "Unschedulable" | "SchedulingGated" | "SchedulerError" => ClusterReason::Unschedulable,
        _ => ClusterReason::PodFailed,
    }
}
