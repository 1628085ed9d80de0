//! `Backup` and `Restore`: runs of `headwater backup` in Jobs.

#![expect(unreachable_pub, reason = "the schema derive repeats each type, with its visibility, inside a function")]

mod restore;
mod status;
mod storage;

use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::restore::{Restore, RestoreSpec};
pub use self::status::{PartialBackup, RunFailure, RunStatus, RunSuccess};
pub use self::storage::{BackupStorage, PodIdentity, S3Storage, VolumeStorage, WebIdentity};
use crate::ClusterRef;
use crate::cluster::Resources;

/// `NAME` or `ACCOUNT/NAME`.
const STREAM: &str = r"^((\$G|[A-Za-z0-9_-]+)/)?[^\s.*>/\\]+$";
/// A positive duration in one unit.
const SPAN: &str = r"^[1-9][0-9]{0,4}[smhd]$";

/// What to back up, where to and when.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[kube(
    group = "headwater.dev",
    version = "v1alpha1",
    kind = "Backup",
    plural = "backups",
    shortname = "hbk",
    category = "headwater",
    namespaced,
    status = "RunStatus",
    derive = "PartialEq",
    doc = "A backup of a cluster's streams and consumers, taken once or on a schedule.",
    selectable = ".spec.clusterRef.name",
    printcolumn(name = "Ready", type_ = "string", json_path = r#".status.conditions[?(@.type=="Ready")].status"#),
    printcolumn(name = "Status", type_ = "string", json_path = r#".status.conditions[?(@.type=="Ready")].reason"#),
    printcolumn(name = "Schedule", type_ = "string", json_path = ".spec.schedule"),
    printcolumn(name = "Last-Success", type_ = "date", json_path = ".status.lastSuccess.startedAt"),
    printcolumn(name = "Streams", type_ = "integer", json_path = ".status.lastSuccess.streams"),
    printcolumn(name = "Messages", type_ = "integer", json_path = ".status.lastSuccess.messages"),
    printcolumn(name = "Bytes", type_ = "integer", json_path = ".status.lastSuccess.bytes"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    printcolumn(name = "ID", type_ = "string", json_path = ".status.lastSuccess.id", priority = 1),
    validation = Rule::new("size(self.metadata.name) <= 45 && !self.metadata.name.contains('.')")
        .message("metadata.name may have at most 45 characters and no dot: Jobs are named after it")
)]
#[x_kube(
    validation = Rule::new(crate::stream::HAS_NO_NAMESPACE)
        .message("clusterRef.namespace is not allowed: create a Backup in its StreamCluster's namespace"),
    validation = Rule::new("!has(self.streams) || !has(self.accounts)")
        .message("streams cannot be combined with accounts; write ACCOUNT/NAME"),
    validation = Rule::new("has(self.schedule) || !(has(self.timeZone) || has(self.suspend) || has(self.overdueAfter))")
        .message("timeZone, suspend and overdueAfter need a schedule"),
    validation = Rule::new("(has(self.schedule) && has(oldSelf.schedule)) || self == oldSelf")
        .message("a Backup without a schedule is immutable, and a schedule cannot be removed; create another Backup"),
    validation = Rule::new("self.clusterRef.name == oldSelf.clusterRef.name").message("clusterRef.name is immutable")
)]
#[serde(rename_all = "camelCase")]
pub struct BackupSpec {
    /// The StreamCluster, in the same namespace, to back up. Immutable.
    #[serde(default)]
    pub cluster_ref: ClusterRef,

    /// Where the backups are kept.
    pub storage: BackupStorage,

    /// Streams to include, as `NAME` or `ACCOUNT/NAME`. A bucket is `KV_NAME` or `OBJ_NAME`. Default: all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 256), inner(length(max = 320), regex(pattern = STREAM)))]
    pub streams: Option<Vec<String>>,

    /// Accounts whose streams are included. Excludes `streams`. Default: all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 256), inner(length(max = 64), regex(pattern = crate::account::NAME)))]
    pub accounts: Option<Vec<String>>,

    /// Streams to leave out, as `NAME` or `ACCOUNT/NAME`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 256), inner(length(max = 320), regex(pattern = STREAM)))]
    pub exclude: Option<Vec<String>>,

    /// When to run, as for a CronJob, such as `0 3 * * *` or `@hourly`. Default: once, now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 128))]
    pub schedule: Option<String>,

    /// IANA time zone of the schedule. Default: Etc/UTC.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 64))]
    pub time_zone: Option<String>,

    /// Start no further runs. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub suspend: Option<bool>,

    /// Age of the last successful backup at which the schedule is overdue, such as `3h`. Default: 3h, 36h, 8d or 32d
    /// for a schedule that runs every hour, day, week or month; 1.5 intervals plus 1h for `@every`; otherwise 367d.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 8), regex(pattern = SPAN))]
    pub overdue_after: Option<String>,

    /// Read each backup back and check it. Default: true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verify: Option<bool>,

    /// The backups to keep after each successful run, of those with the same cluster ID and selection. Default: all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("has(self.keepLast) || has(self.keepWithin)").message("retention needs keepLast or keepWithin"))]
    pub retention: Option<BackupRetention>,

    /// Settings of the Jobs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<JobSettings>,
}

/// The backups to keep. One that either field covers stays, as does the last verified one.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct BackupRetention {
    /// Keep this many of the newest backups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub keep_last: Option<i32>,
    /// Keep the backups younger than this, such as `30d`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 8), regex(pattern = SPAN))]
    pub keep_within: Option<String>,
}

/// Settings of the Jobs. The image, tolerations, node selector and security context are the cluster's.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq, Eq)]
pub struct JobSettings {
    /// Time after which a run fails, retries included. Default: 12h.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 8), regex(pattern = SPAN))]
    pub timeout: Option<String>,
    /// Resource requests and limits. Default: requests of 100m CPU and 512Mi.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<Resources>,
}
