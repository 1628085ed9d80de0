//! Why a pod does not serve, and whether an administrator must act.

use k8s_openapi::api::core::v1::Pod;

use headwater_crds::ClusterReason;

use super::{Details, Findings};
use crate::Now;
use crate::cluster::Problem;
use crate::roll::{PROVISIONING_MS, PodState, PodView, container};

/// How long a provisioner or an autoscaler may take to react to a pending pod (ms).
const SCHEDULING_MS: i64 = 15_000;
/// The scheduler's words for a lack of capacity, which an autoscaler may add.
const NO_CAPACITY: [&str; 3] = ["Insufficient ", "Too many pods", "no nodes available"];

/// The first pod that needs an administrator, and the first that is expected to start without help.
#[derive(Default)]
pub(super) struct Diagnosis {
    /// It needs an administrator.
    pub(super) fault: Option<Problem>,
    /// It is expected to come back by itself.
    pub(super) wait: Option<Problem>,
}

pub(super) fn diagnose(found: Findings<'_>, details: &Details, now: Now) -> Diagnosis {
    let mut all = Diagnosis::default();
    for pod in &found.view.pods {
        let Some(object) = found.pods.iter().find(|object| object.metadata.name.as_ref() == Some(&pod.name)) else {
            continue;
        };
        let named = |problem: Problem| Problem::new(problem.reason, format!("{}: {}", pod.name, problem.why));
        if let Some(why) = lost_node(pod, object) {
            all.fault = Some(named(Problem::new(ClusterReason::NodeLost, why)));
        } else if let Some(wait) = wait(pod, object, details, now) {
            all.wait = all.wait.or(Some(named(wait)));
        } else if all.fault.is_none() {
            all.fault = fault(pod, object, found, now).map(named);
        }
    }
    all
}

fn is_disrupted_by(pod: &Pod, reason: &str) -> bool {
    container::condition(pod, "DisruptionTarget").is_some_and(|target| target.reason.as_deref() == Some(reason))
}

/// The message for a pod whose Kubernetes node is not ready. This needs no permission to read Nodes: the kubelet gives
/// a reason when it sets the pod's Ready to False, while the node controller, which does so for an unreachable kubelet,
/// gives none.
pub(super) fn lost_node(pod: &PodView, object: &Pod) -> Option<String> {
    let is_marked =
        container::condition(object, "Ready").is_some_and(|ready| ready.status != "True" && ready.reason.is_none());
    let due = object.metadata.deletion_timestamp.as_ref().map(|due| due.0.as_millisecond());
    let is_stuck =
        is_disrupted_by(object, "DeletionByTaintManager") && due.is_some_and(|due| due < pod.node.at.unix_ms());
    let node = object.spec.as_ref()?.node_name.as_deref().filter(|_| is_marked || is_stuck)?;
    let command = container::replace_command(object);
    Some(format!("Kubernetes node {node} is not ready; if it will not return, run {command}"))
}

fn wait(pod: &PodView, object: &Pod, details: &Details, now: Now) -> Option<Problem> {
    let killed = || Some(Problem::new(ClusterReason::Starting, "it was killed, and the kubelet restarts it"));
    let is_restarting = |why: &str| why.starts_with("CrashLoopBackOff");
    let why = match &pod.state {
        PodState::Terminating if is_disrupted_by(object, "EvictionByEvictionAPI") => {
            return Some(Problem::new(ClusterReason::Draining, "it was evicted"));
        }
        PodState::Broken { why } if is_restarting(why) && container::was_killed(object) => return killed(),
        PodState::Unready { .. } if container::has_crashed(object) && container::was_killed(object) => return killed(),
        PodState::Broken { why } => why,
        PodState::Ready | PodState::Unready { .. } | PodState::Terminating => return None,
    };
    let (reason, age_ms) = (container::reason(why), container::age_ms(object, now));
    if !matches!(reason, ClusterReason::Unschedulable | ClusterReason::VolumeProblem) || age_ms >= PROVISIONING_MS {
        return None;
    }
    if why.contains("were unschedulable") {
        let why = format!("{}; it waits for a cordoned Kubernetes node", why.trim_end_matches('.'));
        return Some(Problem::new(ClusterReason::Draining, why));
    }
    let may_get_a_node = details.awaiting_autoscaler.contains(&pod.name)
        || why.starts_with("SchedulingGated")
        || why.starts_with("SchedulerError")
        || NO_CAPACITY.iter().any(|words| why.contains(words));
    (may_get_a_node || age_ms < SCHEDULING_MS).then(|| Problem::new(ClusterReason::Unschedulable, why))
}

fn fault(pod: &PodView, object: &Pod, found: Findings<'_>, now: Now) -> Option<Problem> {
    let why = match &pod.state {
        PodState::Broken { why } => why,
        // The kubelet reports CrashLoopBackOff only for a part of each back-off.
        PodState::Unready { .. } if container::has_crashed(object) && container::uptime_ms(object, now).is_none() => {
            return Some(Problem::new(ClusterReason::PodFailed, container::last_exit(object)?));
        }
        PodState::Ready | PodState::Unready { .. } | PodState::Terminating => return None,
    };
    let reason = container::reason(why);
    let remedy = match reason {
        ClusterReason::PodFailed => {
            container::last_exit(object).unwrap_or_else(|| format!("see kubectl describe pod {}", pod.name))
        }
        ClusterReason::ImagePullFailed if found.cluster.spec.image.is_none() => {
            "it is the operator's own image: correct that, or set spec.image or spec.imagePullSecrets".to_owned()
        }
        ClusterReason::ImagePullFailed => "correct spec.image or spec.imagePullSecrets".to_owned(),
        ClusterReason::VolumeProblem => {
            let storage = found.cluster.spec.storage.clone().unwrap_or_default();
            let pvcs: Vec<String> = storage.volumes().map(|(volume, _)| format!("{volume}-{}", pod.name)).collect();
            format!("see kubectl describe pvc {}", pvcs.join(" "))
        }
        _ if why.contains("volume node affinity") || why.contains("PersistentVolume's node affinity") => {
            format!(
                "if the Kubernetes node with its volume will not return, run {}",
                container::replace_command(object)
            )
        }
        _ => "add a Kubernetes node with capacity, or ask for less: spec.resources, affinity, nodeSelector".to_owned(),
    };
    Some(Problem::new(reason, format!("{}; {remedy}", why.trim_end_matches('.'))))
}
