//! Headwater's extension of `CONSUMER.CREATE`, which continues a consumer of a mirror's origin on the mirror.

use serde::{Deserialize, Serialize};

use crate::api::consumer_config::ConsumerConfig;

/// The most sequences in [`Position::exhausted`].
pub const EXHAUSTED_MAX: usize = 32_768;

/// Where a consumer continues.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Position {
    /// Nothing up to this stream sequence is delivered.
    pub stream_seq: u64,
    /// The number of deliveries so far.
    pub consumer_seq: u64,
    /// Messages up to `stream_seq` that reached `max_deliver`, which interest retention keeps.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub exhausted: Vec<u64>,
}

/// Creates or updates a consumer, and sets its position whatever its deliver policy is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CreateAtRequest {
    /// The stream, as in the subject.
    pub stream_name: String,
    /// The configuration as sent.
    pub config: ConsumerConfig,
    /// Where the consumer continues.
    pub position: Position,
}
