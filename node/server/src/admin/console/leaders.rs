//! Serves a request about one stream at that stream's leader, whichever node received it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{ConnectInfo, FromRequestParts, Query};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Uri};
use headwater_core::ids::Account;
use headwater_replica::Replica;
use serde::de::DeserializeOwned;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::admin::http::error::Refusal;
use crate::admin::http::relay::{AdminRelay, FromPeer, PeerError};
use crate::admin::streams::catalog::check_account;
use crate::admin::streams::consumers::is_leader;
use crate::meta::Meta;
use crate::shard::routes::LeaderLocation;
use crate::shard::{Handles, LocalStreams};

/// The leader abandons a read after this time. The page waits a little longer.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
const RELAY_TIMEOUT: Duration = Duration::from_secs(6);
/// Each read may hold one message of the largest size.
const MESSAGE_READS_MAX: usize = 2;

/// A request with its parsed query.
pub(crate) struct Asked<Q> {
    pub(crate) query: Q,
    pub(crate) origin: Origin,
}

pub(crate) struct Origin {
    uri: Uri,
    pub(super) headers: HeaderMap,
    pub(super) remote: Option<SocketAddr>,
    pub(super) is_peer: bool,
}

impl<S: Sync, Q: DeserializeOwned + Send> FromRequestParts<S> for Asked<Q> {
    type Rejection = Refusal;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Refusal> {
        let Query(query) =
            Query::<Q>::try_from_uri(&parts.uri).map_err(|error| Refusal::bad("bad_parameter", error.body_text()))?;
        let origin = Origin {
            uri: parts.uri.clone(),
            headers: parts.headers.clone(),
            remote: parts.extensions.get::<ConnectInfo<SocketAddr>>().map(|info| info.0),
            is_peer: parts.extensions.get::<FromPeer>().is_some(),
        };
        Ok(Self { query, origin })
    }
}

/// Splits `ACCOUNT/NAME`. A name alone is in the default account.
pub(super) fn split_name(qualified: &str) -> Result<(Account, &str), Refusal> {
    let (account, name) = qualified.split_once('/').unwrap_or(("$G", qualified));
    Ok((check_account(account, name)?, name))
}

pub(super) fn stopped() -> Refusal {
    Refusal::no_leader("the stream's leadership is moving")
}

pub(crate) struct Leaders {
    meta: Arc<Meta>,
    streams: Arc<LocalStreams>,
    relay: Arc<AdminRelay>,
    pub(super) message_reads: Arc<Semaphore>,
    pub(crate) removal_counts: Arc<Semaphore>,
}

impl Leaders {
    pub(crate) fn new(handles: &Handles, relay: &Arc<AdminRelay>) -> Arc<Self> {
        let Handles { meta, streams, .. } = handles.clone();
        Arc::new(Self {
            meta,
            streams,
            relay: Arc::clone(relay),
            message_reads: Arc::new(Semaphore::new(MESSAGE_READS_MAX)),
            removal_counts: Arc::new(Semaphore::new(MESSAGE_READS_MAX)),
        })
    }

    /// Runs `read` on the stream's thread if this node leads the stream. Otherwise repeats the request at the leader.
    pub(crate) async fn ask<T, F>(
        &self,
        origin: &Origin,
        qualified: &str,
        read: impl FnOnce(Replica) -> F,
    ) -> Result<T, Refusal>
    where
        T: DeserializeOwned + Send + 'static,
        F: Future<Output = Result<T, Refusal>> + Send + 'static,
    {
        let (account, name) = split_name(qualified)?;
        let id = self.meta.stream_id(&account, name);
        let id = id.ok_or_else(|| Refusal::not_found(format!("there is no stream {qualified}")))?;
        match self.streams.leader(id) {
            LeaderLocation::Here(replica) if is_leader(&replica) => {
                let answer = timeout(READ_TIMEOUT, Box::pin(self.streams.at_home(&replica, read))).await;
                answer
                    .map_err(|_| Refusal::unavailable("timeout", format!("stream {qualified} took too long to read")))?
            }
            LeaderLocation::Node(node) if !origin.is_peer => {
                let path = origin.uri.path_and_query().map_or("", |path| path.as_str());
                let answer = self.relay.get(node, path, RELAY_TIMEOUT).await;
                answer.map_err(|error| match error {
                    PeerError::Refused(why) if why.starts_with("there is nothing at") => {
                        Refusal::unavailable("old_leader", "the stream's leader runs an older release")
                    }
                    error => Refusal::unavailable("leader_failed", format!("at the stream's leader: {error}")),
                })
            }
            _ => Err(Refusal::no_leader(format!("stream {qualified} has no leader"))),
        }
    }
}
