//! Sends a stream's archive to a client, within a window of unacknowledged chunks.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use headwater_broker::{ConnHandle, Inbound};
use headwater_core::archive::{self, s2};
use headwater_core::format_level::FormatLevel;
use headwater_core::ids::{Account, StreamSeq};
use headwater_core::stream::Span;
use headwater_protocol::api::backup::{PinnedStream, SnapshotRequest, unavailable};
use headwater_protocol::api::error::ApiError;
use headwater_protocol::api::parse_body;
use headwater_protocol::api::route::ApiRoute;
use headwater_protocol::subject;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use super::{Inbox, Session, SnapshotApi, client};
use crate::jetstream::api::{Answer, ok};
use crate::jetstream::backup::memory_shares::unrestorable;
use crate::jetstream::backup::{Operation, Step};
use crate::runtime::{blocking, spawn};

const CHUNK_BYTES_MIN: usize = 1 << 10;
const CHUNK_BYTES_DEFAULT: usize = 128 << 10;
const WINDOW_BYTES_MAX: usize = 1 << 20;
/// Clients subscribe only after the response, and the wildcard of their reply inbox would discard chunks until then.
const INTEREST_TIMEOUT: Duration = Duration::from_secs(5);
const INTEREST_POLL: Duration = Duration::from_millis(5);
const ACK_TIMEOUT: Duration = Duration::from_secs(30);

const BAD_SUBJECT: ApiError = ApiError::new(400, 10_015, "deliver subject not valid");
const NO_INTEREST: ApiError = ApiError::new(408, 10_064, "No Interest");
const NO_ACKS: ApiError = ApiError::new(408, 10_064, "No Flow Response");

struct Sender {
    session: Session,
    to: String,
    window: Arc<Semaphore>,
    chunk_bytes: usize,
    chunks_sent: u64,
}

impl SnapshotApi {
    pub(crate) async fn snapshot(
        self: &Arc<Self>,
        account: &Account,
        from: Option<&ConnHandle>,
        route: &ApiRoute<'_>,
        stream: &str,
        payload: &[u8],
    ) -> Answer {
        let request: SnapshotRequest = parse_body(payload)?;
        if !subject::is_valid_literal(request.deliver_subject.as_bytes()) {
            return Err(BAD_SUBJECT);
        }
        let bounded =
            |asked: usize, default| if asked == 0 { default } else { asked.clamp(CHUNK_BYTES_MIN, WINDOW_BYTES_MAX) };
        let chunk_bytes = bounded(request.chunk_size, CHUNK_BYTES_DEFAULT);
        let chunks_max = (bounded(request.window_size, WINDOW_BYTES_MAX) / chunk_bytes).max(1);
        let pin = Operation::Pin {
            caller: client(account),
            stream: stream.to_owned(),
            with_consumers: !request.no_consumers,
        };
        let pinned: PinnedStream = self.backups.ask(pin).await?;
        let window = Arc::new(Semaphore::new(chunks_max));
        let session =
            self.listen(account, from, "ACK", stream, Inbox::Acks { window: Arc::clone(&window), chunks_max });
        let answer = ok(route, &pinned.stream);
        spawn(Sender { session, to: request.deliver_subject, window, chunk_bytes, chunks_sent: 0 }.run(pinned));
        answer
    }
}

impl Sender {
    async fn run(mut self, pinned: PinnedStream) {
        let status = match self.send_archive(&pinned).await {
            Ok(()) => "204".to_owned(),
            // Not 503, which clients take for "no responders".
            Err(error) => format!("{} {}", error.code.min(500), error.description.replace(['\r', '\n'], " ")),
        };
        let _times_out = self.session.api.backups.step(&pinned.transfer.id, Step::Close, Bytes::new()).await;
        let headers = format!("NATS/1.0 {status}\r\n\r\n");
        let end = Inbound { subject: self.to.as_bytes(), reply: None, headers: headers.as_bytes(), payload: &[] };
        self.session.router.publish(&end);
    }

    async fn send_archive(&mut self, pinned: &PinnedStream) -> Result<(), ApiError> {
        self.session.await_client(INTEREST_TIMEOUT, self.until_interest_is(true)).await.ok_or(NO_INTEREST)?;
        // Below that level, a node may be rolled back to a build that could not restore it.
        if self.session.api.backups.formats.allows(FormatLevel::NATS_ARCHIVES) {
            self.send_nats_format(&pinned.transfer.id).await?;
            if self.chunks_sent > 0 {
                return Ok(());
            }
            let (account, stream) = (&self.session.account, &pinned.stream.config.name);
            tracing::warn!(
                %account,
                %stream,
                "the backup has Headwater's own format, which nats-server cannot restore: a consumer has too many \
                 exhausted or backfill messages for nats-server's, or waiting messages and a max_deliver of 1, or the \
                 stream holds dead letters"
            );
        }
        if let Some(why) = unrestorable(pinned.image_bytes as u64, self.session.api.backups.budget.limit()) {
            let (account, stream) = (&self.session.account, &pinned.stream.config.name);
            tracing::warn!(%account, %stream, "this node could not restore the backup: {why}");
        }
        self.send_own_format(pinned).await
    }

    async fn until_interest_is(&self, wanted: bool) {
        while self.session.router.has_literal_interest(self.to.as_bytes()) != wanted {
            sleep(INTEREST_POLL).await;
        }
    }

    /// Sends nothing if that format cannot hold the stream.
    async fn send_nats_format(&mut self, id: &str) -> Result<(), ApiError> {
        let backups = Arc::clone(&self.session.api.backups);
        loop {
            let piece = backups.step(id, Step::ReadNatsArchive, Bytes::new()).await?;
            if piece.is_empty() {
                return Ok(());
            }
            self.send(&piece).await?;
        }
    }

    async fn send_own_format(&mut self, pinned: &PinnedStream) -> Result<(), ApiError> {
        self.send(&[s2::IDENTIFIER, &s2::encode(&archive::header(pinned.image_bytes))].concat()).await?;
        let (backups, id) = (Arc::clone(&self.session.api.backups), &pinned.transfer.id);
        let mut offset = 0;
        while offset < pinned.image_bytes {
            let part = backups.step(id, Step::ReadImage { offset }, Bytes::new()).await?;
            offset += part.len();
            self.send(&s2::encode(&part)).await?;
        }
        let (mut from, through) = (StreamSeq::FIRST, StreamSeq::new(pinned.stream.state.last_seq));
        loop {
            let frames = backups.step(id, Step::ReadMessages { from, through }, Bytes::new()).await?;
            let (encoded, last) = blocking(move || (s2::encode(&frames), archive::frames(frames).last())).await;
            let Some(last) = last else { return Ok(()) };
            from = Span::of(&last.map_err(unavailable)?).map_err(unavailable)?.last.next();
            self.send(&encoded).await?;
        }
    }

    async fn send(&mut self, bytes: &[u8]) -> Result<(), ApiError> {
        for payload in bytes.chunks(self.chunk_bytes) {
            tokio::select! {
                biased;
                room = timeout(ACK_TIMEOUT, self.window.acquire()) => room.ok().and_then(Result::ok).ok_or(NO_ACKS)?.forget(),
                () = self.until_interest_is(false) => return Err(NO_INTEREST),
            }
            self.chunks_sent += 1;
            let reply = format!("{}.{}.{}", self.session.subject, payload.len(), self.chunks_sent);
            let chunk = Inbound { subject: self.to.as_bytes(), reply: Some(reply.as_bytes()), headers: &[], payload };
            if !self.session.router.publish(&chunk) {
                return Err(NO_INTEREST);
            }
        }
        Ok(())
    }
}
