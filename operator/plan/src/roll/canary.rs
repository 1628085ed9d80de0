//! Judges a canary: a pod that runs a revision of the pod template that has not been accepted as good yet.
//!
//! A canary passes once it has recovered, has stayed ready for `rollout.canaryDuration` and has applied a test write,
//! which is an entry that the operator commits to the catalog through that pod.
//!
//! A failure rolls the revision back, so a problem that may pass, or that predates the revision, leaves the verdict
//! pending at first.

use k8s_openapi::api::core::v1::Pod;

use headwater_crds::{ClusterReason, ReplicaPhase};

use super::trial::Trial;
use super::view::{PodState, PodView};
use super::{container, fitness};

/// How long a pod may wait for a Kubernetes node, a volume or a slow image pull (ms).
pub const PROVISIONING_MS: i64 = 600_000;
/// How long image pulls may fail (ms). The kubelet retries once in this time.
const PULL_RETRY_MS: i64 = 30_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Passed,
    /// Only the test write is missing.
    NeedsWrite,
    Pending(String),
    Failed(ClusterReason, String),
}

/// `pod` and `object` are the same pod. `was_full` says that it was low on disk space before it was rolled.
pub(super) fn judge(trial: &Trial<'_>, pod: &PodView, object: &Pod, was_full: bool) -> Verdict {
    let Trial { view, now, canary_ms, .. } = *trial;
    let timeout_ms = view.settings.recovery_timeout_ms;
    let uptime_ms = container::uptime_ms(object, now);
    let stayed_up = uptime_ms.is_some_and(|ms| ms >= canary_ms);
    let exit = || container::last_exit(object);
    match &pod.state {
        PodState::Terminating => return Verdict::Pending(format!("{} is being deleted", pod.name)),
        _ if !stayed_up && container::has_crashed(object) => {
            return Verdict::Failed(ClusterReason::PodFailed, exit().unwrap_or_default());
        }
        PodState::Broken { why } if container::age_ms(object, now) >= grace_ms(why).min(timeout_ms) => {
            return Verdict::Failed(container::reason(why), exit().unwrap_or_else(|| why.clone()));
        }
        PodState::Broken { why } => return Verdict::Pending(format!("{} has not started: {why}", pod.name)),
        PodState::Ready | PodState::Unready { .. } => {}
    }
    let report = pod.report(now).ok();
    if let Some(space) = report.and_then(|report| report.space).filter(|space| space.is_low) {
        let (free, least) = (space.free_bytes >> 20, space.min_free_bytes >> 20);
        if was_full {
            return Verdict::Pending(format!(
                "canary {} rejects writes: its volume was full before the change",
                pod.name
            ));
        }
        let why = format!(
            "it rejects writes: {free} MiB are free and {least} MiB are required; see config.minFreeSpace and maxStoreSize"
        );
        return Verdict::Failed(ClusterReason::VolumeProblem, why);
    }
    let replica = |is: fn(ReplicaPhase) -> bool| fitness::recovering(pod, report?, is);
    if stayed_up && let Some(why) = replica(|phase| phase == ReplicaPhase::Failed) {
        return Verdict::Failed(ClusterReason::PodFailed, why.to_string());
    }
    if let Some(why) = fitness::unfit(pod, now) {
        // A node that cannot reach its peers may be ready, but its catalog never recovers.
        let is_cut_off = report
            .is_some_and(|report| report.groups.iter().any(|group| group.stream.is_empty() && !group.phase.serves()));
        let waited_ms = if is_cut_off { uptime_ms.unwrap_or(0) } else { unready_ms(trial, object) };
        // An outage of the others is not the revision's fault.
        let is_late = waited_ms > timeout_ms && trial.others_are_fit(pod);
        return match is_late {
            true => Verdict::Failed(ClusterReason::DeadlineExceeded, format!("after rollout.recoveryTimeout, {why}")),
            false => Verdict::Pending(why.to_string()),
        };
    }
    if !stayed_up || readiness_age_ms(trial, object).is_none_or(|ms| ms < canary_ms) {
        let seconds = canary_ms / 1_000;
        return Verdict::Pending(format!(
            "canary {} must stay ready for {seconds} s (rollout.canaryDuration)",
            pod.name
        ));
    }
    let has_written = report.is_some_and(|report| report.space.is_some() && trial.written.contains(&report.boot_id));
    if has_written { Verdict::Passed } else { Verdict::NeedsWrite }
}

fn readiness_age_ms(trial: &Trial<'_>, pod: &Pod) -> Option<i64> {
    Some(container::since_ms(container::condition(pod, "Ready")?.last_transition_time.as_ref()?, trial.now))
}

/// How long the pod has been unready (ms). Zero for a ready pod, so that one missed answer does not fail a pod that has
/// long been up.
pub(super) fn unready_ms(trial: &Trial<'_>, pod: &Pod) -> i64 {
    let is_ready = container::condition(pod, "Ready").is_some_and(|ready| ready.status == "True");
    if is_ready { 0 } else { readiness_age_ms(trial, pod).unwrap_or(0) }
}

/// How long to wait before a pod that is not running for this reason counts as failed (ms).
fn grace_ms(why: &str) -> i64 {
    match why.split(':').next().unwrap_or_default() {
        "Unschedulable" | "SchedulingGated" | "SchedulerError" | "ContainerCreating" => PROVISIONING_MS,
        "ErrImagePull" | "ImagePullBackOff" | "RegistryUnavailable" => PULL_RETRY_MS,
        _ => 0,
    }
}
