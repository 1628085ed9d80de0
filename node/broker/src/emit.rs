//! Messages that the server itself publishes, such as advisories and republished messages.
//!
//! Subscribers get them at once. Each stream gets them through its own queue, because the sender may hold the lock of
//! the very replica that stores them.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use headwater_core::ids::{Account, StreamId};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinSet;

use super::memory::{Held, Memory, Use};
use super::{Broker, Inbound, Router, Turn};

/// A stream that holds less than this fraction of the share may use a reserve as large as the share.
const RESERVE_DIVISOR: usize = 16;
/// Bytes handed to a stream before other tasks run.
const TURN_BYTES: usize = 256 << 10;
/// Reply subjects of [`Router::store`]. No client can name one, as it has a space.
const ACK_PREFIX: &str = "stored ";
const ACK_TIMEOUT: Duration = Duration::from_secs(2);

struct Queued {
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
    wake: Notify,
    /// The callers of [`Router::store`] that wait for a publish ack, by reply subject.
    acks: Mutex<HashMap<Vec<u8>, oneshot::Sender<Bytes>>>,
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

    /// Takes a message if it answers [`Router::store`].
    pub(super) fn take_ack(&self, msg: &Inbound<'_>) -> bool {
        let is_ack = msg.subject.starts_with(ACK_PREFIX.as_bytes());
        // An empty message is a status, such as "no responders".
        if is_ack && let Some(waiter) = self.acks.lock().remove(msg.subject).filter(|_| !msg.payload.is_empty()) {
            let _gave_up = waiter.send(Bytes::copy_from_slice(msg.payload));
        }
        is_ack
    }

    /// The next messages for a stream. `None` removes its empty queue.
    fn take_turn(&self, stream: StreamId) -> Option<Vec<Queued>> {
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

impl Router {
    /// Publishes to one stream and returns its publish ack, if one comes.
    pub async fn store(&self, stream: StreamId, msg: &Inbound<'_>) -> Option<Bytes> {
        let (jetstream, acks) = (self.inner.node.jetstream.get()?, &self.inner.node.emitted.acks);
        let reply = format!("{ACK_PREFIX}{:x}", rand::random::<u128>()).into_bytes();
        let (waiter, ack) = oneshot::channel();
        acks.lock().insert(reply.clone(), waiter);
        let mut turn = Turn::default();
        let accepted =
            jetstream.publish(&mut turn, &self.inner.account, None, stream, &Inbound { reply: Some(&reply), ..*msg });
        jetstream.turn_end();
        if let Some(backpressure) = jetstream.backpressure(turn) {
            backpressure.await;
        }
        let ack = if accepted { tokio::time::timeout(ACK_TIMEOUT, ack).await.ok() } else { None };
        acks.lock().remove(&reply);
        ack?.ok()
    }
}

impl Broker {
    /// Hands emitted messages to their streams, in order and at most once. Never returns.
    pub async fn store_emitted(self) {
        let emitted = &self.inner.emitted;
        let mut tasks = JoinSet::new();
        loop {
            emitted.wake.notified().await;
            while tasks.try_join_next().is_some() {}
            for (account, stream) in emitted.queues.lock().new.drain(..) {
                tasks.spawn(self.clone().drain_emitted(account, stream));
            }
        }
    }

    async fn drain_emitted(self, account: Account, stream: StreamId) {
        while let Some(batch) = self.inner.emitted.take_turn(stream) {
            let Some(jetstream) = self.jetstream() else { continue };
            let mut turn = Turn::default();
            for Queued { subject, headers, payload } in &batch {
                jetstream.publish(
                    &mut turn,
                    &account,
                    None,
                    stream,
                    &Inbound { subject, reply: None, headers, payload },
                );
            }
            jetstream.turn_end();
            match jetstream.backpressure(turn) {
                Some(backpressure) => backpressure.await,
                None => tokio::task::yield_now().await,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::future::BoxFuture;

    use super::super::{ConnHandle, JetStream, ServerInfo};
    use super::*;
    use crate::test_support::until;

    const STALLED: StreamId = StreamId::new(1);
    const HEALTHY: StreamId = StreamId::new(2);

    #[derive(Default)]
    struct Streams(Mutex<Vec<StreamId>>);

    impl JetStream for Streams {
        fn service(&self, _: &mut Turn, _: &Account, _: Option<&ConnHandle>, _: &Inbound<'_>) -> bool {
            false
        }
        fn publish(
            &self,
            _: &mut Turn,
            _: &Account,
            _: Option<&ConnHandle>,
            stream: StreamId,
            _: &Inbound<'_>,
        ) -> bool {
            self.0.lock().push(stream);
            true
        }
        fn turn_end(&self) {}
        fn backpressure(&self, _: Turn) -> Option<BoxFuture<'static, ()>> {
            (self.0.lock().last() == Some(&STALLED)).then(|| Box::pin(std::future::pending()) as _)
        }
    }

    #[tokio::test]
    async fn a_stalled_stream_neither_delays_nor_drops_the_messages_of_others() {
        let (broker, streams) = (Broker::new(ServerInfo::new("SID", "one")), Arc::new(Streams::default()));
        broker.set_jetstream(Arc::clone(&streams) as _);
        broker.global.add_stream(STALLED, &["stalled".to_owned()]);
        broker.global.add_stream(HEALTHY, &["healthy".to_owned()]);
        let payload = vec![0; 1 << 20];
        let emit = |subject: &[u8]| {
            broker.global.emit(subject, &Inbound { subject, reply: None, headers: &[], payload: &payload }).any
        };
        assert_eq!((0..70).filter(|_| emit(b"stalled")).count(), 64);
        assert!(emit(b"healthy") && emit(b"healthy"));
        tokio::spawn(broker.clone().store_emitted());
        until("the healthy stream has its messages", || *streams.0.lock() == [STALLED, HEALTHY, HEALTHY]).await;
    }

    #[tokio::test]
    async fn a_stream_does_not_bind_its_own_push_consumers() {
        let broker = Broker::new(ServerInfo::new("SID", "one"));
        broker.global.add_stream(StreamId::new(1), &["to".to_owned()]);
        assert_eq!([1, 2].map(|origin| broker.global.is_bound(StreamId::new(origin), b"to", None)), [false, true]);
    }
}
