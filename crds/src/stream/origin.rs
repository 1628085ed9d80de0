//! The streams that a `Stream` or a `KeyValue` copies from. Field names follow NACK, which lacks `remote`.

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A stream to copy messages from.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[x_kube(
    validation = Rule::new("!has(self.remote) || !has(self.externalApiPrefix)")
        .message("remote cannot be combined with externalApiPrefix"),
    validation = Rule::new("!has(self.optStartTime) || !has(self.optStartSeq) || self.optStartSeq == 0")
        .message("optStartTime cannot be combined with optStartSeq"),
    validation = Rule::new("!has(self.filterSubject) || !has(self.subjectTransforms) || size(self.subjectTransforms) == 0")
        .message("filterSubject cannot be combined with subjectTransforms")
)]
#[serde(rename_all = "camelCase")]
pub struct Origin {
    /// Name of the origin on its server.
    #[schemars(length(min = 1, max = 255), regex(pattern = r"^[^\s.*>/\\]+$"))]
    pub name: String,

    /// The entry of the cluster's remotes file that leads to the origin. Default: this cluster and account.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 64), regex(pattern = r"^[A-Za-z0-9_-]+$"))]
    pub remote: Option<String>,

    /// NACK-compatible alias: `$JS.NAME.API` means `remote: NAME`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 72), regex(pattern = r"^\$JS\.[A-Za-z0-9_-]+\.API$"))]
    pub external_api_prefix: Option<String>,

    /// First sequence to copy. Default: the origin's first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub opt_start_seq: Option<i64>,

    /// Copy the messages stored at or after this time (RFC 3339).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64), extend("format" = "date-time"))]
    pub opt_start_time: Option<String>,

    /// Copy only the messages that match this filter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 255), regex(pattern = r"^[^\s.]+(\.[^\s.]+)*$"))]
    pub filter_subject: Option<String>,

    /// Copy only the messages that match one of these, and rewrite their subjects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64))]
    pub subject_transforms: Option<Vec<OriginTransform>>,
}

/// A filter with an optional subject mapping.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq, Eq)]
pub struct OriginTransform {
    /// Filter for the origin's subjects. Default: `>`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 255), regex(pattern = r"^[^\s.]+(\.[^\s.]+)*$"))]
    pub source: Option<String>,

    /// The subject to store the message under, in NATS subject mapping syntax. Default: unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 1024))]
    pub dest: Option<String>,
}

impl Origin {
    /// The JetStream API prefix of the origin, if it is in another cluster.
    pub fn api_prefix(&self) -> Option<String> {
        self.remote.as_ref().map(|remote| format!("$JS.{remote}.API")).or_else(|| self.external_api_prefix.clone())
    }

    /// Whether it has at least one subject transform.
    pub fn has_transforms(&self) -> bool {
        self.subject_transforms.as_ref().is_some_and(|transforms| !transforms.is_empty())
    }

    /// The remote that an API prefix names, if it has the form `$JS.NAME.API`.
    pub fn remote_of(api_prefix: &str) -> Option<&str> {
        let name = api_prefix.strip_prefix("$JS.")?.strip_suffix(".API")?;
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '-';
        ((1..=64).contains(&name.len()) && name.chars().all(is_allowed)).then_some(name)
    }

    /// As the SDKs complete the mirror of a key-value bucket.
    pub(crate) fn of_bucket(&self) -> Self {
        Self { name: format!("KV_{}", self.bucket()), ..self.clone() }
    }

    /// As the SDKs complete a source of `bucket`: its keys become that bucket's.
    pub(crate) fn feeding_bucket(&self, bucket: &str) -> Self {
        if self.has_transforms() {
            return self.clone();
        }
        let mut origin = self.of_bucket();
        if self.api_prefix().is_none() || self.bucket() != bucket {
            let [source, dest] = [self.bucket(), bucket].map(|name| Some(format!("$KV.{name}.>")));
            origin.subject_transforms = Some(vec![OriginTransform { source, dest }]);
        }
        origin
    }

    fn bucket(&self) -> &str {
        self.name.strip_prefix("KV_").unwrap_or(&self.name)
    }
}
