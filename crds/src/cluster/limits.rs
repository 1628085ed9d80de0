//! Limits on what clients create.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Count limits of the nodes. They reject new requests only.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct CountLimits {
    /// Streams in the cluster. Default: 100000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 2_147_483_647))]
    pub streams: Option<i32>,
    /// Consumers of one stream. Default: 1000000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 2_147_483_647))]
    pub consumers: Option<i32>,
    /// Message ids in the duplicate window of one stream. Default: 500000000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 2_147_483_647))]
    pub message_ids: Option<i32>,
    /// Subscriptions of one connection. Default: 50000000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 2_147_483_647))]
    pub subscriptions: Option<i32>,
    /// Client connections to one node. Default: 65536.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 2_147_483_647))]
    pub connections: Option<i32>,
}
