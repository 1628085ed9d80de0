//! Reads an origin in this cluster or in a remote one.

use std::sync::Arc;

use headwater_core::ids::{Account, StreamSeq};
use headwater_core::stream::{Cursor, Origin};
use headwater_protocol::api::error::ApiError;
use headwater_protocol::copy::Batch;
use headwater_protocol::rfc3339::ApiTime;

use super::last_copied::LastCopied;
use super::remote_origin::RemoteReader;
use super::requests::CopyApi;
use crate::peer::copy::{CopyRequest, CopyVerb, FeedConsumer, Fetch};
use crate::shard::copies::Copier;

const BATCH_BYTES: usize = 1 << 20;
/// How much a task may fetch without a slot, so that a copy that is up to date does not wait behind those that are
/// catching up.
const SMALL_BATCH_BYTES: usize = 8 << 10;

/// Returns consecutive batches. It is opened again after any error.
pub(super) enum Reader {
    Local(LocalReader),
    Remote(RemoteReader),
}

impl Reader {
    pub(super) fn open(
        api: &Arc<CopyApi>,
        copier: &Copier,
        origin: &Origin,
        after: Cursor,
        last: &Arc<LastCopied>,
    ) -> Self {
        RemoteReader::open(&api.remotes, &copier.account, &origin.source, after, last)
            .map_or_else(|| Self::Local(LocalReader::open(api, copier, origin, after)), Self::Remote)
    }

    /// The next batch, which is empty after about a second without messages. `stored` is durable at the copier.
    ///
    /// Without a slot the batch is small, and may only show that messages are pending.
    pub(super) async fn next(&mut self, stored: StreamSeq, has_slot: bool) -> Result<Batch, ApiError> {
        match self {
            Self::Local(reader) => reader.next(stored, has_slot).await,
            Self::Remote(reader) => reader.next(has_slot).await,
        }
    }
}

pub(super) struct LocalReader {
    api: Arc<CopyApi>,
    account: Account,
    stream: String,
    /// The configured start sequence. The one in `fetch` may be derived from the start time.
    start_seq: u64,
    fetch: Fetch,
}

impl LocalReader {
    fn open(api: &Arc<CopyApi>, copier: &Copier, origin: &Origin, after: Cursor) -> Self {
        let source = &origin.source;
        let fetch = Fetch {
            copier: copier.name.clone(),
            after,
            stored: after.seq,
            start_seq: source.opt_start_seq,
            start_ns: source.opt_start_time.and_then(ApiTime::ns),
            filters: source.filters(),
            consumer: match source.consumer.clone() {
                Some(named) => FeedConsumer::Named { name: named.name, deliver_subject: named.deliver_subject },
                None => FeedConsumer::Implicit(origin.consumer_name(&copier.name)),
            },
            bytes_max: 0,
            is_strict: true,
            waits: false,
        };
        Self {
            api: Arc::clone(api),
            account: copier.account.clone(),
            stream: source.name.clone(),
            start_seq: source.opt_start_seq,
            fetch,
        }
    }

    async fn next(&mut self, stored: StreamSeq, has_slot: bool) -> Result<Batch, ApiError> {
        let bytes_max = if has_slot { BATCH_BYTES } else { SMALL_BATCH_BYTES };
        let verb = CopyVerb::Fetch(Box::new(Fetch { stored, bytes_max, is_strict: !has_slot, ..self.fetch.clone() }));
        let batch = self.api.call(&self.account, &CopyRequest { stream: self.stream.clone(), verb }).await?;
        // Timestamps never decrease, so a start time needs no more searches once a message has passed it.
        if batch.incarnation != self.fetch.after.incarnation {
            self.fetch.start_seq = self.start_seq;
        } else if let (0, Some(_), Some(first)) = (self.fetch.start_seq, self.fetch.start_ns, batch.messages.first())
            && stored == self.fetch.after.seq
        {
            self.fetch.start_seq = first.seq;
        }
        self.fetch.after = Cursor { incarnation: batch.incarnation, seq: StreamSeq::new(batch.through) };
        self.fetch.waits = batch.pending == 0;
        Ok(batch)
    }
}
