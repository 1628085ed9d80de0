//! User changes to an object that the operator generates.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::RawObject;

/// A patch for a generated object.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq, Eq)]
pub struct ObjectOverride {
    /// Additional labels and annotations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metadata: Option<MetadataOverride>,
    /// Merged into the generated spec. `$patch: replace` in a map replaces it, and `$patch: delete` removes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spec: Option<RawObject>,
}

/// Additional labels and annotations.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq, Eq)]
pub struct MetadataOverride {
    /// Additional labels.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend(
        "maxProperties" = 64,
        "additionalProperties" = serde_json::json!({"type": "string", "maxLength": 63})
    ))]
    pub labels: BTreeMap<String, String>,
    /// Additional annotations.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend(
        "maxProperties" = 64,
        "additionalProperties" = serde_json::json!({"type": "string", "maxLength": 16384})
    ))]
    pub annotations: BTreeMap<String, String>,
}
