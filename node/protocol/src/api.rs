//! The JetStream API (`$JS.API.>`): subjects, bodies, errors and the rules a request must pass.
//!
//! Bodies are parsed strictly: an unknown field is rejected. Fields that Headwater does not support are rejected by
//! name in [`unsupported`].

pub mod account;
pub mod backup;
pub mod consumer;
pub mod consumer_config;
pub mod consumer_position;
pub mod consumer_rules;
#[doc(hidden)]
pub mod consumer_settings;
#[doc(hidden)]
pub mod dead_letters;
pub mod envelope;
pub mod error;
#[doc(hidden)]
pub mod held_letters;
#[doc(hidden)]
pub mod in_memory;
pub mod level;
#[doc(hidden)]
pub mod limits;
#[doc(hidden)]
pub mod linearizable_reads;
pub mod message;
pub mod origins;
pub mod page;
#[doc(hidden)]
pub mod replay_limit;
pub mod route;
pub mod stream;
pub mod stream_config;
pub mod stream_rules;
#[doc(hidden)]
pub mod unmatched_pending;
pub mod unsupported;
mod wire_enum;

/// Parses a request body strictly. `null` is an object without fields, as in Go.
///
/// # Errors
/// `10025 invalid JSON: …`.
pub fn parse_body<T: serde::de::DeserializeOwned>(body: &[u8]) -> Result<T, error::ApiError> {
    let body = if body.trim_ascii() == b"null" { b"{}" } else { body };
    crate::json::from_slice(body).map_err(|error| error::invalid_json(&error))
}

/// Whether a required body is blank or an empty object. Unlike for an optional body, text that is not JSON does not
/// count as missing.
pub(crate) fn is_missing_body(body: &[u8]) -> bool {
    let body = body.trim_ascii();
    body.is_empty() || (body.starts_with(b"{") && crate::json::is_empty_request(body))
}

/// Parses an optional body strictly; one without content gives the default.
///
/// # Errors
/// `10025 invalid JSON: …`.
pub fn parse_optional_body<T: serde::de::DeserializeOwned + Default>(body: &[u8]) -> Result<T, error::ApiError> {
    if crate::json::is_empty_request(body) { Ok(T::default()) } else { parse_body(body) }
}

/// Checks that a request has no body where none is allowed.
///
/// # Errors
/// `10038 expected an empty request payload`.
pub fn expect_no_body(body: &[u8]) -> Result<(), error::ApiError> {
    if is_missing_body(body) { Ok(()) } else { Err(error::NOT_EMPTY_REQUEST) }
}
