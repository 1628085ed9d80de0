//! Passes clients' messages to the shard that serves their stream, in one batch per shard and turn.

use std::sync::Arc;

use headwater_broker::{Bottleneck, ConnHandle, Inbound, Turn};
use headwater_core::ids::{Account, StreamId};
use parking_lot::Mutex;

use super::call::Origin;
use super::publish::WhenFull;
use super::{Ingress, block_on};
use crate::shard::held::Lane;
use crate::shard::no_responders::send_no_responders;

/// A batch of this size is posted before the turn ends, so that both shards work in parallel.
const BATCH_BYTES: usize = 128 << 10;

/// The messages of one sender for one shard.
struct Batch {
    account: Account,
    from: Option<ConnHandle>,
    /// The parts of all messages, one after the other.
    bytes: Vec<u8>,
    messages: Vec<Message>,
}

struct Message {
    stream: StreamId,
    lane: Lane,
    /// The lengths of the subject, reply subject, headers and payload. A reply length of 0 means that there is none.
    lens: [u32; 4],
}

impl Batch {
    fn push(&mut self, stream: StreamId, lane: Lane, msg: &Inbound<'_>) {
        let lens = [msg.subject, msg.reply.unwrap_or_default(), msg.headers, msg.payload].map(|part| {
            self.bytes.extend_from_slice(part);
            u32::try_from(part.len()).expect("bounded by max_payload")
        });
        self.messages.push(Message { stream, lane, lens });
    }

    fn iter(&self) -> impl Iterator<Item = (&Message, Inbound<'_>)> {
        let mut rest = &self.bytes[..];
        self.messages.iter().map(move |message| {
            let [subject, reply, headers, payload] =
                message.lens.map(|len| rest.split_off(..len as usize).expect("pushed with its message"));
            (message, Inbound { subject, reply: Some(reply).filter(|reply| !reply.is_empty()), headers, payload })
        })
    }
}

/// The open batches of one shard's current turn, by receiving shard. Only that shard locks them.
#[repr(align(128))]
pub(super) struct Handoffs(Mutex<Vec<Option<Batch>>>);

impl Handoffs {
    pub(super) fn new(shards: usize) -> Self {
        Self(Mutex::new((0..shards).map(|_| None).collect()))
    }
}

impl Ingress {
    /// Takes a client's message if another shard serves its stream. That shard answers it, even with a rejection.
    pub(super) fn hand_off(
        self: &Arc<Self>,
        turn: &mut Turn,
        (account, from): (&Account, Option<&ConnHandle>),
        (stream, lane): (StreamId, Lane),
        msg: &Inbound<'_>,
    ) -> bool {
        let threads = self.streams.threads();
        let (here, home) = (threads.current(), threads.home(stream));
        if home == here {
            return false;
        }
        let open = &mut self.handoffs[here].0.lock()[home];
        let batch = open.get_or_insert_with(|| Batch {
            account: account.clone(),
            from: from.cloned(),
            bytes: Vec::new(),
            messages: Vec::new(),
        });
        if batch.messages.last().is_none_or(|last| (last.stream, last.lane) != (stream, lane)) {
            self.note_backpressure(turn, home, (stream, lane));
        }
        batch.push(stream, lane, msg);
        if let Some(batch) = open.take_if(|batch| batch.bytes.len() >= BATCH_BYTES) {
            self.post(home, batch);
            threads.wake();
            // Check again after every batch: many sessions can resume at once, long before the other shard has admitted
            // any of their messages.
            self.note_backpressure(turn, home, (stream, lane));
            turn.is_over |= threads.is_full(home) || self.streams.held().is_full((stream, lane));
        }
        true
    }

    /// Sends what the caller's turn has gathered for other shards and other nodes.
    pub(crate) fn turn_end(self: &Arc<Self>) {
        self.post_handoffs();
        self.streams.forwards().turn_end();
    }

    /// Must precede anything else that the caller's turn posts, which would otherwise overtake its messages.
    pub(crate) fn post_handoffs(self: &Arc<Self>) {
        let threads = self.streams.threads();
        if threads.count() > 1 {
            for (home, open) in self.handoffs[threads.current()].0.lock().iter_mut().enumerate() {
                if let Some(batch) = open.take() {
                    self.post(home, batch);
                }
            }
            threads.wake();
        }
    }

    /// Checks the receiving shard's queues in advance. By the time that shard meets a full queue, the sender's turn has
    /// ended.
    fn note_backpressure(&self, turn: &mut Turn, home: usize, key @ (stream, lane): (StreamId, Lane)) {
        if self.streams.threads().is_full(home) {
            block_on(turn, Bottleneck::Shard(home));
        }
        if lane == Lane::Publish {
            self.note_leader_load(turn, &self.streams.leader(stream), stream);
        }
        self.note_held(turn, key);
    }

    fn post(self: &Arc<Self>, home: usize, batch: Batch) {
        let (this, bytes) = (Arc::clone(self), batch.bytes.len() + size_of_val(batch.messages.as_slice()));
        self.streams.threads().post(home, bytes, move || this.receive(&batch));
    }

    fn receive(self: &Arc<Self>, batch: &Batch) {
        let (mut turn, account, from) = (Turn::default(), &batch.account, batch.from.as_ref());
        for (&Message { stream, lane, .. }, msg) in batch.iter() {
            if lane == Lane::Publish {
                if !self.publish_here(&mut turn, from, stream, &msg, WhenFull::Hold) {
                    self.reject(stream, from, &msg);
                }
            } else if !self.call_here(&mut turn, account, (stream, lane), Origin::Client(from.cloned()), &msg)
                && !self.broker.router(account).has_interest(msg.subject)
            {
                send_no_responders(&self.broker, account, from, &msg);
            }
        }
        self.streams.forwards().turn_end();
    }
}
