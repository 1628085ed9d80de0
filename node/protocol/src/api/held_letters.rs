//! Headwater's extension of `STREAM.INFO`, which asks only for the dead letters that the stream holds.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The body of the request. Releases up to 0.2.0 reject it as invalid JSON.
pub const REQUEST: &str = r#"{"dead_letters_held":true}"#;

/// Whether the body of a `STREAM.INFO` request is [`REQUEST`], however it is spelled.
pub fn is_requested(body: &[u8]) -> bool {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Request {
        dead_letters_held: bool,
    }
    serde_json::from_slice(body).is_ok_and(|request: Request| request.dead_letters_held)
}

/// The response.
#[derive(Debug, Serialize, Deserialize)]
pub struct Response {
    /// The number of letters that wait for each target. No number is 0.
    pub dead_letters_held: BTreeMap<String, u64>,
}
