//! What `Account` and `User` share: the StreamCluster's settings for them, and their status.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Condition;

/// Whether and how a cluster accepts `Account` and `User` objects.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct UserSettings {
    /// Authenticate clients with Account and User objects, in addition to the file of `auth`. A change
    /// triggers a rolling restart.
    pub enabled: bool,
    /// Admit clients without credentials to `$G`, without restrictions. Must be given to enable users on an existing
    /// cluster without `auth`. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allow_anonymous: Option<bool>,
    /// Accept Users in `$SYS`, who can monitor every account and remove nodes. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allow_system_account: Option<bool>,
}

/// Observed state of the object.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct AccessStatus {
    /// The `metadata.generation` that this status was computed from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// Name of the account or login on the server.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The account that a StreamCluster in another namespace has bound this object to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub account: Option<String>,
    /// A User's Secret, once it has been written.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret_name: Option<String>,
    /// The object's entry in the auth file; absent if it has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub entry: Option<EntryStatus>,
    /// Conditions of the object.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,
}

/// An entry of the auth file.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct EntryStatus {
    /// Fingerprint of the entry.
    pub hash: String,
    /// The auth file has had this entry since this revision.
    pub revision: i64,
}
