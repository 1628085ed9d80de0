//! Node tags and balancing of a `StreamCluster`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Tags that a stream's `placement` can require, besides `host:NAME` and `zone:NAME`. A change restarts no pod.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct TopologySettings {
    /// Tags of every node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(
        length(max = 32),
        inner(length(min = 1, max = 384), regex(pattern = r"^[A-Za-z0-9][A-Za-z0-9._:/=-]*$"))
    )]
    pub tags: Option<Vec<String>>,

    /// Label keys. Each one that a pod's Kubernetes node has becomes the tag `KEY:VALUE`. The operator needs
    /// permission to get Nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32), inner(length(min = 1, max = 317), regex(pattern = r"^[A-Za-z0-9][A-Za-z0-9._/-]*$")))]
    pub tags_from_node_labels: Option<Vec<String>>,
}

/// What the nodes rebalance automatically: `All` (leaders and replicas), `Leaders` or `None`. Default: All.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, PartialEq, Eq)]
pub enum BalanceMode {
    /// Leaders and replicas.
    All,
    /// Leaders only.
    Leaders,
    // Not `Off`, which YAML 1.1 reads as a boolean.
    /// Nothing.
    None,
}

impl BalanceMode {
    /// The value of the node's `balance` setting.
    pub fn as_setting(self) -> &'static str {
        match self {
            Self::All => "all",
            Self::Leaders => "leaders",
            Self::None => "none",
        }
    }
}
