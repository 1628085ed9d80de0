//! Reads a run's state from its Job, and its result from the termination message of its pod.

use headwater_crds::backup::{PartialBackup, RunFailure, RunSuccess};
use headwater_crds::conditions::RunReason;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{ContainerState, ContainerStateTerminated, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::Value;

use super::Task;
use super::workload::CONTAINER;
use crate::Now;

pub(super) enum Run {
    /// `partial` is its last attempt, if that stored a partial backup.
    Active {
        job: String,
        reason: RunReason,
        message: String,
        partial: Option<RunFailure>,
    },
    Succeeded(RunSuccess),
    Failed(RunFailure),
}

impl Run {
    pub(super) fn of(task: &Task<'_>, object: &Job, pods: &[Pod]) -> Self {
        let is_own = |pod: &&Pod| {
            pod.metadata.owner_references.iter().flatten().any(|owner| Some(&owner.uid) == object.metadata.uid.as_ref())
        };
        let mut pods: Vec<&Pod> = pods.iter().filter(is_own).collect();
        pods.sort_by_key(|pod| &pod.metadata.creation_timestamp);
        let mut exits = pods.iter().rev().filter_map(|pod| state(pod)?.terminated.as_ref());
        let job = object.metadata.name.clone().unwrap_or_default();
        let condition = |name: &str| {
            object.status.as_ref()?.conditions.as_ref()?.iter().find(|each| each.type_ == name && each.status == "True")
        };
        if let Some(complete) = condition("Complete") {
            let result = exits.find(|exit| exit.exit_code == 0).map(result).unwrap_or_default();
            return Self::Succeeded(RunSuccess {
                job,
                started_at: text(object.metadata.creation_timestamp.as_ref()),
                finished_at: text(complete.last_transition_time.as_ref()),
                id: result["id"].as_str().map(str::to_owned),
                streams: result["streams"].as_i64(),
                messages: result["messages"].as_i64(),
                bytes: result["bytes"].as_i64(),
                uploaded_bytes: result["uploaded_bytes"].as_i64(),
                verified: result["verified"].as_bool(),
                no_backup: result["no_backup"].as_bool().filter(|is_none| *is_none),
                from_earlier: streams(&result["from_earlier"]),
                from_earlier_count: result["from_earlier_count"].as_i64().filter(|count| *count > 0),
            });
        }
        let exit = exits.find(|exit| exit.exit_code != 0);
        let error = exit.map(|exit| error(task, exit));
        if let Some(failed) = condition("Failed") {
            let of_job = (failed.reason.clone().unwrap_or_default(), failed.message.clone().unwrap_or_default());
            let (reason, message) = error.filter(|_| of_job.0 != "DeadlineExceeded").unwrap_or(of_job);
            let finished_at = text(failed.last_transition_time.as_ref());
            let partial = exit.and_then(partial);
            return Self::Failed(RunFailure { job, finished_at, reason, message, partial });
        }
        let (reason, doing) = pods.last().map_or_else(|| no_pod(task), |pod| progress(pod));
        // The retries take minutes, and the missing streams are not backed up meanwhile.
        let partial = exit.zip(error.clone()).and_then(|(exit, (reason, message))| {
            let (finished_at, partial) = (text(exit.finished_at.as_ref()), Some(partial(exit)?));
            Some(RunFailure { job: job.clone(), finished_at, reason, message, partial })
        });
        let before = error.map(|(reason, why)| format!("; the last attempt failed: {reason}: {why}"));
        Self::Active { message: format!("Job {job} {doing}{}", before.unwrap_or_default()), job, reason, partial }
    }
}

fn no_pod(task: &Task<'_>) -> (RunReason, String) {
    let advice = task.service_account().map(|name| format!(", and check that ServiceAccount {name} exists"));
    pending(&format!("has no pod yet; see its events{}", advice.unwrap_or_default()))
}

fn progress(pod: &Pod) -> (RunReason, String) {
    let conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let unscheduled = conditions.filter(|each| each.type_ == "PodScheduled").find_map(|each| each.message.as_ref());
    match state(pod) {
        Some(ContainerState { terminated: Some(exit), .. }) if exit.exit_code != 0 => pending("waits to retry"),
        Some(state) if state.waiting.is_none() => (RunReason::Running, "is running".to_owned()),
        other => match other.and_then(|state| state.waiting.as_ref()?.message.as_ref()).or(unscheduled) {
            Some(why) => pending(&format!("cannot start: {why}")),
            None => pending("is starting"),
        },
    }
}

fn pending(doing: &str) -> (RunReason, String) {
    (RunReason::Pending, doing.to_owned())
}

pub(super) fn state(pod: &Pod) -> Option<&ContainerState> {
    pod.status.as_ref()?.container_statuses.as_ref()?.iter().find(|each| each.name == CONTAINER)?.state.as_ref()
}

pub(super) fn result(exit: &ContainerStateTerminated) -> Value {
    exit.message.as_ref().and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
}

/// Reason and message. A command that was killed, or an image without it, leaves no result.
fn error(task: &Task<'_>, exit: &ContainerStateTerminated) -> (String, String) {
    let error = &result(exit)["error"];
    if let (Some(reason), Some(message)) = (error["reason"].as_str(), error["message"].as_str()) {
        let advice = task.missing_injection(message).map(|advice| format!("; {advice}"));
        let reason = if partial(exit).is_some() { "Partial" } else { reason };
        return (reason.to_owned(), task.in_own_terms(message) + &advice.unwrap_or_default());
    }
    if let Some(advice) = exit.message.as_ref().and_then(|text| task.outdated_image(text)) {
        return ("Unsupported".to_owned(), advice);
    }
    let output = exit.message.as_ref().map(|text| format!(": {}", task.in_own_terms(text.trim()))).unwrap_or_default();
    (exit.reason.clone().unwrap_or_else(|| "Error".to_owned()), format!("exit code {}{output}", exit.exit_code))
}

/// What the backup that a failed attempt stored lacks, if it stored one.
fn partial(exit: &ContainerStateTerminated) -> Option<PartialBackup> {
    let result = result(exit);
    let mut partial = PartialBackup::default();
    partial.missing_count = result["missing_count"].as_i64().filter(|count| *count > 0)?;
    partial.id = result["id"].as_str()?.to_owned();
    partial.missing = streams(&result["missing"]);
    Some(partial)
}

/// The names in a list of the result.
fn streams(list: &Value) -> Vec<String> {
    list.as_array().into_iter().flatten().filter_map(|entry| entry["stream"].as_str()).map(str::to_owned).collect()
}

/// In UTC and whole seconds, so that the texts sort as the times do.
fn text(time: Option<&Time>) -> String {
    Now::from_unix_ms(time.map_or(0, |time| time.0.as_millisecond())).to_string()
}
