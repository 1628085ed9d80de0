//! The JetStream API: finds who answers a request, and answers the ones that are ours.

mod account;
mod api;
mod consumer_input;
pub(crate) mod consumers;
pub(crate) mod convert;
mod direct;
mod dispatch;
pub(crate) mod events;
mod forwards;
mod held;
mod messages;
pub(crate) mod pauses;
mod peer_info;
mod placement;
mod requests;
mod stream_info;
pub(crate) mod streams;

pub(crate) use account::serve_usage;
pub(crate) use api::serve_api_call;
pub(crate) use dispatch::{Service, on_publish_batch, on_service};
pub(crate) use forwards::Forwards;
pub(crate) use held::Held;
pub(crate) use stream_info::serve_info;

/// Any bytes as what nodes ask of each other for clients: the first byte says whether the rest is an API call or a
/// message for a stream's leader. See `headwater::decoders`.
///
/// # Panics
/// If a decoder contradicts itself.
pub fn decode_any(bytes: &[u8]) {
    match bytes.split_first() {
        Some((0, body)) => api::decode_any(body),
        Some((_, body)) => dispatch::decode_any(body),
        None => {}
    }
}

/// Frame kinds on the peer link that belong to JetStream.
pub(crate) mod kind {
    /// One message for the stream's leader: pull requests, acks, direct gets.
    pub(crate) const SERVICE: u8 = 0x22;
    /// An API request, answered with the response body.
    pub(crate) const API_CALL: u8 = 0x26;
    /// Answered with the usage of the streams that the node leads, as JSON. Format level 3.
    pub(crate) const USAGE: u8 = 0x34;
    /// `step u64 | stream u64 | pause u64 | term u64 | leader u64`; see [`super::pauses`]. Format level 3.
    pub(crate) const TRANSFER: u8 = 0x48;
}
