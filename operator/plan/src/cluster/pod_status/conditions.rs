//! The conditions of a managed cluster.

use headwater_crds::{ClusterReason, Condition, ConditionStatus, ConditionType};

use super::{Details, Findings, Numbers, diagnosis, has_recovered};
use crate::cluster::node_status::{cluster_ids, full};
use crate::cluster::pause::Pause;
use crate::cluster::{Problem, TokenProblem, stop};
use crate::roll::{Decision, PodState, RollStep, RollWait};
use crate::wording::{cluster_message, roll_waits};
use crate::{NodeAnswer, Now};

/// A condition's status, reason and message.
type Answer = (ConditionStatus, &'static str, String);

pub(super) fn conditions(found: Findings<'_>, numbers: Numbers, details: &Details, now: Now) -> Vec<Condition> {
    let decision = found.decision;
    let old = found.cluster.status.as_ref().map(|status| status.conditions.as_slice()).unwrap_or_default();
    let generation = found.cluster.metadata.generation.unwrap_or(0);
    let at = now.to_string();
    let pods = diagnosis::diagnose(found, details, now);
    let trouble = details.explain(found, trouble(found, pods.fault));
    let rollback = details.rollback(found);
    let awaited = awaited(found, numbers, pods.wait);
    let stalled = stalled(decision, trouble.as_ref(), awaited.as_ref());
    let true_if_some = |found: &Option<Problem>, otherwise: ClusterReason| match found {
        Some(Problem { reason, why }) => {
            (ConditionStatus::True, reason.as_str(), cluster_message(reason.as_str(), why))
        }
        None => (ConditionStatus::False, otherwise.as_str(), String::new()),
    };
    // kstatus, which `helm --wait` uses, shows only the first of Reconciling and Stalled that is true.
    let reconciling = match &stalled {
        Some(stalled) => true_if_some(&None, stalled.reason),
        None => true_if_some(&awaited, ClusterReason::Converged),
    };
    let mut ready = ready(found, numbers, trouble.as_ref(), awaited.as_ref());
    let activity =
        rollback.as_ref().map(|(stage, _)| *stage).or_else(|| activity(found, trouble.as_ref(), awaited.as_ref()));
    if let Some(reason) = activity.filter(|_| ready.0 == ConditionStatus::True) {
        ready.1 = reason.as_str();
    }
    let complete = match rollback {
        Some((stage, cause)) => (ConditionStatus::False, stage.as_str(), cause.why),
        None => rollout(found, decision),
    };
    let answers: [(ConditionType, Answer); 5] = [
        (ConditionType::Ready, ready),
        (ConditionType::Reconciling, reconciling),
        (ConditionType::Stalled, true_if_some(&stalled, ClusterReason::NotStalled)),
        (ConditionType::Recovered, recovered(found.answers, numbers)),
        (ConditionType::RolloutComplete, complete),
    ];
    let condition =
        |(kind, (status, reason, text)): (_, Answer)| Condition::new(kind, status, reason, text, generation, old, &at);
    answers.into_iter().map(condition).collect()
}

/// What the STATUS column shows for a cluster that serves, where that says more than a count of pods.
fn activity(found: Findings<'_>, trouble: Option<&Problem>, awaited: Option<&Problem>) -> Option<ClusterReason> {
    match trouble.map(|trouble| trouble.reason) {
        reason @ Some(ClusterReason::NodeLost | ClusterReason::SecretInvalid) => reason,
        Some(_) => (!full_and_ready(found).is_empty()).then_some(ClusterReason::VolumeProblem),
        None => awaited.map(|awaited| awaited.reason),
    }
}

/// The full volumes of ready pods. The others do not serve in any case.
fn full_and_ready(found: Findings<'_>) -> Vec<String> {
    let serves = |answer: &&NodeAnswer| found.view.pod(&answer.name).is_some_and(|pod| pod.state == PodState::Ready);
    full(found.answers.iter().filter(serves))
}

/// The most important problem that needs an administrator, or that has no foreseeable end.
fn trouble(found: Findings<'_>, broken: Option<Problem>) -> Option<Problem> {
    if let Some(problem) = found.problem.filter(|problem| !problem.spares_template()) {
        return Some(problem.clone());
    }
    if let [first, second, ..] = cluster_ids(found.answers).as_slice() {
        let why = format!("the nodes belong to different clusters: {first} and {second}");
        return Some(Problem::new(ClusterReason::MixedClusters, why));
    }
    let refused =
        || Some(Problem::new(ClusterReason::Refused, format!("Kubernetes cannot create a pod: {}", found.refused?)));
    let full = || Some(Problem::new(ClusterReason::VolumeProblem, full(found.answers).into_iter().next()?));
    broken.or_else(refused).or_else(|| token(found)).or_else(full).or_else(|| found.problem.cloned())
}

/// A problem with the admin token, without which the operator can change nothing on the nodes.
fn token(found: Findings<'_>) -> Option<Problem> {
    match found.token {
        Ok(()) => None,
        // The operator regenerates the Secret at once.
        Err(TokenProblem::NotFound(why)) => Some(Problem::new(ClusterReason::TokenNotFound, why)),
        Err(TokenProblem::Refused(why)) => {
            let text =
                format!("the nodes refuse the admin token: {why}; they read a changed Secret within two minutes");
            Some(Problem::new(ClusterReason::TokenRefused, text))
        }
    }
}

/// What the cluster is waiting for that should finish without help.
fn awaited(found: Findings<'_>, numbers: Numbers, pod: Option<Problem>) -> Option<Problem> {
    if let Some(operation) = found.operation {
        let reason = match operation.r#type {
            headwater_crds::ClusterOperationType::Roll if operation.pod.is_none() => ClusterReason::RollBlocked,
            headwater_crds::ClusterOperationType::Roll => ClusterReason::Rolling,
            headwater_crds::ClusterOperationType::ScaleOut | headwater_crds::ClusterOperationType::ScaleIn => {
                ClusterReason::Scaling
            }
        };
        let why = operation.blocked_by.clone().unwrap_or_else(|| found.decision.step.to_string());
        return Some(Problem::new(reason, why));
    }
    if pod.is_some() {
        return pod;
    }
    if numbers.ready < numbers.wanted {
        let reason =
            if stop::is_starting(found.cluster) { ClusterReason::Starting } else { ClusterReason::NodesMissing };
        let unready: Vec<String> = found.answers.iter().filter_map(|answer| unready(answer, found)).collect();
        let why = format!("{} of {} pods are ready; {}", numbers.ready, numbers.wanted, unready.join("; "));
        return Some(Problem::new(reason, why));
    }
    let recovering: Vec<String> = found.answers.iter().filter_map(recovering).collect();
    (!recovering.is_empty()).then(|| Problem::new(ClusterReason::Recovering, recovering.join("; ")))
}

/// Why a pod does not serve, if it does not.
pub(super) fn unready(answer: &NodeAnswer, found: Findings<'_>) -> Option<String> {
    let view = found.view;
    let object = found.pods.iter().find(|pod| pod.metadata.name.as_ref() == Some(&answer.name));
    if let Some(why) = view.pod(&answer.name).zip(object).and_then(|(pod, object)| diagnosis::lost_node(pod, object)) {
        return Some(format!("{}: {why}", answer.name));
    }
    let why = match view.pod(&answer.name).map(|pod| &pod.state) {
        Some(PodState::Ready) => return None,
        Some(PodState::Unready { why } | PodState::Broken { why }) => why.clone(),
        Some(PodState::Terminating) => "is being deleted".to_owned(),
        None => "there is no such pod".to_owned(),
    };
    Some(format!("{}: {why}", answer.name))
}

fn recovering(answer: &NodeAnswer) -> Option<String> {
    match &answer.report {
        Ok(report) if has_recovered(report) => None,
        Ok(report) => {
            let done = report.live_groups().filter(|group| group.phase.serves()).count();
            Some(format!("{}: {done} of {} groups recovered", answer.name, report.live_groups().count()))
        }
        Err(why) => Some(format!("{}: {why}", answer.name)),
    }
}

fn ready(found: Findings<'_>, numbers: Numbers, trouble: Option<&Problem>, awaited: Option<&Problem>) -> Answer {
    let Numbers { wanted, ready, quorum, .. } = numbers;
    if quorum.ready >= quorum.majority() {
        if quorum.writable < quorum.majority() {
            return (ConditionStatus::False, ClusterReason::VolumeProblem.as_str(), full_and_ready(found).join("; "));
        }
        let reason = if ready >= wanted { ClusterReason::Available } else { ClusterReason::NodesMissing };
        return (ConditionStatus::True, reason.as_str(), format!("{ready} of {wanted} nodes are serving"));
    }
    let cause = trouble.or(awaited);
    let reason = cause.map_or(ClusterReason::Unreachable, |cause| cause.reason);
    let why = cause.map_or_else(|| format!("{ready} of {wanted} nodes are serving"), |cause| cause.why.clone());
    (ConditionStatus::False, reason.as_str(), why)
}

/// The cause of `Stalled`: a problem that needs an administrator, or a wait that has passed its deadline.
fn stalled(decision: &Decision, trouble: Option<&Problem>, awaited: Option<&Problem>) -> Option<Problem> {
    let late = || {
        let why = awaited.map(|awaited| awaited.why.clone()).unwrap_or_default();
        decision.overdue.then(|| Problem::new(ClusterReason::DeadlineExceeded, why))
    };
    trouble.cloned().or_else(late)
}

fn recovered(answers: &[NodeAnswer], numbers: Numbers) -> Answer {
    let recovering: Vec<String> = answers.iter().filter_map(recovering).collect();
    if recovering.is_empty() && numbers.recovered >= numbers.wanted {
        let why = "all replicas have recovered on every node";
        (ConditionStatus::True, ClusterReason::AllRecovered.as_str(), why.to_owned())
    } else {
        (ConditionStatus::False, ClusterReason::Recovering.as_str(), recovering.join("; "))
    }
}

fn rollout(found: Findings<'_>, decision: &Decision) -> Answer {
    let stopped = found.problem.is_some_and(|problem| !problem.spares_template());
    let blocked = |why| (ConditionStatus::False, ClusterReason::RollBlocked.as_str(), why);
    let problem = || found.problem.map(|problem| problem.why.clone()).unwrap_or_default();
    match &decision.step {
        RollStep::Done if !stopped => {
            (ConditionStatus::True, ClusterReason::Updated.as_str(), "every pod matches the spec".to_owned())
        }
        RollStep::Done => blocked(problem()),
        // Only a missing StatefulSet has neither.
        RollStep::Wait { .. } if found.view.revision.is_none() && found.view.replicas == 0 => {
            let cause = found.problem.map(|problem| format!(": {}", problem.why)).unwrap_or_default();
            blocked(format!("the StatefulSet has not been created{cause}"))
        }
        // The StatefulSet has no revision because the operator leaves it alone.
        RollStep::Wait { .. } if stopped && found.view.revision.is_none() => blocked(problem()),
        RollStep::Wait { why } => {
            let restarting = decision.operation.as_ref().is_some_and(|operation| operation.pod.is_some());
            let reason = match found.view.settings.paused {
                true => ClusterReason::Paused,
                false if restarting => ClusterReason::Rolling,
                false => ClusterReason::RollBlocked,
            };
            let pause = Pause::of(found.cluster).filter(|_| why.contains(&RollWait::Paused));
            (ConditionStatus::False, reason.as_str(), pause.map_or_else(|| roll_waits(why), |pause| pause.message()))
        }
        step => (ConditionStatus::False, ClusterReason::Rolling.as_str(), step.to_string()),
    }
}
