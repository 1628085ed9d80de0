//! The forecast for a Backup or a Restore.

use headwater_crds::conditions::RunReason;
use headwater_crds::{Backup, Restore, StreamCluster};
use serde_json::Value;

use super::Forecast;
use super::access::Change;
use crate::backup::{Task, workload};

/// `cluster` is `None` if it is missing or cannot be read.
pub fn backup(change: Change<'_, Backup>, cluster: Option<&StreamCluster>) -> Forecast {
    let (verb, new) = match change {
        Change::Delete(_) => return deleted("the stored backups stay"),
        Change::Update { old, new } if old.spec == new.spec => return Forecast::default(),
        Change::Update { new, .. } => ("update", new),
        Change::Create(new) => ("create", new),
    };
    let task = Task::from(new);
    let mut forecast = obstructed(&task, cluster);
    if forecast.stalled.is_some() || task.is_finished() {
        return forecast;
    }
    let name = task.workload_name();
    let text = match &new.spec.schedule {
        Some(_) if new.spec.suspend == Some(true) => format!("{verb} CronJob {name}, which is suspended"),
        Some(schedule) => format!("{verb} CronJob {name}, which backs up on the schedule {schedule}"),
        None if verb == "create" => format!("create Job {name}, which backs up once"),
        None => format!("use the new spec if Job {name} has yet to be created, or is deleted"),
    };
    forecast.push("ApplyWorkload", text);
    if new.spec.retention.is_some() {
        forecast.push("Prune", "after each run, delete the backups that spec.retention does not keep".to_owned());
    }
    forecast
}

/// A Restore is immutable, so only a new one has a step.
pub fn restore(change: Change<'_, Restore>, cluster: Option<&StreamCluster>) -> Forecast {
    let new = match change {
        Change::Delete(_) => return deleted("the streams that it has restored stay"),
        Change::Update { .. } => return Forecast::default(),
        Change::Create(new) => new,
    };
    let task = Task::from(new);
    let mut forecast = obstructed(&task, cluster);
    if forecast.stalled.is_none() {
        let existing = if new.spec.skip_existing == Some(true) { "skips" } else { "fails on" };
        let text = format!(
            "create Job {}, which restores once; it {existing} a stream that exists, and never overwrites one",
            task.workload_name()
        );
        forecast.push("ApplyWorkload", text);
    }
    forecast
}

fn deleted(kept: &str) -> Forecast {
    let mut forecast = Forecast::default();
    forecast.push("DeleteWorkload", format!("stop and delete its Jobs; {kept}"));
    forecast
}

fn obstructed(task: &Task<'_>, cluster: Option<&StreamCluster>) -> Forecast {
    match cluster.and_then(|cluster| workload(task, cluster, "", &Value::Null).err()) {
        Some((RunReason::Refused, why)) => Forecast::stalled(why),
        other => Forecast { waits: other.map(|(_, why)| why).into_iter().collect(), ..Forecast::default() },
    }
}
