//! What a stream is to an application.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Kind {
    Stream,
    Kv,
    Objects,
}

impl Kind {
    /// The clients find a bucket's stream by these prefixes.
    pub(super) fn of(stream: &str) -> Self {
        if stream.starts_with("KV_") {
            Self::Kv
        } else if stream.starts_with("OBJ_") {
            Self::Objects
        } else {
            Self::Stream
        }
    }
}
