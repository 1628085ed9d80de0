//! Messages that the server itself publishes, such as advisories and republished messages.
//!
//! Subscribers get them at once. Streams get them through a queue, because the sender may hold the lock of the very
//! replica that stores them.

use std::collections::VecDeque;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{Broker, Inbound};

/// Bytes that may wait for streams. Further messages are dropped, as for a slow subscriber.
const QUEUE_BYTES_MAX: usize = 64 << 20;
/// Messages handed to streams before other tasks run.
const TURN_MAX: usize = 256;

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
