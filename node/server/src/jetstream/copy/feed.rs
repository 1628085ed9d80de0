//! Copies one origin into a stream that is led here.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use headwater_core::ids::StreamSeq;
use headwater_host::clock;
use headwater_protocol::api::error::{self, ApiError};
use headwater_replica::{Receipt, Replica};

use super::origin::Reader;
use super::requests::CopyApi;
use super::slots::{Slot, Slots};
use crate::shard::copies::{Copier, Feed, Progress};

/// Batches that are admitted and not yet stored while the next one is fetched (I-14).
const IN_FLIGHT_MAX: usize = 4;
const RETRY_MIN: Duration = Duration::from_millis(20);
const RETRY_MAX: Duration = Duration::from_secs(1);

pub(super) struct FeedTask {
    pub(super) api: Arc<CopyApi>,
    pub(super) replica: Replica,
    pub(super) copier: Arc<Copier>,
    pub(super) feed: Arc<Feed>,
    pub(super) slots: Arc<Slots>,
}

/// A batch that is admitted and not yet stored.
struct InFlight<'a> {
    receipt: Receipt,
    through: StreamSeq,
    count: u64,
    _slot: Option<Slot<'a>>,
}

impl FeedTask {
    /// Runs on the stream's thread until it is dropped.
    pub(super) async fn run(self) {
        *self.feed.progress.lock() = Progress::default();
        let (origin, mut pause) = (&self.feed.origin, RETRY_MIN);
        let cursor = || self.replica.read(|view| view.state.cursor(origin.id));
        loop {
            let before = cursor();
            // The catalog names a new source before the stream's log does.
            if self.replica.leads() && self.replica.read(|view| view.state.settings().origins.contains(&origin.id)) {
                let Err(why) = self.copy().await;
                let previous = self.feed.progress.lock().error.replace(why.clone());
                if self.replica.leads() && previous.is_none_or(|previous| previous.err_code != why.err_code) {
                    tracing::warn!(stream = self.copier.name, origin = origin.source.name, %why, "copying failed: retrying");
                }
            }
            tokio::time::sleep(pause).await;
            pause = if cursor() == before { (pause * 2).min(RETRY_MAX) } else { RETRY_MIN };
        }
    }

    /// Continues from the applied cursor. Admission drops what an earlier attempt left in flight.
    async fn copy(&self) -> Result<Infallible, ApiError> {
        let Feed { origin, progress } = &*self.feed;
        let cursor = self.replica.stored_cursor(origin.id).await.ok_or(error::CLUSTER_NOT_AVAILABLE)?;
        let mut reader = Reader::open(&self.api, &self.copier, origin, cursor);
        let (mut stored, mut incarnation, mut in_flight) = (cursor.seq, cursor.incarnation, VecDeque::new());
        let (mut unstored, mut slot, mut has_warned) = (0, None, false);
        loop {
            let batch = reader.next(stored, slot.is_some()).await?;
            let (count, pending) = (batch.messages.len() as u64, batch.pending);
            // A batch that only announces messages does not show that they can be stored.
            let has_resumed = slot.is_some() || count > 0 || pending == 0;
            let now = clock::now().get();
            if origin.is_mirror() && !has_warned && batch.messages.iter().any(|message| message.is_ahead_of(now)) {
                tracing::warn!(
                    stream = self.copier.name,
                    "the origin's timestamps are in the future: using this node's time"
                );
                has_warned = true;
            }
            unstored += count;
            {
                let mut progress = progress.lock();
                (progress.lag, progress.heard_at) = (pending.saturating_add(unstored), Some(Instant::now()));
            }
            let (receipt, through) = (self.replica.copy(origin, &batch).await?, StreamSeq::new(batch.through));
            in_flight.push_back(InFlight { receipt, through, count, _slot: slot.take() });
            // `stored` must not name a sequence of the previous incarnation.
            let is_same = std::mem::replace(&mut incarnation, batch.incarnation) == batch.incarnation;
            drop(batch);
            self.replica.until_not_full().await;
            // A task must not wait for a slot while it holds others.
            slot = if pending > 0 && is_same { self.slots.try_take() } else { None };
            let kept = if slot.is_some() { IN_FLIGHT_MAX } else { 0 };
            for InFlight { receipt, through, count, _slot } in in_flight.drain(..in_flight.len().saturating_sub(kept)) {
                receipt.stored().await?;
                (stored, unstored) = (through, unstored - count);
            }
            {
                let mut progress = progress.lock();
                progress.lag = pending.saturating_add(unstored);
                if has_resumed && progress.error.take().is_some() {
                    tracing::info!(stream = self.copier.name, origin = origin.source.name, "copying resumed");
                }
            }
            if pending > 0 && slot.is_none() {
                slot = Some(self.slots.take().await);
            }
            tokio::task::yield_now().await;
        }
    }
}
