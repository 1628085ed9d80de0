//! The status of a Backup or a Restore, from the published one and the Jobs that still exist.

use headwater_crds::backup::RunStatus;
use headwater_crds::conditions::RunReason;
use headwater_crds::{Condition, ConditionStatus, ConditionType, GoDuration, Reason};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Pod;

use super::Task;
use super::runs::Run;
use crate::Now;

/// Why a task's Job or CronJob is not in place.
pub type Obstacle = (RunReason, String);

/// The status of a task with these Jobs and their pods.
pub fn report(task: &Task<'_>, obstacle: Option<Obstacle>, jobs: &[Job], pods: &[Pod], now: Now) -> RunStatus {
    let mut status =
        RunStatus { observed_generation: task.metadata.generation, active_job: None, ..task.status.clone() };
    let mut active = None;
    // A recorded run is not read again: its pod may be gone.
    for job in jobs {
        match Run::of(job, pods) {
            Run::Active { job, reason, message } => (status.active_job, active) = (Some(job), Some((reason, message))),
            Run::Succeeded(run)
                if status.last_success.as_ref().is_none_or(|last| last.finished_at < run.finished_at) =>
            {
                status.last_success = Some(run);
            }
            Run::Failed(run) if status.last_failure.as_ref().is_none_or(|last| last.finished_at < run.finished_at) => {
                status.last_failure = Some(run);
            }
            Run::Succeeded(_) | Run::Failed(_) => {}
        }
    }
    if let Some(success) = &status.last_success {
        status.last_failure.take_if(|failure| failure.finished_at <= success.finished_at);
    }
    let state = obstacle
        .or_else(|| active.clone().filter(|_| task.schedule.is_none()))
        .unwrap_or_else(|| outcome(task, &status, now));
    status.conditions = conditions(task, &state, active.as_ref(), now);
    status
}

/// The `Ready` reason and message that follow from the finished runs.
fn outcome(task: &Task<'_>, status: &RunStatus, now: Now) -> (RunReason, String) {
    if task.schedule.is_some_and(|schedule| schedule.is_suspended) {
        return (RunReason::Suspended, "spec.suspend is set".to_owned());
    }
    if let Some(run) = &status.last_failure {
        let retry = if task.schedule.is_none() { "; delete the Job to retry" } else { "" };
        return (RunReason::Failed, format!("Job {} failed: {}: {}{retry}", run.job, run.reason, run.message));
    }
    if let Some(max) = task.max_age_seconds().filter(|max| task.age_seconds(status, now) > *max) {
        let max = GoDuration::from_millis(max.unsigned_abs() * 1000);
        return (RunReason::Overdue, format!("there is no backup younger than {max}"));
    }
    match &status.last_success {
        Some(run) => (RunReason::Succeeded, format!("Job {} succeeded", run.job)),
        None => (RunReason::Scheduled, "no run has finished yet".to_owned()),
    }
}

fn conditions(
    task: &Task<'_>,
    state: &(RunReason, String),
    active: Option<&(RunReason, String)>,
    now: Now,
) -> Vec<Condition> {
    let is_ready = matches!(state.0, RunReason::Succeeded | RunReason::Scheduled | RunReason::Suspended);
    let is_stalled = matches!(state.0, RunReason::Failed | RunReason::Overdue | RunReason::Refused);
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
