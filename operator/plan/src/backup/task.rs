//! What a Backup and a Restore have in common: a command line, and when to run it.

use std::fmt::Display;

use headwater_crds::backup::{BackupStorage, JobSettings, RunStatus};
use headwater_crds::{Backup, GoDuration, Restore};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::jiff::Timestamp;

use crate::Now;

const HOUR: i64 = 3600;
const DAY: i64 = 24 * HOUR;
const TIMEOUT_SECONDS: i64 = 12 * HOUR;

/// A Backup or a Restore.
#[derive(Clone, Debug)]
pub struct Task<'a> {
    /// The object's kind.
    pub kind: &'static str,
    /// Name of its StreamCluster.
    pub cluster: &'a str,
    /// `None` runs it once.
    pub schedule: Option<Schedule<'a>>,
    /// The published status.
    pub status: RunStatus,
    pub(super) metadata: &'a ObjectMeta,
    pub(super) storage: &'a BackupStorage,
    pub(super) settings: JobSettings,
    pub(super) args: Args,
}

/// When a Backup runs.
#[derive(Clone, Copy, Debug)]
pub struct Schedule<'a> {
    pub(super) cron: &'a str,
    pub(super) time_zone: &'a str,
    pub(super) is_suspended: bool,
    overdue_after: Option<&'a str>,
}

impl<'a> From<&'a Backup> for Task<'a> {
    fn from(Backup { metadata, spec, status }: &'a Backup) -> Self {
        // A retry has the same id. A later Job of the same name must not, or it would find its backup complete.
        let mut args = Args(["backup", "create", "--id=$(JOB_NAME)-$(JOB_UID)"].map(str::to_owned).into());
        args.add("stream", spec.streams.iter().flatten());
        args.add("account", spec.accounts.iter().flatten());
        args.add("exclude", spec.exclude.iter().flatten());
        args.switch("verify", spec.verify != Some(false));
        if let Some(retention) = &spec.retention {
            args.add("keep-last", retention.keep_last);
            args.add("keep-within", retention.keep_within.as_ref());
        }
        let schedule = spec.schedule.as_deref().map(|cron| Schedule {
            cron,
            time_zone: spec.time_zone.as_deref().unwrap_or("Etc/UTC"),
            is_suspended: spec.suspend == Some(true),
            overdue_after: spec.overdue_after.as_deref(),
        });
        let (status, settings) = (status.clone().unwrap_or_default(), spec.job.clone().unwrap_or_default());
        Self {
            kind: "Backup",
            cluster: &spec.cluster_ref.name,
            schedule,
            status,
            metadata,
            storage: &spec.storage,
            settings,
            args,
        }
    }
}

impl<'a> From<&'a Restore> for Task<'a> {
    fn from(Restore { metadata, spec, status }: &'a Restore) -> Self {
        let mut args = Args(["backup", "restore"].map(str::to_owned).into());
        args.add("restore-id", metadata.uid.as_ref());
        args.add("id", spec.backup_id.as_ref());
        args.add("stream", spec.streams.iter().flatten());
        args.add("account", spec.accounts.iter().flatten());
        args.add("exclude", spec.exclude.iter().flatten());
        args.add("replicas", spec.replicas);
        args.add("up-to-time", spec.up_to_time.as_ref());
        args.add("up-to-seq", spec.up_to_sequence);
        args.add("as", spec.qualified_new_name());
        args.add("subject", spec.subjects.iter().flatten());
        args.switch("no-consumers", spec.consumers == Some(false));
        args.switch("no-placement", spec.placement == Some(false));
        args.switch("no-origins", spec.origins == Some(false));
        args.switch("skip-existing", spec.skip_existing == Some(true));
        args.switch("if-exists", spec.if_backup_exists == Some(true));
        let (status, settings) = (status.clone().unwrap_or_default(), spec.job.clone().unwrap_or_default());
        Self {
            kind: "Restore",
            cluster: &spec.cluster_ref.name,
            schedule: None,
            status,
            metadata,
            storage: &spec.storage,
            settings,
            args,
        }
    }
}

impl Task<'_> {
    /// Name of its Job or CronJob.
    pub fn workload_name(&self) -> String {
        format!("{}-{}", self.metadata.name.as_deref().unwrap_or_default(), self.kind.to_lowercase())
    }

    /// Whether it never runs again, even if its Job is deleted.
    pub fn is_finished(&self) -> bool {
        self.schedule.is_none() && self.status.last_success.is_some()
    }

    /// Seconds since the last successful run in `status` began or, without one, since the object was created.
    pub fn age_seconds(&self, status: &RunStatus, now: Now) -> i64 {
        let started = status.last_success.as_ref().and_then(|run| run.started_at.parse::<Timestamp>().ok());
        let since = started.or(self.metadata.creation_timestamp.as_ref().map(|time| time.0));
        since.map_or(0, |since| now.since_ms(Now::from_unix_ms(since.as_millisecond())) / 1000)
    }

    /// The age above which it is overdue. Only a schedule that is not suspended has one.
    pub fn max_age_seconds(&self) -> Option<i64> {
        let schedule = self.schedule.filter(|schedule| !schedule.is_suspended)?;
        let default = match schedule.cron.split_whitespace().collect::<Vec<_>>()[..] {
            ["@every", interval] => seconds(Some(interval)).unwrap_or(DAY) * 3 / 2 + HOUR,
            ["@hourly"] | [_, "*", "*" | "?", "*", "*" | "?"] => 3 * HOUR,
            ["@daily" | "@midnight"] | [_, _, "*" | "?", "*", "*" | "?"] => 36 * HOUR,
            ["@weekly"] | [_, _, "*" | "?", "*", _] => 8 * DAY,
            ["@monthly"] | [_, _, _, "*", _] => 32 * DAY,
            _ => 367 * DAY,
        };
        Some(seconds(schedule.overdue_after).unwrap_or(default))
    }

    /// The ServiceAccount that its Jobs need instead of the cluster's.
    pub(super) fn service_account(&self) -> Option<&str> {
        self.storage.s3.as_ref()?.service_account()
    }

    pub(super) fn timeout_seconds(&self) -> i64 {
        seconds(self.settings.timeout.as_deref()).unwrap_or(TIMEOUT_SECONDS)
    }
}

fn seconds(duration: Option<&str>) -> Option<i64> {
    Some(duration?.parse::<GoDuration>().ok()?.as_nanos() / 1_000_000_000)
}

/// A container's arguments.
#[derive(Clone, Debug)]
pub(super) struct Args(pub(super) Vec<String>);

impl Args {
    /// One flag for each value. `$` is escaped: the kubelet would replace `$(NAME)` with that variable, such as a key.
    pub(super) fn add(&mut self, flag: &str, values: impl IntoIterator<Item = impl Display>) {
        self.0.extend(values.into_iter().map(|value| format!("--{flag}={value}").replace('$', "$$")));
    }

    fn switch(&mut self, flag: &str, is_on: bool) {
        self.0.extend(is_on.then(|| format!("--{flag}")));
    }
}
