//! Fast-ingest batches at the stream's leader: who sends one, and what is told to them.

use std::collections::HashMap;
use std::sync::Arc;

use headwater_core::fast_batch::{FastBatch, Settled, Told};
use headwater_core::ids::{Account, StreamSeq, Timestamp};
use headwater_core::stream::Settings;
use headwater_protocol::api::error::{self, ApiError};
use headwater_protocol::fast_ingest::{self, FastReply, ID_LEN_MAX, Operation};
use headwater_protocol::headers::HeaderBlock;
use headwater_protocol::json;
use parking_lot::Mutex;

use super::acks::AckTo;
use super::forward::Fate;
use super::replica::StreamReplica;
use headwater_broker::{Broker, Inbound};

/// Open batches of a stream, as in nats-server.
const OPEN_MAX: usize = 1_000;

/// One batch.
pub(crate) struct OpenBatch {
    name: Box<[u8]>,
    /// Where its publisher listens; see [`FastReply::stem`].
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
    /// It was refused: where nothing may be missing, nothing behind it is taken.
    pub(super) fn refused(&self) {
        self.batch.state.lock().refused(self.number);
    }

    /// Its fate may be told. `ack` is the beginning of the stream's acknowledgements, up to the sequence.
    pub(super) fn settle(&self, broker: &Broker, fate: &Fate, ack: &[u8], refusal_tail: &[u8]) {
        let mut told = Vec::new();
        let mut state = self.batch.state.lock();
        match fate {
            Fate::Stored { seq } | Fate::Duplicate { seq } | Fate::Counted { seq, .. } => {
                state.settled(self.number, Settled::Stored(StreamSeq::new(*seq)), &mut told);
            }
            Fate::Refused(error) => {
                // Of a batch that begins with it, it is the answer that a plain publish gets.
                if self.number == 1 && !state.is_gap_ok() {
                    self.say(broker, &[&b"{\"error\":"[..], error, refusal_tail].concat());
                } else {
                    let error = String::from_utf8_lossy(error);
                    self.say(broker, fast_ingest::refused(self.number, &error).as_bytes());
                }
                state.settled(self.number, Settled::Refused, &mut told);
            }
            // The publisher asks, and hears that the batch is unknown. No message is of an atomic batch as well.
            Fate::Unknown | Fate::Kept | Fate::Batch { .. } => {}
        }
        drop(state);
        self.tell(broker, &told, ack);
    }

    fn tell(&self, broker: &Broker, told: &[Told], ack: &[u8]) {
        for told in told {
            let body = match *told {
                Told::Ack { number, every } => fast_ingest::ack(number, every).into_bytes(),
                Told::Gap { expected, number } => fast_ingest::gap(expected, number).into_bytes(),
                Told::Done { seq, count } => {
                    let tail = fast_ingest::batch_tail(&self.batch.name, count);
                    [ack, seq.get().to_string().as_bytes(), tail.as_bytes()].concat()
                }
            };
            self.say(broker, &body);
        }
    }

    fn say(&self, broker: &Broker, payload: &[u8]) {
        if !self.batch.answers {
            return;
        }
        let reply = fast_ingest::reply_of(&self.batch.stem, self.number, self.operation);
        // A publisher that is gone has nothing to hear.
        broker.router(&Account::GLOBAL).publish(&Inbound { subject: &reply, reply: None, headers: &[], payload });
    }
}

/// The open batches of a stream.
#[derive(Default)]
pub(crate) struct FastBatches(HashMap<Box<[u8]>, Arc<OpenBatch>>);

impl FastBatches {
    /// The batch that a message belongs to; a new one for the first.
    fn find(&mut self, settings: &Settings, found: &FastReply<'_>, now: Timestamp) -> Result<Arc<OpenBatch>, ApiError> {
        if found.batch.len() > ID_LEN_MAX {
            return Err(error::BATCH_PUBLISH_INVALID_ID);
        }
        debug_assert!(settings.allow_batched, "looked at before");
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
    pub(super) fn export(&self, mut visit: impl FnMut([&[u8]; 3])) {
        for batch in self.0.values() {
            if let Some(progress) = batch.state.lock().progress() {
                visit([&batch.name[..], &batch.stem[..], &progress[..]]);
            }
        }
    }

    /// Continues a batch that the previous leader exported. False if `progress` does not parse.
    pub(super) fn import(&mut self, name: &[u8], stem: &[u8], progress: &[u8], answers: bool) -> bool {
        let Some(state) = FastBatch::resume(progress, headwater_host::clock::now()) else { return false };
        let batch = OpenBatch { name: name.into(), stem: stem.into(), answers, state: Mutex::new(state) };
        self.0.entry(name.into()).or_insert_with(|| Arc::new(batch));
        true
    }

    /// Forgets batches that are over, or whose publishers are silent.
    pub(super) fn forget(&mut self, now: Timestamp) {
        self.0.retain(|_, batch| {
            let state = batch.state.lock();
            !state.is_over() && !state.is_idle(now)
        });
    }
}

impl StreamReplica {
    /// As [`publish`](Self::publish), for a message of a fast-ingest batch.
    pub(crate) fn publish_fast(self: &Arc<Self>, subject: &[u8], headers: &[u8], payload: &[u8], reply: &[u8]) -> bool {
        let now = headwater_host::clock::now();
        let (found, no_ack) = {
            let mut guard = self.lock();
            let inner = &mut *guard;
            let Some(leading) = &mut inner.leading else { return false };
            let settings = inner.state.settings();
            let found = match FastReply::parse(reply) {
                _ if !settings.allow_batched => Err(error::BATCH_PUBLISH_DISABLED),
                None => Err(error::BATCH_PUBLISH_INVALID_PATTERN),
                // It cannot be of an atomic batch as well.
                Some(_) if HeaderBlock(headers).get("Nats-Batch-Id").is_some() => {
                    Err(error::BATCH_PUBLISH_INVALID_PATTERN)
                }
                Some(found) => leading.fast.find(settings, &found, now).map(|batch| (batch, found)),
            };
            (found, settings.no_ack)
        };
        let (batch, found) = match found {
            Ok(found) => found,
            Err(_) if no_ack => return true,
            Err(error) => {
                let to = AckTo::Reply { conn: None, reply: reply.to_vec().into() };
                let error = if self.leads_alone() { error } else { error::CLUSTER_NOT_AVAILABLE };
                self.acks.answer(&to, &Fate::Refused(json::to_string(&error).into()));
                return true;
            }
        };
        let message = BatchMessage { batch, number: found.number, operation: found.operation };
        let mut told = Vec::new();
        let stores = message.batch.state.lock().receive(found.number, found.operation, now, &mut told);
        message.tell(&self.context.broker, &told, self.acks.prefix());
        !stores || self.publish(subject, headers, payload, Some(AckTo::Batch(message)))
    }
}
