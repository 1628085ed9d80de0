//! The age and completeness of each scheduled Backup. One-time Backups are left out, because their names are unbounded.

use kube_client::ResourceExt as _;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use headwater_crds::Backup;
use headwater_plan::backup::Task;

use crate::clock::now;

/// Prometheus sets `namespace` to the operator's own.
#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct BackupLabels {
    backup_namespace: String,
    backup: String,
}

#[derive(Default)]
pub(super) struct BackupGauges {
    successes: Family<BackupLabels, Gauge>,
    ages: Family<BackupLabels, Gauge>,
    max_ages: Family<BackupLabels, Gauge>,
    missing: Family<BackupLabels, Gauge>,
}

impl BackupGauges {
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register(
            "backup_last_success_time_seconds",
            "Unix time at which a scheduled Backup's last successful run began",
            self.successes.clone(),
        );
        registry.register(
            "backup_age_seconds",
            "Age of a scheduled Backup's last successful run or, without one, of the object",
            self.ages.clone(),
        );
        registry.register(
            "backup_max_age_seconds",
            "Age above which a scheduled Backup is overdue; absent while it is suspended",
            self.max_ages.clone(),
        );
        registry.register(
            "backup_missing_streams",
            "Streams that a scheduled Backup's last run left out, if that run was partial, and otherwise 0",
            self.missing.clone(),
        );
    }

    /// Replaces all samples.
    pub(super) fn set<'a>(&self, backups: impl Iterator<Item = &'a Backup>) {
        let families = [&self.successes, &self.ages, &self.max_ages, &self.missing];
        families.into_iter().for_each(Family::clear);
        for backup in backups.filter(|backup| backup.spec.schedule.is_some()) {
            let labels =
                BackupLabels { backup_namespace: backup.namespace().unwrap_or_default(), backup: backup.name_any() };
            let task = Task::from(backup);
            let started = task.status.last_success.as_ref().and_then(|run| run.started_at.parse().ok());
            let partial = task.status.last_failure.as_ref().and_then(|run| run.partial.as_ref());
            let values = [
                started.map(jiff::Timestamp::as_second),
                Some(task.age_seconds(&task.status, now())),
                task.max_age_seconds(),
                Some(partial.map_or(0, |partial| partial.missing_count)),
            ];
            for (family, value) in families.into_iter().zip(values) {
                if let Some(value) = value {
                    family.get_or_create(&labels).set(value);
                }
            }
        }
    }
}
