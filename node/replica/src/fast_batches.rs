//! The open fast-ingest batches of a leader, and the replies to their publishers. A *fast-ingest batch* is a numbered
//! series of ordinary publishes that share periodic acks. Unlike an atomic batch, each message is stored or rejected
//! separately.

use std::collections::BTreeMap;
use std::sync::Arc;

use headwater_core::fast_batch::{FastBatch, Settled, Told};
use headwater_core::ids::{StreamSeq, Timestamp};
use headwater_core::stream::Settings;
use headwater_protocol::api::error::{self, ApiError};
use headwater_protocol::fast_ingest::{self, FastReply, ID_LEN_MAX, Operation};
use parking_lot::Mutex;

use crate::forward::PublishOutcome;
use crate::ports::Clients;

/// Open batches of a stream, as in nats-server.
const OPEN_MAX: usize = 1_000;

/// A batch that has not ended yet.
pub(crate) struct OpenBatch {
    name: Box<[u8]>,
    /// The common prefix of its reply subjects. See [`FastReply::stem`].
    stem: Box<[u8]>,
    /// Whether the stream answers publishers.
    answers: bool,
    state: Mutex<FastBatch>,
}

/// A message of a batch.
#[derive(Clone)]
pub(crate) struct BatchMessage {
    batch: Arc<OpenBatch>,
    number: u64,
    operation: Operation,
}

impl BatchMessage {
    /// Counts the message. Returns whether to store it, and the replies that its publisher gets now.
    pub(crate) fn receive(&self, now: Timestamp) -> (bool, Vec<Told>) {
        let mut replies = Vec::new();
        (self.batch.state.lock().receive(self.number, self.operation, now, &mut replies), replies)
    }

    /// Records that the message was rejected. Unless the batch allows gaps, no later message is accepted.
    pub(crate) fn refused(&self) {
        self.batch.state.lock().refused(self.number);
    }

    /// Reports the outcome to the publisher. `ack` is the prefix of the stream's acks, up to the sequence number.
    pub(crate) fn settle(&self, clients: &dyn Clients, outcome: &PublishOutcome, ack: &[u8], refusal_tail: &[u8]) {
        let mut replies = Vec::new();
        let mut state = self.batch.state.lock();
        match outcome {
            PublishOutcome::Stored { seq }
            | PublishOutcome::Duplicate { seq }
            | PublishOutcome::Counted { seq, .. } => {
                state.settled(self.number, Settled::Stored(StreamSeq::new(*seq)), &mut replies);
            }
            PublishOutcome::Refused(error) => {
                // If the first message of a batch without gaps is rejected, it gets the same answer as a plain publish.
                if self.number == 1 && !state.is_gap_ok() {
                    self.send_reply(clients, &[&b"{\"error\":"[..], error, refusal_tail].concat());
                } else {
                    let error = String::from_utf8_lossy(error);
                    self.send_reply(clients, fast_ingest::refused(self.number, &error).as_bytes());
                }
                state.settled(self.number, Settled::Refused, &mut replies);
            }
            // After `Unknown`, the publisher pings and learns that the batch is unknown. The other two outcomes belong
            // to atomic batches, and cannot occur here.
            PublishOutcome::Unknown | PublishOutcome::Kept | PublishOutcome::Batch { .. } => {}
        }
        drop(state);
        self.send_progress(clients, &replies, ack);
    }

    pub(crate) fn send_progress(&self, clients: &dyn Clients, replies: &[Told], ack: &[u8]) {
        for reply in replies {
            let body = match *reply {
                Told::Ack { number, every } => fast_ingest::ack(number, every).into_bytes(),
                Told::Gap { expected, number } => fast_ingest::gap(expected, number).into_bytes(),
                Told::Done { seq, count } => {
                    let tail = fast_ingest::batch_tail(&self.batch.name, count);
                    [ack, seq.get().to_string().as_bytes(), tail.as_bytes()].concat()
                }
            };
            self.send_reply(clients, &body);
        }
    }

    fn send_reply(&self, clients: &dyn Clients, payload: &[u8]) {
        if !self.batch.answers {
            return;
        }
        let reply = fast_ingest::reply_of(&self.batch.stem, self.number, self.operation);
        clients.reply(None, &reply, payload);
    }
}

/// The open batches of a stream.
#[derive(Default)]
pub(crate) struct FastBatches(BTreeMap<Box<[u8]>, Arc<OpenBatch>>);

impl FastBatches {
    /// Assigns a message to its batch.
    pub(crate) fn message(
        &mut self,
        settings: &Settings,
        reply: &FastReply<'_>,
        now: Timestamp,
    ) -> Result<BatchMessage, ApiError> {
        Ok(BatchMessage { batch: self.find(settings, reply, now)?, number: reply.number, operation: reply.operation })
    }

    /// The batch that a message belongs to. A first message opens a new one.
    fn find(&mut self, settings: &Settings, found: &FastReply<'_>, now: Timestamp) -> Result<Arc<OpenBatch>, ApiError> {
        if found.batch.len() > ID_LEN_MAX {
            return Err(error::BATCH_PUBLISH_INVALID_ID);
        }
        debug_assert!(settings.allow_batched, "the caller has checked this");
        if let Some(batch) = self.0.get(found.batch) {
            if !batch.state.lock().is_over() {
                return Ok(Arc::clone(batch));
            }
            self.0.remove(found.batch);
        }
        if found.number != 1 || found.operation == Operation::Ping {
            return Err(error::BATCH_PUBLISH_UNKNOWN_ID);
        }
        if self.0.len() >= OPEN_MAX {
            self.forget(now);
        }
        if self.0.len() >= OPEN_MAX {
            return Err(error::BATCH_PUBLISH_TOO_MANY_INFLIGHT);
        }
        let batch = Arc::new(OpenBatch {
            name: found.batch.into(),
            stem: found.stem.into(),
            answers: !settings.no_ack,
            state: Mutex::new(FastBatch::new(found.gap_ok, found.flow, now)),
        });
        self.0.insert(found.batch.into(), Arc::clone(&batch));
        Ok(batch)
    }

    /// Visits name, reply stem and progress of each batch that another leader can continue.
    pub(crate) fn export(&self, mut visit: impl FnMut([&[u8]; 3])) {
        for batch in self.0.values() {
            if let Some(progress) = batch.state.lock().progress() {
                visit([&batch.name[..], &batch.stem[..], &progress[..]]);
            }
        }
    }

    /// Continues a batch that the previous leader exported. False if `progress` does not parse.
    pub(crate) fn import(&mut self, name: &[u8], stem: &[u8], progress: &[u8], answers: bool, now: Timestamp) -> bool {
        let Some(state) = FastBatch::resume(progress, now) else { return false };
        let batch = OpenBatch { name: name.into(), stem: stem.into(), answers, state: Mutex::new(state) };
        self.0.entry(name.into()).or_insert_with(|| Arc::new(batch));
        true
    }

    /// Forgets batches that are over, or whose publishers are silent.
    pub(crate) fn forget(&mut self, now: Timestamp) {
        self.0.retain(|_, batch| {
            let state = batch.state.lock();
            !state.is_over() && !state.is_idle(now)
        });
    }
}
