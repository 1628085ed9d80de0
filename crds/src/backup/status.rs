//! The status of a `Backup` or a `Restore`. It outlasts the Jobs that it describes.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Condition;

/// The runs so far.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct RunStatus {
    /// The `metadata.generation` that this status was computed from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// The Job that is running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub active_job: Option<String>,
    /// The newest run that succeeded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_success: Option<RunSuccess>,
    /// The newest run that failed, until a later one succeeds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_failure: Option<RunFailure>,
    /// `Ready`, `Reconciling` and `Stalled`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,
}

/// A run that succeeded. If its pod was deleted before the operator saw it, only the Job and the times are known.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct RunSuccess {
    /// Name of the Job.
    pub job: String,
    /// When the Job was created. A backup has every message acknowledged before then.
    #[schemars(extend("format" = "date-time"))]
    pub started_at: String,
    /// When the Job completed.
    #[schemars(extend("format" = "date-time"))]
    pub finished_at: String,
    /// ID of the backup in its storage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Number of streams.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub streams: Option<i64>,
    /// Number of messages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub messages: Option<i64>,
    /// Size in bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub bytes: Option<i64>,
    /// Bytes that a backup added to its storage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub uploaded_bytes: Option<i64>,
    /// Whether a backup was read back and checked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verified: Option<bool>,
    /// True if a Restore with `ifBackupExists` found no backup, and so restored nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub no_backup: Option<bool>,
    /// The streams that a Restore took from earlier backups, because its own was partial. Of many, only the first are
    /// listed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub from_earlier: Vec<String>,
    /// Number of streams that a Restore took from earlier backups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub from_earlier_count: Option<i64>,
}

/// A run that failed.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct RunFailure {
    /// Name of the Job.
    pub job: String,
    /// When the Job failed.
    #[schemars(extend("format" = "date-time"))]
    pub finished_at: String,
    /// The cause, such as `AccessDenied`, `StreamExists`, `Partial` or `DeadlineExceeded`.
    pub reason: String,
    /// What failed, and where.
    pub message: String,
    /// Set if the run stored a backup that lacks some streams.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partial: Option<PartialBackup>,
}

/// A backup that lacks some of the selected streams.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct PartialBackup {
    /// ID of the backup in its storage.
    pub id: String,
    /// Number of streams that it lacks.
    #[schemars(range(min = 0))]
    pub missing_count: i64,
    /// The streams that it lacks, as `NAME` or `ACCOUNT/NAME`. Of many, only the first are listed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
}
