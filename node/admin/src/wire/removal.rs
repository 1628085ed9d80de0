//! What an edit would remove from a stream.

use serde::{Deserialize, Serialize};

/// `GET /v1/streams/{account}/{name}/removals`
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removal {
    /// The messages that the stream has.
    pub messages: u64,
    pub removed: u64,
    pub accuracy: Accuracy,
}

/// How `removed` relates to the true number. It is zero only if that is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Accuracy {
    Exact,
    Estimate,
    UpperBound,
}

impl Removal {
    pub fn everything(messages: u64) -> Self {
        Self { messages, removed: messages, accuracy: Accuracy::Exact }
    }
}
