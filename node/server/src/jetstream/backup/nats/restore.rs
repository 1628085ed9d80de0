//! Receives a stream's archive from a client, one request for each chunk.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use headwater_broker::{ConnHandle, Inbound};
use headwater_core::ids::Account;
use headwater_nats_archive::s2;
use headwater_protocol::api::backup::{
    RESTORE_EMPTIED, RestoreOptions, RestoreRequest, RestoreResponse, Transfer, WRITE_BYTES_MAX, bad_archive, rejected,
    unavailable,
};
use headwater_protocol::api::envelope::{self, ResponseType};
use headwater_protocol::api::error::{ApiError, STREAM_NOT_FOUND};
use headwater_protocol::api::origins::WithOrigins;
use headwater_protocol::api::route::ApiRoute;
use headwater_protocol::api::stream::StreamCreateResponse;
use headwater_protocol::api::{parse_body, stream_rules};
use headwater_replica::panics::contain;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::{Inbox, Session, SnapshotApi, client};
use crate::jetstream::api::{Answer, ok};
use crate::jetstream::backup::{Operation, Step};
use crate::runtime::{blocking, spawn};
use crate::shard::held::OwnedMessage;

/// Clients wait for each chunk's reply. One that runs further ahead gets "no responders".
const QUEUED_CHUNKS_MAX: usize = 2;
const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);
/// A small chunk can stand for terabytes. No client waits this long for its reply.
const CHUNK_WORK_TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// Clients wait an hour for the last reply.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(55 * 60);
/// If this node's catalog still lacks the stream this long after the commit, the stream was deleted.
const CATALOG_LAG_MAX: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(50);

struct Receiver {
    session: Session,
    stream: String,
    transfer: String,
    decoder: s2::Decoder,
    offset: u64,
}

impl SnapshotApi {
    pub(crate) async fn restore(
        self: &Arc<Self>,
        account: &Account,
        from: Option<&ConnHandle>,
        route: &ApiRoute<'_>,
        stream: &str,
        payload: &[u8],
    ) -> Answer {
        let RestoreRequest { config, .. } = parse_body(payload)?;
        stream_rules::check_subject_name(stream, &config)?;
        let options = Box::new(RestoreOptions { config, ..RestoreOptions::default() });
        let Transfer { id, .. } = self.backups.ask(Operation::Restore { caller: client(account), options }).await?;
        let (sender, chunks) = mpsc::channel(QUEUED_CHUNKS_MAX);
        let session = self.listen(account, from, "RESTORE", stream, Inbox::Chunks(sender));
        let response = RestoreResponse { deliver_subject: session.subject.clone() };
        let receiver =
            Receiver { session, stream: stream.to_owned(), transfer: id, decoder: s2::Decoder::default(), offset: 0 };
        spawn(receiver.run(chunks));
        ok(route, &response)
    }
}

impl Receiver {
    async fn run(mut self, mut chunks: mpsc::Receiver<OwnedMessage>) {
        let last = loop {
            let Some(Some(chunk)) = self.session.await_client(CHUNK_TIMEOUT, chunks.recv()).await else { break None };
            if chunk.get().payload.is_empty() {
                break Some((chunk, self.finish().await));
            }
            match self.write(chunk.get().payload).await {
                Ok(()) => self.reply(&chunk, ""),
                Err(error) => break Some((chunk, Err(error))),
            }
        };
        let _times_out = self.session.api.backups.step(&self.transfer, Step::Close, Bytes::new()).await;
        if let Some((request, result)) = last {
            self.reply(&request, &envelope::respond(ResponseType("stream_create_response"), &result));
        }
    }

    fn reply(&self, request: &OwnedMessage, body: &str) {
        if let Some(subject) = request.get().reply {
            self.session.router.publish(&Inbound { subject, reply: None, headers: &[], payload: body.as_bytes() });
        }
    }

    async fn write(&mut self, chunk: &[u8]) -> Result<(), ApiError> {
        self.decoder.push(chunk);
        let deadline = Instant::now() + CHUNK_WORK_TIMEOUT;
        while Instant::now() < deadline {
            let content = self.decompress().await?;
            if content.is_empty() {
                return Ok(());
            }
            for data in content.chunks(WRITE_BYTES_MAX) {
                let step = Step::Write { offset: self.offset };
                self.offset += data.len() as u64;
                self.session.api.backups.step(&self.transfer, step, content.slice_ref(data)).await?;
            }
        }
        Err(bad_archive("one chunk holds more than the node can write in time; send smaller chunks"))
    }

    /// The next few blocks, or nothing if the next chunk is needed.
    async fn decompress(&mut self) -> Result<Bytes, ApiError> {
        let mut decoder = std::mem::take(&mut self.decoder);
        let (content, decoder) = blocking(move || (contain(|| decoder.pop()), decoder)).await;
        self.decoder = decoder;
        Ok(content.map_err(unavailable)?.map_err(bad_archive)?.into())
    }

    async fn finish(&self) -> Result<WithOrigins<StreamCreateResponse>, ApiError> {
        let Session { api, account, .. } = &self.session;
        self.decoder.finish().map_err(bad_archive)?;
        api.backups.step(&self.transfer, Step::Commit, Bytes::new()).await?;
        let committed = Instant::now();
        while committed.elapsed() < REPLICATION_TIMEOUT {
            if let Some(info) = api.backups.replicated_info(account, &self.stream).await {
                if api.backups.is_emptied(account, &info.info) {
                    return Err(rejected(RESTORE_EMPTIED));
                }
                return Ok(info.map(|info| StreamCreateResponse { info, did_create: true }));
            }
            if committed.elapsed() > CATALOG_LAG_MAX && api.backups.meta.stream_id(account, &self.stream).is_none() {
                return Err(STREAM_NOT_FOUND);
            }
            sleep(POLL).await;
        }
        Err(unavailable("the stream is restored, but not yet on all of its replicas"))
    }
}
