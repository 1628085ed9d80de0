//! Where a `Backup` writes and a `Restore` reads.

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A relative path that needs no escaping in a URL. No segment starts with a dot.
const PATH: &str = r"^[A-Za-z0-9_-][A-Za-z0-9._-]*(/[A-Za-z0-9_-][A-Za-z0-9._-]*)*$";
const OBJECT_NAME: &str = r"^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$";

/// Where the backups are kept: exactly one of `s3` and `persistentVolumeClaim`.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[x_kube(validation = Rule::new("has(self.s3) != has(self.persistentVolumeClaim)").message("storage needs exactly one of s3 and persistentVolumeClaim"))]
#[serde(rename_all = "camelCase")]
pub struct BackupStorage {
    /// A bucket in S3-compatible storage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub s3: Option<S3Storage>,
    /// A PVC in the same namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub persistent_volume_claim: Option<VolumeStorage>,
}

/// A bucket in S3-compatible storage.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct S3Storage {
    /// Name of an existing bucket.
    #[schemars(length(min = 3, max = 63), regex(pattern = OBJECT_NAME))]
    pub bucket: String,
    /// Key prefix, such as `prod/nightly`. Give each schedule its own. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512), regex(pattern = PATH))]
    pub prefix: Option<String>,
    /// URL of the service, without credentials. Default: Amazon S3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512), regex(pattern = r"^https?://[^\s@?#]+$"))]
    pub endpoint: Option<String>,
    /// Region of the bucket. Default: us-east-1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64), regex(pattern = r"^[A-Za-z0-9_-]+$"))]
    pub region: Option<String>,
    /// Secret with `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY` and optionally `AWS_SESSION_TOKEN`.
    #[schemars(length(max = 253), regex(pattern = OBJECT_NAME))]
    pub secret_name: String,
    /// Secret whose `ca.crt` verifies the endpoint. Default: public CAs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253), regex(pattern = OBJECT_NAME))]
    pub ca_secret_name: Option<String>,
}

/// A PVC in the same namespace.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct VolumeStorage {
    /// Name of the PVC.
    #[schemars(length(max = 253), regex(pattern = OBJECT_NAME))]
    pub claim_name: String,
    /// Directory in the volume. Give each schedule its own. Default: headwater.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512), regex(pattern = PATH))]
    pub path: Option<String>,
}
