//! The JetStream API: routes each request to the node that must answer it, and executes it there.

pub(crate) mod account;
mod account_limits;
pub(crate) mod api;
pub(crate) mod api_slots;
mod audit;
pub(crate) mod backup;
pub(crate) mod client_api;
mod consumer_input;
pub(crate) mod consumers;
mod convert;
pub(crate) mod copy;
mod dead_letters;
mod direct;
pub(crate) mod endpoints;
pub(crate) mod ingress;
mod large_replies;
mod literal_subjects;
mod messages;
mod pages;
mod pick;
mod placement;
pub(crate) mod removals;
mod reply_size;
pub(crate) mod service;
pub(crate) mod stream_catalog;
pub(crate) mod stream_info;
pub(crate) mod streams;
mod turns;
mod unserved;

use bytes::Bytes;

use crate::peer::Payload as _;
use crate::peer::copy::{CopyReply, CopyRequest};
use crate::peer::messages::AccountUsage;
use crate::peer::requests::ApiCall;

/// Decodes arbitrary bytes as a JetStream message between nodes, for fuzzing. See `headwater::decoders`.
///
/// The first byte selects the decoder for the rest: an API call, an account's usage, a mirror's request or its reply,
/// or a message for a stream's leader.
///
/// # Panics
/// If encoding a decoded message gives different bytes.
pub fn decode_any(bytes: &[u8]) {
    match bytes.split_first() {
        Some((0, body)) => {
            if let Ok(call) = ApiCall::decode(Bytes::copy_from_slice(body)) {
                assert_eq!(call.encode(), body);
            }
        }
        Some((2, body)) => drop(AccountUsage::decode(Bytes::copy_from_slice(body))),
        Some((3, body)) => drop(CopyRequest::decode(Bytes::copy_from_slice(body))),
        Some((4, body)) => {
            if let Ok(CopyReply(Ok(batch))) = CopyReply::decode(Bytes::copy_from_slice(body)) {
                assert_eq!(batch.encode(), body);
            }
        }
        Some((_, body)) => ingress::wire::decode_any(body),
        None => {}
    }
}
