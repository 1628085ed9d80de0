//! `Restore`: recreates streams from a backup, once.

use kube::{CustomResource, KubeSchema};
use serde::{Deserialize, Serialize};

use super::{BackupStorage, JobSettings, RunStatus, STREAM};
use crate::ClusterRef;

/// What to restore, and from where. Immutable.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[kube(
    group = "headwater.dev",
    version = "v1alpha1",
    kind = "Restore",
    plural = "restores",
    shortname = "hrs",
    category = "headwater",
    namespaced,
    status = "RunStatus",
    derive = "PartialEq",
    doc = "Recreates streams and their consumers from a backup. It never overwrites an existing stream.",
    selectable = ".spec.clusterRef.name",
    printcolumn(name = "Ready", type_ = "string", json_path = r#".status.conditions[?(@.type=="Ready")].status"#),
    printcolumn(name = "Status", type_ = "string", json_path = r#".status.conditions[?(@.type=="Ready")].reason"#),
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
        .message("clusterRef.namespace is not allowed: create a Restore in its StreamCluster's namespace"),
    validation = Rule::new("!has(self.streams) || !has(self.accounts)")
        .message("streams cannot be combined with accounts; write ACCOUNT/NAME"),
    validation = Rule::new(
        "(has(self.streams) && size(self.streams) == 1) || !(has(self.newName) || has(self.subjects) || has(self.upToSequence))"
    ).message("newName, subjects and upToSequence need exactly one entry in streams"),
    validation = Rule::new("!(has(self.ifBackupExists) && self.ifBackupExists && has(self.backupID))")
        .message("ifBackupExists cannot be combined with backupID: a backup that is named must exist"),
    validation = Rule::new("self == oldSelf").message("a Restore is immutable; create another")
)]
#[serde(rename_all = "camelCase")]
pub struct RestoreSpec {
    /// The StreamCluster, in the same namespace, to restore into.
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

    /// The backup to restore, as in a Backup's `status.lastSuccess.id`. Required if `storage` has backups of several
    /// clusters, unless each was restored in full from the one before. Default: the newest.
    #[serde(rename = "backupID", default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 128), regex(pattern = r"^[A-Za-z0-9][A-Za-z0-9._-]*$"))]
    pub backup_id: Option<String>,

    /// Replicas of each stream. Default: as backed up, and at most the cluster's size.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 5))]
    pub replicas: Option<i32>,

    /// Restore the consumers with their positions. Default: true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub consumers: Option<bool>,

    /// Keep the placement tags. Set it to false for a cluster that lacks them. Default: true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub placement: Option<bool>,

    /// Keep mirrors and sources. With false they become ordinary streams, as when their remote is gone. Default: true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origins: Option<bool>,

    /// Leave existing streams as they are and restore the others, instead of failing. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub skip_existing: Option<bool>,

    /// Succeed without restoring anything if `storage` can be read and has no backup, as at a first install.
    /// Excludes `backupID`. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub if_backup_exists: Option<bool>,

    /// Omit the messages stored after this time (RFC 3339).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64), extend("format" = "date-time"))]
    pub up_to_time: Option<String>,

    /// Omit the messages after this sequence. For a single stream.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub up_to_sequence: Option<i64>,

    /// Restore a single stream under this name: `NAME` in its own account, or `ACCOUNT/NAME`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 320), regex(pattern = STREAM))]
    pub new_name: Option<String>,

    /// Other subjects for a single stream, so that it can exist beside the original.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 256), inner(length(max = 255), regex(pattern = r"^[^\s.]+(\.[^\s.]+)*$")))]
    pub subjects: Option<Vec<String>>,

    /// Settings of the Jobs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<JobSettings>,
}

impl RestoreSpec {
    /// `newName`, with the account of the original unless it names one.
    pub fn qualified_new_name(&self) -> Option<String> {
        let name = self.new_name.as_ref()?;
        Some(match self.streams.iter().flatten().find_map(|original| original.split_once('/')) {
            Some((account, _)) if !name.contains('/') => format!("{account}/{name}"),
            _ => name.clone(),
        })
    }
}
