//! The placement constraints of a `Stream`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Restrict the replicas to certain nodes. `{}` means any node. Default: any node.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq, Eq)]
pub struct Placement {
    /// Tags that every replica's node must have; `!tag` excludes the nodes that have it. A change moves the replicas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64), inner(length(min = 1, max = 385)))]
    pub tags: Option<Vec<String>>,
}
