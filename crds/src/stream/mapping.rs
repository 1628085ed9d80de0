//! The subject mappings of a `Stream`. Field names follow NACK, which has both `dest` and `destination`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Rewrite the subject of each message before it is stored. `{}` means no transform. Default: none.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq, Eq)]
pub struct SubjectTransform {
    /// Filter for the subjects to rewrite. Default: `>`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 255), regex(pattern = r"^[^\s.]+(\.[^\s.]+)*$"))]
    pub source: Option<String>,

    /// The subject to store the message under, in NATS subject mapping syntax.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 1024))]
    pub dest: Option<String>,
}

/// Publish each stored message again on another subject. `{}` means no republishing. Default: none.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct Republish {
    /// Filter for the stored subjects to republish. Default: `>`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 255), regex(pattern = r"^[^\s.]+(\.[^\s.]+)*$"))]
    pub source: Option<String>,

    /// The subject to publish on, in NATS subject mapping syntax. It may not overlap the stream's subjects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 1024))]
    pub destination: Option<String>,

    /// Publish the headers without the payload. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub headers_only: Option<bool>,
}
