//! The list of a cluster's streams.

use serde::{Deserialize, Serialize};

use super::{Durability, Owner};

/// `GET /v1/streams`: the streams in a node's copy of the catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamList {
    /// The catalog's applied index. The list is at least that recent.
    pub index: u64,
    /// Absent if the request's `unless_index` equals `index`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub streams: Option<Vec<ListedStream>>,
}

/// What a stream's configuration asks for. Its replicas may still be changing to that.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedStream {
    pub account: String,
    pub name: String,
    pub owner: Option<Owner>,
    pub replicas: usize,
    pub in_memory: bool,
    pub durability: Durability,
}
