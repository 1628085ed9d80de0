//! The pause that a stream's owner has put on its durability changes.

use serde::{Deserialize, Serialize};

use super::Owner;

/// An entry in `paused_streams` of `GET /v1/recovery`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PausedStream {
    pub account: String,
    pub name: String,
    pub owner: Owner,
}

/// `PUT /v1/streams/{account}/{name}/pause`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamPause {
    pub paused: bool,
    /// The request is rejected unless this object owns the stream.
    pub owner: Owner,
    pub fence: u64,
}
