//! Reads an origin in another cluster.

use std::sync::Arc;
use std::time::Duration;

use headwater_core::ids::{Account, StreamSeq};
use headwater_core::stream::Cursor;
use headwater_protocol::api::error::{self, ApiError};
use headwater_protocol::api::stream_config::StreamSource;
use headwater_protocol::copy::Batch;
use headwater_protocol::rfc3339::ApiTime;
use headwater_remote::{Error, Landmark, Reader, Selection};

use super::last_copied::LastCopied;
use super::remotes::Remotes;

/// At the origin's end, the pause between polls doubles within these bounds until a message arrives.
const POLL_MIN: Duration = Duration::from_millis(10);
const POLL_MAX: Duration = Duration::from_millis(500);
/// With many idle readers of one remote, the pause grows so that together they poll about this often.
const POLL_SHARED: Duration = Duration::from_millis(2);

pub(super) struct RemoteReader {
    remotes: Arc<Remotes>,
    account: Account,
    remote: String,
    selection: Selection,
    before_start: u64,
    after: Cursor,
    last_copied: Arc<LastCopied>,
    pause: Duration,
    pause_max: Duration,
    reader: Option<Box<Reader>>,
}

impl RemoteReader {
    /// `None` if the origin is in this cluster.
    pub(super) fn open(
        remotes: &Arc<Remotes>,
        account: &Account,
        source: &StreamSource,
        after: Cursor,
        last_copied: &Arc<LastCopied>,
    ) -> Option<Self> {
        let remote = source.external.as_ref()?.remote().unwrap_or_default().to_owned();
        let start_time_ns = source.opt_start_time.and_then(ApiTime::ns).filter(|_| source.opt_start_seq == 0);
        Some(Self {
            remotes: Arc::clone(remotes),
            account: account.clone(),
            remote,
            selection: Selection { stream: source.name.clone(), filters: source.filters(), start_time_ns },
            before_start: source.opt_start_seq.saturating_sub(1),
            after,
            last_copied: Arc::clone(last_copied),
            pause: Duration::ZERO,
            pause_max: POLL_MAX,
            reader: None,
        })
    }

    /// The next batch. Without a slot this only polls for pending messages, because a request cannot limit the size of
    /// a message.
    pub(super) async fn next(&mut self, has_slot: bool) -> Result<Batch, ApiError> {
        if !has_slot && !self.pause.is_zero() {
            tokio::time::sleep(self.pause).await;
        }
        let after = self.after.seq.get();
        let (batch, last) = self.read(after.max(self.before_start), has_slot).await?;
        if ![0, batch.incarnation].contains(&self.after.incarnation)
            && after > 0
            && Box::pin(self.is_same_stream(batch.incarnation)).await?
        {
            self.after.incarnation = batch.incarnation;
        }
        if batch.incarnation < self.after.incarnation {
            return Err(error::stream_general("the remote's stream is older than the one that was copied"));
        }
        let batch = if ![0, batch.incarnation].contains(&self.after.incarnation) {
            // The copier decides whether it can start over.
            self.reader = None;
            Batch { incarnation: batch.incarnation, pending: last, ..Batch::default() }
        } else if !batch.messages.is_empty() {
            Batch { after, ..batch }
        } else if after <= last {
            // A start sequence can be beyond the origin's end.
            Batch { after, through: batch.through.min(last), ..batch }
        } else {
            return Err(error::stream_general(format!("the origin ends at sequence {last}, but {after} was copied")));
        };
        if let Some(message) = batch.messages.last() {
            self.last_copied.remember(batch.incarnation, Landmark::read(message));
        }
        self.after = Cursor { incarnation: batch.incarnation, seq: StreamSeq::new(batch.through) };
        self.pause = match (batch.pending, batch.messages.len()) {
            (0, 0) => (self.pause * 2).clamp(POLL_MIN, self.pause_max),
            (_, 0) => self.pause,
            _ => POLL_MIN,
        };
        Ok(batch)
    }

    /// A batch and the origin's last sequence.
    async fn read(&mut self, after: u64, has_slot: bool) -> Result<(Batch, u64), ApiError> {
        let connection = self.remotes.connection(&self.account, &self.remote)?;
        self.pause_max = POLL_MAX.max(POLL_SHARED * Arc::strong_count(&connection) as u32);
        let reader = self.reader.take().filter(|reader| reader.uses(&connection));
        let mut reader = reader.unwrap_or_else(|| Box::new(Reader::new(&connection, self.selection.clone())));
        let runtime = self.remotes.runtime().map_err(error::stream_general)?;
        let read = runtime.spawn(async move {
            let batch = if has_slot { reader.next(after).await } else { reader.peek(after).await };
            (batch, reader)
        });
        let (batch, reader) = read.await.map_err(error::stream_general)?;
        let batch = batch.map_err(|why| self.api_error(why))?;
        Ok((batch, self.reader.insert(reader).last_seq().unwrap_or(0)))
    }

    /// Whether the remote's stream, whose creation time has changed, is still the one that was copied so far.
    async fn is_same_stream(&self, incarnation: u64) -> Result<bool, ApiError> {
        let (last, through) = (self.last_copied.find(self.after.incarnation).await, self.after.seq.get());
        let reader = Reader::new(&self.remotes.connection(&self.account, &self.remote)?, self.selection.clone());
        let runtime = self.remotes.runtime().map_err(error::stream_general)?;
        let incarnations = [self.after.incarnation, incarnation];
        let compared = runtime.spawn(async move { reader.is_same_stream(incarnations, through, last).await });
        let is_same = compared.await.map_err(error::stream_general)?.map_err(|why| self.api_error(why))?;
        if is_same {
            let (remote, origin) = (&self.remote, &self.selection.stream);
            tracing::info!(remote, origin, "the origin has a new creation time but the same messages: continuing");
            last.into_iter().for_each(|last| self.last_copied.remember(incarnation, last));
        }
        Ok(is_same)
    }

    fn api_error(&self, why: Error) -> ApiError {
        let cause = match why {
            Error::Api(cause) => cause,
            other => error::stream_general(other),
        };
        ApiError { description: format!("remote {}: {}", self.remote, cause.description).into(), ..cause }
    }
}

/// Closes the reader. A copy that fails and resumes repeatedly would otherwise leave a consumer at the remote each
/// time.
impl Drop for RemoteReader {
    fn drop(&mut self) {
        if let Some(mut reader) = self.reader.take()
            && let Ok(runtime) = self.remotes.runtime()
        {
            runtime.spawn(async move { reader.close().await });
        }
    }
}
