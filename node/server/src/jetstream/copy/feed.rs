//! Copies one origin into a stream that is led here.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use headwater_core::backoff::Backoff;
use headwater_core::ids::StreamSeq;
use headwater_protocol::api::error::{self, ApiError};
use headwater_protocol::copy::TOO_EARLY;
use headwater_replica::{Receipt, Replica};

use super::last_copied::LastCopied;
use super::origin::Reader;
use super::requests::CopyApi;
use super::slots::{Holder, Slot, Slots};
use crate::shard::copies::{Copier, Feed, Progress};

/// Batches that are admitted and not yet stored while the next one is fetched (I-14).
const IN_FLIGHT_MAX: usize = 4;
const RETRY_MIN: Duration = Duration::from_millis(20);
const RETRY_MAX: Duration = Duration::from_secs(1);
const LEASE_POLL: Duration = Duration::from_secs(1);
const LEASE_MISSES_MAX: u32 = 2;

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
        let (origin, mut backoff) = (&self.feed.origin, Backoff::new(RETRY_MIN, RETRY_MAX));
        let cursor = || self.replica.read(|view| view.state.cursor(origin.id));
        let last_copied = Arc::new(LastCopied::new(&self.replica, origin));
        loop {
            let before = cursor();
            // The catalog names a new source before the stream's log does.
            let is_logged = || self.replica.read(|view| view.state.settings().origins.contains(&origin.id));
            if self.replica.leads() && self.replica.has_leader_lease() && is_logged() {
                let why = tokio::select! {
                    Err(why) = self.copy(&last_copied) => why,
                    () = self.until_quorum_lost() => error::CLUSTER_NOT_AVAILABLE,
                };
                if why.code == TOO_EARLY {
                    // Otherwise a whole batch would be fetched for each few messages that have become due.
                    backoff.saturate();
                }
                let previous = self.feed.progress.lock().error.replace(why.clone());
                if self.replica.leads()
                    && previous.is_none_or(|previous| (previous.code, previous.err_code) != (why.code, why.err_code))
                {
                    tracing::warn!(stream = self.copier.name, origin = origin.source.name, %why, "copying failed: retrying");
                }
            }
            tokio::time::sleep(backoff.advance()).await;
            if cursor() != before {
                backoff.reset();
            }
        }
    }

    /// Resolves when this leader has lost its quorum. It does not step down then, and would keep its slots for the
    /// whole outage.
    async fn until_quorum_lost(&self) {
        // A lease can lapse briefly under load.
        let mut misses = 0;
        while misses < LEASE_MISSES_MAX {
            tokio::time::sleep(LEASE_POLL).await;
            misses = if self.replica.has_leader_lease() { 0 } else { misses + 1 };
        }
    }

    fn holder(&self) -> Holder {
        let account = self.copier.account.clone();
        match &self.feed.origin.source.external {
            Some(external) => Holder::Remote(account, external.remote().unwrap_or_default().to_owned()),
            None => Holder::Stream(account, self.copier.name.clone()),
        }
    }

    /// Copies batches, starting at the applied cursor, until an error occurs.
    async fn copy(&self, last_copied: &Arc<LastCopied>) -> Result<Infallible, ApiError> {
        let Feed { origin, progress } = &*self.feed;
        self.replica.restart_copy(origin.id).await;
        let cursor = self.replica.stored_cursor(origin.id).await.ok_or(error::CLUSTER_NOT_AVAILABLE)?;
        let (holder, started) = (self.holder(), Instant::now());
        let mut reader = Reader::open(&self.api, &self.copier, origin, cursor, last_copied);
        let (mut stored, mut incarnation, mut in_flight) = (cursor.seq, cursor.incarnation, VecDeque::new());
        let (mut unstored, mut slot) = (0, None);
        loop {
            let batch = reader.next(stored, slot.is_some()).await?;
            let (count, pending) = (batch.messages.len() as u64, batch.pending);
            // An earlier error is cleared only after real progress. Neither a batch that only announces messages nor
            // the first few messages of a backlog show that the rest can be stored.
            let has_resumed = pending == 0 || ((slot.is_some() || count > 0) && started.elapsed() >= RETRY_MAX);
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
            // A task must not wait for a slot while it holds others.
            loop {
                if slot.is_none() && pending > 0 && is_same && !self.replica.is_full() {
                    slot = self.slots.try_take(&holder);
                }
                if slot.is_some() && in_flight.len() <= IN_FLIGHT_MAX {
                    break;
                }
                let Some(InFlight { receipt, through, count, _slot }) = in_flight.pop_front() else { break };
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
                self.replica.until_not_full().await;
                slot = Some(self.slots.take(&holder).await);
                if !self.replica.has_leader_lease() {
                    return Err(error::CLUSTER_NOT_AVAILABLE);
                }
            }
            tokio::task::yield_now().await;
        }
    }
}
