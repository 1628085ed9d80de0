//! Routes a fetch, an import or dead letters to their stream's leader.

use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use bytes::Bytes;
use futures::future::BoxFuture;
use headwater_core::ids::Account;
use headwater_protocol::api::envelope::{self, ResponseType};
use headwater_protocol::api::error::{self, ApiError};
use headwater_protocol::copy::Batch;
use headwater_replica::{Replica, ReplicaSpec};
use headwater_transport::{NodeTransport, RequestError, Unreachable};

use super::remotes::Remotes;
use crate::jetstream::api::Response;
use crate::jetstream::dead_letters::share_storage;
use crate::meta::Meta;
use crate::peer::copy::{CopyRequest, CopyVerb};
use crate::peer::{self, CallError};
use crate::shard::LocalStreams;
use crate::shard::copies::{Copier, Progress};
use crate::shard::ports::routing::DeadLetterSink;
use crate::shard::routes::LeaderLocation;

/// How long a request looks for a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the leader may take. All requests can be repeated safely.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);

const NOT_IMPORTING: ApiError =
    ApiError::new(400, 10_003, "the stream takes no imports: its mirror.external.api is not $JS.import.API");
const TOO_LARGE_FOR_LEADER: ApiError =
    ApiError::new(400, 10_054, "a message above 32 MiB needs format level 4, which the stream's leader lacks");

pub(crate) struct CopyApi {
    pub(crate) transport: NodeTransport,
    pub(crate) meta: Arc<Meta>,
    pub(crate) streams: Arc<LocalStreams>,
    pub(crate) remotes: Arc<Remotes>,
}

/// The stream that a `STREAM.IMPORT` subject names, and any token after it.
pub(crate) fn imported_stream(subject: &[u8]) -> Option<&str> {
    str::from_utf8(subject.strip_prefix(b"$JS.API.STREAM.IMPORT.")?).ok()
}

impl CopyApi {
    /// The response to a client's `STREAM.IMPORT`.
    ///
    /// A token after the stream's name holds the first bytes of a batch that exceeds the maximum payload.
    pub(crate) async fn import(&self, account: &Account, stream: &str, batch: &[u8]) -> Response {
        let (stream, head) = stream.split_once('.').unwrap_or((stream, ""));
        let result =
            if self.streams.routes().id_of(account, stream).is_some_and(|id| self.streams.copies().get(id).is_none()) {
                // The leader may be a build that does not know the request.
                Err(NOT_IMPORTING)
            } else if let Ok(head) = BASE64_URL_SAFE_NO_PAD.decode(head) {
                let verb = CopyVerb::Import([&head, batch].concat().into());
                self.call(account, &CopyRequest { stream: stream.to_owned(), verb }).await
            } else {
                Err(ApiError::new(400, 10_003, "the token after the stream's name is not unpadded base64url"))
            };
        let result = result.map(|batch| serde_json::json!({"through": batch.through}));
        let body = envelope::respond(ResponseType("stream_import_response"), &result).into();
        if result.is_ok() { Ok(body) } else { Err(body) }
    }

    /// Retries while leadership moves.
    pub(super) async fn call(&self, account: &Account, request: &CopyRequest) -> Result<Batch, ApiError> {
        let mut deadline = None;
        loop {
            let id = self.meta.stream_id(account, &request.stream).ok_or(error::STREAM_NOT_FOUND)?;
            let result = match self.streams.leader(id) {
                LeaderLocation::Node(node) => {
                    match peer::call_in(&self.transport, account, node, request, ANSWER_TIMEOUT).await {
                        Ok(reply) => reply.0,
                        Err(CallError::Link(RequestError::Unreachable(Unreachable::TooLong))) => {
                            Err(TOO_LARGE_FOR_LEADER)
                        }
                        Err(_) => Err(error::CLUSTER_NOT_AVAILABLE),
                    }
                }
                LeaderLocation::Here(_) | LeaderLocation::Unavailable => self.serve(account, request.clone()).await,
            };
            let is_leaderless = result.as_ref().is_err_and(|why| *why == error::CLUSTER_NOT_AVAILABLE);
            if !is_leaderless || Instant::now() >= *deadline.get_or_insert_with(|| Instant::now() + LEADER_TIMEOUT) {
                return result;
            }
            self.streams.routes().progress(Some(id)).await;
        }
    }

    /// Answers for a stream that is led here.
    pub(crate) async fn serve(&self, account: &Account, request: CopyRequest) -> Result<Batch, ApiError> {
        let id = self.meta.stream_id(account, &request.stream).ok_or(error::CLUSTER_NOT_AVAILABLE)?;
        let LeaderLocation::Here(replica) = self.streams.leader(id) else { return Err(error::CLUSTER_NOT_AVAILABLE) };
        let copier = self.streams.copies().get(id);
        let answer = self.streams.at_home(&replica, |replica| {
            Box::pin(async move {
                match request.verb {
                    CopyVerb::Fetch(fetch) => super::fetch::serve(&replica, *fetch).await,
                    CopyVerb::Import(batch) => store_import(&replica, copier.as_deref(), batch).await,
                    CopyVerb::DeadLetters { source, batch } => {
                        let batch = Batch::decode(batch).map_err(error::stream_general)?;
                        Ok(Batch { through: replica.store_dead_letters(&source, &batch).await?, ..Batch::default() })
                    }
                }
            })
        });
        tokio::time::timeout(ANSWER_TIMEOUT, answer).await.unwrap_or(Err(error::CLUSTER_NOT_AVAILABLE))
    }
}

impl DeadLetterSink for CopyApi {
    fn store<'a>(
        &'a self,
        source: &'a ReplicaSpec,
        target: &'a str,
        mut batch: Batch,
    ) -> BoxFuture<'a, Result<u64, ApiError>> {
        let account = Account::new(&source.account);
        // The target may use the space that the source will free, but only of its own kind.
        if !share_storage(&self.meta, &account, &source.name, target) {
            batch.pending = 0;
        }
        let verb = CopyVerb::DeadLetters { source: source.name.clone(), batch: batch.encode().into() };
        let request = CopyRequest { stream: target.to_owned(), verb };
        Box::pin(async move { Ok(self.call(&account, &request).await?.through) })
    }
}

async fn store_import(replica: &Replica, copier: Option<&Copier>, batch: Bytes) -> Result<Batch, ApiError> {
    let feed = copier.and_then(|copier| copier.feeds.first()).filter(|feed| feed.origin.source.is_import());
    let feed = feed.ok_or(NOT_IMPORTING)?;
    let batch =
        Batch::decode(batch).map_err(|why| ApiError { description: why.to_string().into(), ..NOT_IMPORTING })?;
    replica.copy(&feed.origin, &batch).await?.stored().await?;
    *feed.progress.lock() = Progress { lag: batch.pending, heard_at: Some(Instant::now()), error: None };
    Ok(Batch { messages: Vec::new(), ..batch })
}
