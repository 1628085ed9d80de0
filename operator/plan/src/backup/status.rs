//! The status of a Backup or a Restore, from the published one and the Jobs that still exist.

use headwater_crds::backup::RunStatus;
use headwater_crds::conditions::RunReason;
use headwater_crds::{Condition, ConditionStatus, ConditionType, GoDuration, Reason};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Pod;

use super::runs::Run;
use super::{Hold, Task, skipped_note};
use crate::Now;

/// Why a task's Job or CronJob is not in place.
pub type Obstacle = (RunReason, String);

/// The status of a task with these Jobs and their pods.
pub fn report(task: &Task<'_>, obstacle: Option<Obstacle>, jobs: &[Job], pods: &[Pod], now: Now) -> RunStatus {
    let (mut status, active) = runs(task, jobs, pods);
    let mut state = obstacle
        .or_else(|| active.clone().filter(|_| task.schedule.is_none()))
        .unwrap_or_else(|| outcome(task, &status, now));
    // A Restore that has succeeded is not reported again, so this outlasts its pod.
    if matches!(state.0, RunReason::Succeeded) {
        state.1.push_str(&skipped_note(pods));
    }
    let is_stalled = matches!(state.0, RunReason::Failed | RunReason::Overdue | RunReason::Refused);
    status.conditions = conditions(task, &state, is_stalled, active.as_ref(), now);
    status
}

/// The status of a schedule that is suspended for a Restore. It is reported as stalled if only an administrator can
/// end the suspension, or if the next backup is overdue.
#[doc(hidden)]
pub fn report_held(task: &Task<'_>, hold: Hold, jobs: &[Job], pods: &[Pod], now: Now) -> RunStatus {
    if task.schedule.is_some_and(|schedule| schedule.is_suspended) {
        return report(task, None, jobs, pods, now);
    }
    let (mut status, active) = runs(task, jobs, pods);
    let is_stalled = hold.is_stalled || task.max_age_seconds().is_some_and(|max| task.age_seconds(&status, now) > max);
    status.conditions = conditions(task, &(RunReason::AwaitingRestore, hold.why), is_stalled, active.as_ref(), now);
    status
}

/// The published status with these Jobs' results, and the state of the Job that is active.
fn runs(task: &Task<'_>, jobs: &[Job], pods: &[Pod]) -> (RunStatus, Option<(RunReason, String)>) {
    let mut status =
        RunStatus { observed_generation: task.metadata.generation, active_job: None, ..task.status.clone() };
    let mut active = None;
    // A recorded run is not read again: its pod may be gone.
    for job in jobs {
        let failure = match Run::of(task, job, pods) {
            Run::Active { job, reason, message, partial } => {
                (status.active_job, active) = (Some(job), Some((reason, message)));
                partial
            }
            Run::Succeeded(run) => {
                if status.last_success.as_ref().is_none_or(|last| last.finished_at < run.finished_at) {
                    status.last_success = Some(run);
                }
                None
            }
            Run::Failed(run) => Some(run),
        };
        if let Some(run) = failure
            && status.last_failure.as_ref().is_none_or(|last| last.finished_at < run.finished_at)
        {
            status.last_failure = Some(run);
        }
    }
    if let Some(success) = &status.last_success {
        status.last_failure.take_if(|failure| failure.finished_at <= success.finished_at);
    }
    (status, active)
}

/// The `Ready` reason and message that follow from the finished runs.
fn outcome(task: &Task<'_>, status: &RunStatus, now: Now) -> (RunReason, String) {
    if task.schedule.is_some_and(|schedule| schedule.is_suspended) {
        return (RunReason::Suspended, "spec.suspend is set".to_owned());
    }
    if let Some(run) = &status.last_failure {
        let retry = match task.schedule {
            Some(_) => "",
            None if task.kind == "Restore" => "; delete the Job to retry, or replace this Restore to change its spec",
            None => "; delete the Job to retry",
        };
        return (RunReason::Failed, format!("Job {} failed: {}: {}{retry}", run.job, run.reason, run.message));
    }
    if let Some(max) = task.max_age_seconds().filter(|max| task.age_seconds(status, now) > *max) {
        let max = GoDuration::from_millis(max.unsigned_abs() * 1000);
        return (RunReason::Overdue, format!("there is no backup younger than {max}"));
    }
    match &status.last_success {
        Some(run) if run.no_backup == Some(true) => {
            (RunReason::Succeeded, format!("Job {} found no backup in spec.storage, and restored nothing", run.job))
        }
        Some(run) if run.from_earlier_count.is_some() => {
            let older = "the backup was partial, so the streams in status.lastSuccess.fromEarlier are older";
            (RunReason::Succeeded, format!("Job {} succeeded; {older}", run.job))
        }
        Some(run) => (RunReason::Succeeded, format!("Job {} succeeded", run.job)),
        None => (RunReason::Scheduled, "no run has finished yet".to_owned()),
    }
}

fn conditions(
    task: &Task<'_>,
    state: &(RunReason, String),
    is_stalled: bool,
    active: Option<&(RunReason, String)>,
    now: Now,
) -> Vec<Condition> {
    let is_ready = matches!(state.0, RunReason::Succeeded | RunReason::Scheduled | RunReason::Suspended);
    let waiting = (!is_ready && !is_stalled).then_some(state).or(active);
    let (generation, now) = (task.metadata.generation.unwrap_or(0), now.to_string());
    [
        (ConditionType::Ready, is_ready, Some(state), Reason::Available),
        (ConditionType::Reconciling, waiting.is_some(), waiting, Reason::Converged),
        (ConditionType::Stalled, is_stalled, is_stalled.then_some(state), Reason::NotStalled),
    ]
    .map(|(kind, holds, cause, otherwise)| {
        let (reason, why) = cause.map_or((otherwise.as_str(), ""), |(reason, why)| (reason.as_str(), why));
        Condition::new(kind, ConditionStatus::from_bool(holds), reason, why, generation, &task.status.conditions, &now)
    })
    .into()
}
