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
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[x_kube(validation = Rule::new(
    "(has(self.secretName) ? 1 : 0) + (has(self.webIdentity) ? 1 : 0) + (has(self.podIdentity) ? 1 : 0) == 1"
).message("s3 needs exactly one of secretName, webIdentity and podIdentity"))]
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
    /// Secret with `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY` and optionally `AWS_SESSION_TOKEN`. Set exactly one of
    /// this, `webIdentity` and `podIdentity`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schemars(length(max = 253), regex(pattern = OBJECT_NAME))]
    pub secret_name: String,
    /// Exchange a ServiceAccount's token for the keys of a role, as with IAM roles for service accounts (IRSA).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub web_identity: Option<WebIdentity>,
    /// Get the keys from the EKS Pod Identity agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod_identity: Option<PodIdentity>,
    /// Secret whose `ca.crt` verifies the endpoint. Default: public CAs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253), regex(pattern = OBJECT_NAME))]
    pub ca_secret_name: Option<String>,
}

impl S3Storage {
    /// The ServiceAccount that the Jobs get their keys through, unless those are static.
    #[doc(hidden)]
    pub fn service_account(&self) -> Option<&str> {
        let web = self.web_identity.as_ref().map(|identity| identity.service_account_name.as_str());
        web.or(self.pod_identity.as_ref().map(|identity| identity.service_account_name.as_str()))
    }
}

/// Keys from a token service (STS), in exchange for a ServiceAccount's token.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct WebIdentity {
    /// The ServiceAccount, in the same namespace, that the Jobs run as.
    #[schemars(length(max = 253), regex(pattern = OBJECT_NAME))]
    pub service_account_name: String,
    /// The role to assume, with a projected token for the audience `sts.amazonaws.com`. Default: the role and the token
    /// that the EKS webhook injects for the ServiceAccount's annotation.
    #[serde(rename = "roleARN", default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 2048), regex(pattern = r"^arn:[A-Za-z0-9:/_+=,.@-]+$"))]
    pub role_arn: Option<String>,
    /// URL of the token service. Default: AWS STS in the bucket's region.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512), regex(pattern = r"^https://[^\s@?#]+$"))]
    pub sts_endpoint: Option<String>,
}

/// Keys from the EKS Pod Identity agent.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct PodIdentity {
    /// The ServiceAccount, in the same namespace, that the Jobs run as. It needs a Pod Identity association.
    #[schemars(length(max = 253), regex(pattern = OBJECT_NAME))]
    pub service_account_name: String,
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
