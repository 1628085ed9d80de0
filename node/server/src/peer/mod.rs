//! Typed messages between nodes. Raft, the broker and the replicas define their own.

pub(crate) mod backup;
pub(crate) mod copy;
pub(crate) mod messages;
pub(crate) mod requests;
#[cfg(test)]
mod tests;

use std::fmt::Debug;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use headwater_core::ids::{Account, NodeId};
use headwater_transport::{Kind, NodeTransport, RequestError, Respond};
use serde::Serialize;

use crate::runtime::spawn;

/// The body of a frame. Its encoding is a wire format that older builds read.
pub(crate) trait Payload: Sized {
    fn encode(&self) -> Bytes;
    fn decode(body: Bytes) -> Result<Self, Malformed>;
}

/// A one-way message.
pub(crate) trait Message: Payload {
    const KIND: Kind;
}

/// A message that is answered.
pub(crate) trait Request: Payload {
    const KIND: Kind;
    type Reply: Payload;
}

/// Marks a payload that travels as JSON.
pub(crate) trait JsonPayload: Serialize + serde::de::DeserializeOwned {}

/// Why a body cannot be decoded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Malformed {
    #[error("the message is truncated")]
    Truncated(#[from] headwater_core::codec::DecodeError),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error("not {0}")]
    Not(&'static str),
}

/// Why a request has no reply.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    #[error(transparent)]
    Link(#[from] RequestError),
    #[error(transparent)]
    Malformed(#[from] Malformed),
}

/// Sends a one-way message, or drops it if the link is down. That is safe because every message is repeated, is sent
/// again when the link comes up, or has a timeout.
pub(crate) fn send<M: Message>(transport: &NodeTransport, to: NodeId, message: &M) {
    let _down = transport.send(to, M::KIND, &parts(message));
}

/// Sends to every peer that is up.
pub(crate) fn broadcast<M: Message>(transport: &NodeTransport, message: &M) {
    for peer in transport.peers() {
        send(transport, peer.node(), message);
    }
}

pub(crate) async fn call<R: Request>(
    transport: &NodeTransport,
    to: NodeId,
    request: &R,
    timeout: Duration,
) -> Result<R::Reply, CallError> {
    call_in(transport, &Account::GLOBAL, to, request, timeout).await
}

/// As [`call`], for a request that is about one account.
pub(crate) async fn call_in<R: Request>(
    transport: &NodeTransport,
    account: &Account,
    to: NodeId,
    request: &R,
    timeout: Duration,
) -> Result<R::Reply, CallError> {
    let reply = transport.ask_in(account, to, R::KIND, &parts(request))?.answer(timeout).await?;
    Ok(R::Reply::decode(reply)?)
}

/// Decodes a message and passes it to `handle`.
pub(crate) fn receive<M: Message>(from: NodeId, body: Bytes, handle: impl FnOnce(M)) {
    match M::decode(body) {
        Ok(message) => handle(message),
        Err(error) => {
            tracing::warn!(from = from.get(), kind = ?M::KIND, %error, "a message from a peer does not parse")
        }
    }
}

/// Decodes a request and answers it in a task of its own.
pub(crate) fn serve<R: Request, F>(body: Bytes, respond: Respond, handle: impl FnOnce(R) -> F)
where
    F: Future<Output = Result<R::Reply, headwater_transport::Rejection>> + Send + 'static,
{
    match R::decode(body).map(handle) {
        Ok(reply) => {
            // An async block would hold the future twice.
            spawn(reply.map(|reply| respond.send(reply.map(|reply| parts(&reply)))));
        }
        Err(error) => respond.send(Err(headwater_transport::Rejection::failed(error))),
    }
}

fn parts(payload: &impl Payload) -> Vec<Bytes> {
    Some(payload.encode()).into_iter().filter(|body| !body.is_empty()).collect()
}

fn words<const N: usize>(words: [u64; N]) -> Bytes {
    words.map(u64::to_le_bytes).concat().into()
}

impl<T: JsonPayload> Payload for T {
    fn encode(&self) -> Bytes {
        serde_json::to_vec(self).expect("plain data").into()
    }

    fn decode(body: Bytes) -> Result<Self, Malformed> {
        Ok(serde_json::from_slice(&body)?)
    }
}

impl Payload for () {
    fn encode(&self) -> Bytes {
        Bytes::new()
    }

    fn decode(_body: Bytes) -> Result<Self, Malformed> {
        Ok(())
    }
}

impl Payload for Bytes {
    fn encode(&self) -> Bytes {
        self.clone()
    }

    fn decode(body: Bytes) -> Result<Self, Malformed> {
        Ok(body)
    }
}
