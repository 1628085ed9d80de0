//! Hands the messages that the server itself publishes to streams. They wait in `emitted`.

use std::time::Duration;

use bytes::Bytes;
use headwater_core::ids::{Account, StreamId};
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use crate::broker::Broker;
use crate::emitted::{ACK_PREFIX, Queued};
use crate::message::Inbound;
use crate::state::handlers::Turn;
use crate::state::router::Router;

const ACK_TIMEOUT: Duration = Duration::from_secs(2);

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
            emitted.start_new(|account, stream| {
                tasks.spawn(self.clone().drain_emitted(account, stream));
            });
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
    use std::sync::Arc;

    use futures::future::BoxFuture;
    use parking_lot::Mutex;

    use super::*;
    use crate::test_support::until;
    use crate::{ConnHandle, JetStream, ServerInfo};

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
