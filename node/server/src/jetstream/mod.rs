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
