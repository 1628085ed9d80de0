//! Headwater's extension of `CONSUMER.INFO`, which asks only for the number of unacknowledged messages that the
//! consumer's filters no longer match.

use serde::{Deserialize, Serialize};

/// The body of the request. Releases up to 0.2.0 reject any body.
pub const REQUEST: &str = r#"{"num_ack_pending_unmatched":true}"#;

/// Whether the body of a `CONSUMER.INFO` request is [`REQUEST`], however it is spelled.
pub fn is_requested(body: &[u8]) -> bool {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Request {
        num_ack_pending_unmatched: bool,
    }
    serde_json::from_slice(body).is_ok_and(|request: Request| request.num_ack_pending_unmatched)
}

/// The response.
#[derive(Debug, Serialize, Deserialize)]
pub struct Response {
    /// They were delivered under earlier filters.
    pub num_ack_pending_unmatched: u64,
}
