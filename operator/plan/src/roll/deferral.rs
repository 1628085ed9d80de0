//! Defers a roll while `rollout.window` is closed.
//!
//! A deferred roll has no operation in the status. So no deadline runs, the operator polls as for an idle cluster, and
//! durability changes, scaling and balancing continue. The canaries are still judged.

use headwater_crds::{ClusterReason, ConditionType, StreamCluster, StreamClusterStatus};

use super::revisions::{Revisions, revision_of};
use super::schedule::Schedule;
use super::{Decision, Operation, PodState, RollStep, RollWait, Stage, Trial};
use crate::cluster::Problem;
use crate::time::Now;

/// On a StreamCluster: the revision that is rolled out without waiting for the window. It names a revision, so that an
/// annotation that is left behind does not exempt the next change.
pub const ROLL_NOW_ANNOTATION: &str = "headwater.dev/roll-now";
/// The reason of `RolloutComplete` while a roll is deferred.
pub const OUTSIDE_WINDOW: &str = "OutsideWindow";

/// A closed window.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deferral {
    /// When it opens; `None` if it is invalid.
    opens_at: Option<Now>,
    /// The command that exempts the wanted revision.
    command: String,
}

/// What is wrong with the cluster's window, if anything.
pub fn problem(cluster: &StreamCluster) -> Option<Problem> {
    let why = Schedule::new(&cluster.spec.rollout().window?).err()?;
    Some(Problem::new(ClusterReason::InvalidSpec, why))
}

impl Deferral {
    /// `None` if `revision` may be rolled out now. An invalid window never opens.
    pub fn of(cluster: &StreamCluster, revision: &str, now: Now) -> Option<Self> {
        let (metadata, window) = (&cluster.metadata, cluster.spec.rollout().window?);
        let exempt = metadata.annotations.as_ref().and_then(|all| all.get(ROLL_NOW_ANNOTATION));
        let schedule = Schedule::new(&window).ok();
        if exempt.is_some_and(|exempt| exempt == revision) || schedule.as_ref().is_some_and(|each| each.is_open(now)) {
            return None;
        }
        let opens_at = schedule.and_then(|schedule| schedule.next_opening(now));
        let command = format!(
            "kubectl annotate streamclusters.headwater.dev/{} -n {} --overwrite {ROLL_NOW_ANNOTATION}={revision}",
            metadata.name.as_deref().unwrap_or_default(),
            metadata.namespace.as_deref().unwrap_or_default(),
        );
        Some(Self { opens_at, command })
    }

    /// What a roll waits for.
    pub fn cause(&self) -> String {
        let until = self.opens_at.map_or_else(|| "is corrected".to_owned(), |at| format!("opens at {at}"));
        format!("no pod is restarted until rollout.window {until}")
    }

    /// Replaces the roll planner's decision with a wait if it leads to the restart of another working pod.
    pub fn apply(
        &self,
        trial: &Trial<'_>,
        state: &Revisions,
        recorded: Option<&Operation>,
        decision: Decision,
    ) -> Decision {
        let Some(next) = decision.order.first() else { return decision };
        if trial.view.settings.paused
            || matches!(decision.step, RollStep::DeleteBroken { .. })
            || is_rollback(trial, state, next)
            || finishes_a_pod(trial, recorded, &decision)
        {
            return decision;
        }
        Decision { step: self.step(), operation: None, overdue: false, interrupts: Vec::new(), ..decision }
    }

    /// Whether the roll waits for this window, and for nothing else.
    pub fn holds(&self, decision: &Decision) -> bool {
        decision.step == self.step()
    }

    /// Says in the status of a cluster whose roll is deferred when it continues.
    pub fn report(&self, status: &mut StreamClusterStatus) {
        if let Some(rollout) = &mut status.rollout {
            rollout.window_opens_at = self.opens_at.map(|at| at.to_string());
        }
        let complete = ConditionType::RolloutComplete.as_str();
        for condition in status.conditions.iter_mut().filter(|condition| condition.r#type == complete) {
            OUTSIDE_WINDOW.clone_into(&mut condition.reason);
        }
    }

    fn step(&self) -> RollStep {
        let why = format!("{}. To restart them now: {}", self.cause(), self.command);
        RollStep::Wait { why: vec![RollWait::Busy { why }] }
    }
}

/// Whether the restart of `next` undoes a failed revision. It still does after the spec has been corrected.
fn is_rollback(trial: &Trial<'_>, state: &Revisions, next: &str) -> bool {
    let pod = trial.pods.iter().find(|pod| pod.metadata.name.as_deref() == Some(next));
    let has_failed =
        pod.zip(state.failure.as_ref()).is_some_and(|(pod, failure)| revision_of(&pod.metadata) == failure.revision);
    has_failed || state.abandoned().is_some()
}

/// Whether the decision concerns a pod whose restart has begun.
fn finishes_a_pod(trial: &Trial<'_>, recorded: Option<&Operation>, decision: &Decision) -> bool {
    let Some(operation) = &decision.operation else { return false };
    let Some(pod) = &operation.pod else { return false };
    let is_running = trial.view.pods.iter().any(|live| live.uid == pod.uid && live.state != PodState::Terminating);
    // A pod that still runs is given up once it has to wait or is overdue, or it could be evicted hours later.
    let is_under_way = |operation: &Operation| {
        operation.pod.as_ref().is_some_and(|chosen| chosen.uid == pod.uid)
            && matches!(operation.stage, Stage::TransferLeaders | Stage::Evict)
            && trial.now <= operation.deadline
    };
    !is_running || (recorded.is_some_and(is_under_way) && is_under_way(operation))
}
