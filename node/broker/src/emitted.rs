//! Messages that the server itself publishes, such as advisories and republished messages.
//!
//! Subscribers get them at once. Each stream gets them through its own queue, because the sender may hold the lock of
//! the very replica that stores them.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use headwater_core::ids::{Account, StreamId};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use crate::memory::{Held, Memory, Use};
use crate::message::Inbound;

/// A stream that holds less than this fraction of the share may use a reserve as large as the share.
const RESERVE_DIVISOR: usize = 16;
/// Bytes handed to a stream before other tasks run.
const TURN_BYTES: usize = 256 << 10;
/// Reply subjects of `Router::store`. No client can name one, as it has a space.
pub(super) const ACK_PREFIX: &str = "stored ";

pub(super) struct Queued {
    pub(super) subject: Bytes,
    pub(super) headers: Bytes,
    pub(super) payload: Bytes,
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

struct Queues {
    by_stream: HashMap<StreamId, Queue>,
    /// Streams whose queue has no task yet.
    new: Vec<(Account, StreamId)>,
    held: Held,
}

/// Emitted messages on their way to streams. Beyond their share of memory they are dropped, as for a slow subscriber.
pub(super) struct Emitted {
    queues: Mutex<Queues>,
    memory: Arc<Memory>,
    pub(super) wake: Notify,
    /// The callers of `Router::store` that wait for a publish ack, by reply subject.
    pub(super) acks: Mutex<HashMap<Vec<u8>, oneshot::Sender<Bytes>>>,
}

impl Emitted {
    pub(super) fn new(memory: &Arc<Memory>) -> Emitted {
        let queues =
            Mutex::new(Queues { by_stream: HashMap::new(), new: Vec::new(), held: memory.hold(Use::Emitted, 0) });
        Emitted { queues, memory: Arc::clone(memory), wake: Notify::new(), acks: Mutex::default() }
    }

    /// Queues a message for a stream, and returns the bytes that wait for it; `None` if the message is dropped.
    pub(super) fn push(&self, account: &Account, stream: StreamId, msg: &Inbound<'_>) -> Option<usize> {
        let Queues { by_stream, new, held } = &mut *self.queues.lock();
        let queue = by_stream.entry(stream).or_insert_with(|| {
            new.push((account.clone(), stream));
            self.wake.notify_one();
            Queue::default()
        });
        let share = self.memory.share(Use::Emitted);
        let limit = if queue.bytes < share / RESERVE_DIVISOR { 2 * share } else { share };
        if held.bytes() >= limit {
            queue.dropped += 1;
            return None;
        }
        let [subject, headers, payload] = [msg.subject, msg.headers, msg.payload].map(Bytes::copy_from_slice);
        let queued = Queued { subject, headers, payload };
        held.set(held.bytes() + queued.len());
        queue.bytes += queued.len();
        queue.messages.push_back(queued);
        Some(queue.bytes)
    }

    /// Takes a message if it answers `Router::store`.
    pub(super) fn take_ack(&self, msg: &Inbound<'_>) -> bool {
        let is_ack = msg.subject.starts_with(ACK_PREFIX.as_bytes());
        // An empty message is a status, such as "no responders".
        if is_ack && let Some(waiter) = self.acks.lock().remove(msg.subject).filter(|_| !msg.payload.is_empty()) {
            let _gave_up = waiter.send(Bytes::copy_from_slice(msg.payload));
        }
        is_ack
    }

    /// Calls `start` once for each queue that has no task yet.
    pub(super) fn start_new(&self, mut start: impl FnMut(Account, StreamId)) {
        for (account, stream) in self.queues.lock().new.drain(..) {
            start(account, stream);
        }
    }

    /// The next messages for a stream. `None` removes its empty queue.
    pub(super) fn take_turn(&self, stream: StreamId) -> Option<Vec<Queued>> {
        let Queues { by_stream, held, .. } = &mut *self.queues.lock();
        let queue = by_stream.get_mut(&stream)?;
        let dropped = std::mem::take(&mut queue.dropped);
        if dropped > 0 {
            tracing::warn!(
                stream = stream.get(),
                dropped,
                "advisories or republished messages were dropped: the stream is too slow"
            );
        }
        if queue.messages.is_empty() {
            by_stream.remove(&stream);
            return None;
        }
        let (mut turn, mut taken) = (Vec::new(), 0);
        while let Some(queued) = queue.messages.pop_front_if(|_| taken < TURN_BYTES) {
            taken += queued.len();
            turn.push(queued);
        }
        queue.bytes -= taken;
        held.set(held.bytes() - taken);
        Some(turn)
    }
}
