//! Consumers in the admin API.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::wire::{Owner, StreamDelete, StreamPut};

/// `GET /v1/streams/{account}/{name}/consumers/{consumer}`: a consumer, as its stream's leader reports it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ConsumerReport {
    /// Account.
    pub account: String,
    /// Name of the stream.
    pub stream: String,
    /// Name of the consumer.
    pub name: String,
    /// JetStream configuration, without the server's own metadata.
    pub config: Value,
    /// The stream's `consumer_limits`, from which some defaults follow.
    pub limits: Value,
    /// The object that created or adopted it.
    pub owner: Option<Owner>,
    /// Identifies this configuration and owner. Never 0, and not ordered.
    pub generation: u64,
    /// When it was created (RFC 3339).
    pub created: String,
    /// Matching messages that have not been delivered yet.
    pub num_pending: u64,
    /// Delivered messages that await an acknowledgment.
    pub num_ack_pending: u64,
    /// Unacknowledged messages that were delivered more than once.
    pub num_redelivered: u64,
    /// When the oldest message that has not been delivered yet was stored (RFC 3339).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oldest_undelivered: Option<String>,
    /// When the oldest delivered message that awaits an acknowledgment was stored (RFC 3339).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oldest_unacknowledged: Option<String>,
    /// Dead letters of this consumer that their target stream has not stored yet.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub dead_letters_held: u64,
    /// Why a target stream rejects those dead letters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dead_letter_error: Option<String>,
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

/// `GET /v1/consumers`: the durable consumers of the streams that the node leads.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ConsumerPage {
    /// Sorted by stream, then by name.
    pub consumers: Vec<ConsumerReport>,
    /// The `after` parameter for the next page, if there may be one.
    pub next: Option<String>,
}

/// A change to a consumer. The bodies are those for streams.
#[derive(Clone, Debug, PartialEq)]
pub enum ConsumerChange {
    /// `PUT /v1/streams/{account}/{name}/consumers/{consumer}`
    Put(StreamPut),
    /// `DELETE /v1/streams/{account}/{name}/consumers/{consumer}`
    Delete(StreamDelete),
}
