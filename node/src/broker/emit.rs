//! Messages that the server itself publishes, such as advisories and republished messages.
//!
//! Subscribers get them at once. Streams get them through a queue, because the sender may hold the lock of the very
//! replica that stores them.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::{Broker, Inbound};

/// Bytes that may wait for streams. Further messages are dropped, as for a slow subscriber.
const QUEUE_BYTES_MAX: usize = 64 << 20;
/// Messages handed to streams before other tasks run.
const TURN_MAX: usize = 256;
/// Reply subjects of [`Broker::store`]. No client can name one, as it has a space.
const ACK_PREFIX: &str = "stored ";
const ACK_TIMEOUT: Duration = Duration::from_secs(2);

struct Queued {
    stream: u64,
    subject: Bytes,
    headers: Bytes,
    payload: Bytes,
}

impl Queued {
    fn len(&self) -> usize {
        size_of::<Self>() + self.subject.len() + self.headers.len() + self.payload.len()
    }
}

#[derive(Default)]
struct Queue {
    messages: VecDeque<Queued>,
    bytes: usize,
    dropped: u64,
}

/// Emitted messages on their way to streams.
#[derive(Default)]
pub(super) struct Emitted {
    queue: Mutex<Queue>,
    wake: Notify,
    /// Who waits for a publish ack, by reply subject.
    acks: Mutex<HashMap<Vec<u8>, oneshot::Sender<Bytes>>>,
}

impl Emitted {
    /// Queues a message for a stream, and returns the bytes that are queued.
    pub(super) fn push(&self, stream: u64, msg: &Inbound<'_>) -> usize {
        let mut queue = self.queue.lock();
        if queue.bytes >= QUEUE_BYTES_MAX {
            queue.dropped += 1;
        } else {
            let [subject, headers, payload] = [msg.subject, msg.headers, msg.payload].map(Bytes::copy_from_slice);
            let queued = Queued { stream, subject, headers, payload };
            queue.bytes += queued.len();
            queue.messages.push_back(queued);
        }
        self.wake.notify_one();
        queue.bytes
    }

    /// Takes a message if it answers [`Broker::store`].
    pub(super) fn take_ack(&self, msg: &Inbound<'_>) -> bool {
        let is_ack = msg.subject.starts_with(ACK_PREFIX.as_bytes());
        // An empty message is a status, such as "no responders".
        if is_ack && let Some(waiter) = self.acks.lock().remove(msg.subject).filter(|_| !msg.payload.is_empty()) {
            let _gave_up = waiter.send(Bytes::copy_from_slice(msg.payload));
        }
        is_ack
    }

    fn take_turn(&self) -> Vec<Queued> {
        let mut queue = self.queue.lock();
        let dropped = std::mem::take(&mut queue.dropped);
        if dropped > 0 {
            tracing::warn!(dropped, "advisories or republished messages were not stored: streams do not keep up");
        }
        let count = queue.messages.len().min(TURN_MAX);
        let turn: Vec<Queued> = queue.messages.drain(..count).collect();
        queue.bytes -= turn.iter().map(Queued::len).sum::<usize>();
        turn
    }
}

impl Broker {
    /// Publishes to one stream and returns its publish ack, if one comes.
    pub(crate) async fn store(&self, stream: u64, msg: &Inbound<'_>) -> Option<Bytes> {
        let (jetstream, acks) = (self.jetstream()?, &self.inner.emitted.acks);
        let reply = format!("{ACK_PREFIX}{:x}", rand::random::<u128>()).into_bytes();
        let (waiter, ack) = oneshot::channel();
        acks.lock().insert(reply.clone(), waiter);
        let accepted = jetstream.publish(None, stream, &Inbound { reply: Some(&reply), ..*msg });
        jetstream.turn_end();
        if let Some(backpressure) = jetstream.room() {
            backpressure.await;
        }
        let ack = if accepted { tokio::time::timeout(ACK_TIMEOUT, ack).await.ok() } else { None };
        acks.lock().remove(&reply);
        ack?.ok()
    }

    /// Hands emitted messages to their streams, in order and at most once. Never returns.
    pub(crate) async fn store_emitted(self) {
        let emitted = &self.inner.emitted;
        loop {
            let turn = emitted.take_turn();
            let Some(jetstream) = self.jetstream().filter(|_| !turn.is_empty()) else {
                emitted.wake.notified().await;
                continue;
            };
            for Queued { stream, subject, headers, payload } in &turn {
                jetstream.publish(None, *stream, &Inbound { subject, reply: None, headers, payload });
            }
            jetstream.turn_end();
            match jetstream.room() {
                Some(backpressure) => backpressure.await,
                None => tokio::task::yield_now().await,
            }
        }
    }
}
