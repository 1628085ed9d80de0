//! Admin calls between nodes. They travel over the peer link, and are served by the same routes as calls over HTTP.
//!
//! A peer needs no admin token, because it is already trusted to append to the Raft logs. Nor does it need to reach the
//! other node's admin port.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::header::CONTENT_TYPE;
use axum::http::{Method, StatusCode};
use axum::response::Response;
use bytes::Bytes;
use headwater_admin::wire::ErrorBody;
use headwater_core::catalog::{NodeEntry, NodeState};
use headwater_core::ids::NodeId;
use headwater_protocol::json;
use headwater_transport::NodeTransport;
use serde::Serialize;
use tower::ServiceExt;

use super::call::Call;
use super::error::Refusal;
use crate::meta::Meta;
use crate::meta::nodes::Nodes;
use crate::peer;
use crate::peer::CallError;
use crate::peer::requests::{AdminCall, AdminReply};
use crate::runtime::blocking;

/// How long to wait for the other node, which may have to wait for its quorum.
pub(crate) const DEADLINE: Duration = Duration::from_secs(12);
/// The largest answer that is relayed (bytes). A report takes about 500 bytes per group.
const ANSWER_BYTES_MAX: usize = 16 << 20;

/// Calls other nodes' admin APIs.
pub(crate) struct AdminRelay {
    pub(crate) transport: NodeTransport,
    pub(crate) meta: Arc<Meta>,
    pub(crate) nodes: Arc<Nodes>,
}

/// Marks a request that a peer forwarded. It is already authorized, and is not forwarded again.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FromPeer;

/// Why a call to another node failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PeerError {
    #[error(transparent)]
    Link(#[from] CallError),
    #[error("{0}")]
    Refused(String),
    #[error("the answer cannot be used: {0}")]
    Malformed(String),
}

impl AdminRelay {
    /// Sends a `GET` to another node, and parses the JSON answer.
    pub(crate) async fn get<A: serde::de::DeserializeOwned + Send + 'static>(
        &self,
        node: NodeId,
        path: &str,
        limit: Duration,
    ) -> Result<A, PeerError> {
        let (status, body) = self.ask(node, &Method::GET, path, &[], limit).await?;
        accepted(status, &body)?;
        blocking(move || json::from_slice(&body).map_err(|e| PeerError::Malformed(e.to_string()))).await
    }

    /// Sends a `POST` to another node.
    pub(crate) async fn post(&self, node: NodeId, path: &str, body: &impl Serialize) -> Result<(), PeerError> {
        let body = serde_json::to_vec(body).expect("plain data");
        let (status, body) = self.ask(node, &Method::POST, path, &body, DEADLINE).await?;
        accepted(status, &body)
    }

    /// Forwards a call to `node`, unless it has been forwarded already.
    pub(crate) async fn forward(&self, call: &Call, node: NodeId) -> Result<Response, Refusal> {
        let entry = self.meta.read(|c| c.node_by_id(node).cloned());
        let Some(NodeEntry { name, .. }) = entry.filter(|n| n.state != NodeState::Removed) else {
            return Err(Refusal::no_leader(format!("node {node} leads, and the catalog does not know it")));
        };
        if call.forwarded || node == self.nodes.own_id() {
            // The nodes disagree about which one leads. The next election resolves that.
            return Err(Refusal::unavailable(
                "not_leader",
                format!("leadership is moving; the last known leader is {name}"),
            ));
        }
        let asked = self.ask(node, &call.method, &call.path, &call.body, DEADLINE).await;
        let (status, body) = asked.map_err(|e| Refusal::no_leader(format!("the leader {name} did not answer: {e}")))?;
        Response::builder()
            .status(status)
            .header(CONTENT_TYPE, "application/json")
            .body(Body::from(body))
            .map_err(|e| Refusal::unavailable("bad_answer", e.to_string()))
    }

    /// Forwards a call to the catalog's leader.
    pub(crate) async fn forward_to_meta_leader(&self, call: &Call) -> Result<Response, Refusal> {
        match self.meta.leader() {
            Some(leader) => self.forward(call, leader).await,
            None => Err(Refusal::no_leader("the catalog has no leader")),
        }
    }

    /// Asks a node and waits for its answer, whatever its status.
    async fn ask(
        &self,
        node: NodeId,
        method: &Method,
        path: &str,
        body: &[u8],
        limit: Duration,
    ) -> Result<(StatusCode, Bytes), PeerError> {
        let body =
            String::from_utf8(body.to_vec()).map_err(|_| PeerError::Refused("the body is not JSON".to_owned()))?;
        let call = AdminCall { method: method.to_string(), path: path.to_owned(), body };
        let reply = peer::call(&self.transport, node, &call, limit).await?;
        let status = StatusCode::from_u16(reply.status).map_err(|_| PeerError::Malformed("no status".to_owned()))?;
        Ok((status, reply.body))
    }
}

fn accepted(status: StatusCode, body: &[u8]) -> Result<(), PeerError> {
    if status.is_success() {
        return Ok(());
    }
    let why = json::from_slice(body).map_or_else(|_| status.to_string(), |e: ErrorBody| e.message);
    Err(PeerError::Refused(why))
}

/// Why a call from a peer has no answer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BadCall {
    #[error("bad admin call: {0}")]
    Invalid(axum::http::Error),
    #[error("the answer is longer than {ANSWER_BYTES_MAX} bytes")]
    AnswerTooLong,
}

/// Serves a peer's call with the admin API's routes.
pub(crate) async fn serve(
    router: axum::Router,
    AdminCall { method, path, body }: AdminCall,
) -> Result<AdminReply, BadCall> {
    let request = Request::builder()
        .method(method.as_str())
        .uri(path)
        .extension(FromPeer)
        .body(Body::from(body))
        .map_err(BadCall::Invalid)?;
    let response = match router.oneshot(request).await {
        Ok(response) => response,
        Err(never) => match never {},
    };
    let status = response.status().as_u16();
    let body =
        axum::body::to_bytes(response.into_body(), ANSWER_BYTES_MAX).await.map_err(|_| BadCall::AnswerTooLong)?;
    Ok(AdminReply { status, body })
}
