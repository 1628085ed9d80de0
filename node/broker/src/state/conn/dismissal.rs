//! Closes one client of a node that keeps running, once the publishes that streams have taken from it are answered.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::{CloseReason, Conn, ConnHandle};

/// Some publishes are never answered, such as those to a stream with `no_ack`.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Beyond this many, the earlier publishes are forgotten. A stream answers them before the later ones.
const UNANSWERED_MAX: usize = 1024;

impl Conn {
    /// Whether a stream may take a publish. In lame duck mode, this notes the answer that the client then awaits.
    pub(crate) fn may_store(&self, reply: Option<&[u8]>) -> bool {
        let Some(reply) = reply.filter(|_| self.global.inner.node.is_lame_duck.load(Relaxed)) else { return true };
        let mut out = self.out.lock();
        if out.is_dismissed {
            return false;
        }
        if out.unanswered.len() >= UNANSWERED_MAX {
            out.unanswered = BTreeSet::new();
        }
        out.unanswered.insert(reply.into());
        true
    }
}

impl ConnHandle {
    /// Starts to close the connection. False if it is closing already.
    pub(crate) fn dismiss(&self) -> bool {
        let mut out = self.0.out.lock();
        if out.is_finished() || std::mem::replace(&mut out.is_dismissed, true) {
            return false;
        }
        drop(out);
        let conn = self.clone();
        self.0.global.inner.node.runtime.spawn(async move {
            let answered = conn.0.out.until(|out| out.unanswered.is_empty() || out.is_finished());
            let _timed_out = tokio::time::timeout(ANSWER_TIMEOUT, answered).await;
            conn.closing(CloseReason::ServerShutdown);
            conn.finish();
        });
        true
    }

    pub(crate) fn is_dismissed(&self) -> bool {
        self.0.out.lock().is_dismissed
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::AtomicUsize;

    use futures::future::BoxFuture;
    use headwater_core::ids::{Account, StreamId};
    use tokio::time::sleep;
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::outbox::Taken;
    use crate::route::Publisher;
    use crate::{Broker, Inbound, JetStream, ServerInfo, Turn};

    /// Counts the publishes that it takes, and answers none.
    #[derive(Default)]
    struct Stream(AtomicUsize);

    impl JetStream for Stream {
        fn service(&self, _: &mut Turn, _: &Account, _: Option<&ConnHandle>, _: &Inbound<'_>) -> bool {
            false
        }
        fn publish(&self, _: &mut Turn, _: &Account, _: Option<&ConnHandle>, _: StreamId, _: &Inbound<'_>) -> bool {
            self.0.fetch_add(1, Relaxed);
            true
        }
        fn turn_end(&self) {}
        fn backpressure(&self, _: Turn) -> Option<BoxFuture<'static, ()>> {
            None
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_is_closed_once_its_publishes_are_answered_and_no_more_are_taken() {
        let (broker, stream) = (Broker::new(ServerInfo::new("SID", "one")), Arc::new(Stream::default()));
        broker.set_jetstream(Arc::<Stream>::clone(&stream));
        broker.global.add_stream(StreamId::new(1), &["a".to_owned()]);
        let conns = [(); 3].map(|()| broker.connect(false, None, CancellationToken::new()).unwrap());
        let [answered, unanswered, _idle] = &conns;
        broker.global.subscribe(answered, b"inbox.*", None, b"1").unwrap();
        broker.lame_duck();
        let mut publisher = Publisher::default();
        let mut publish = |from: &ConnHandle, reply: &str| {
            let msg = Inbound { subject: b"a", reply: Some(reply.as_bytes()), headers: b"", payload: b"" };
            broker.global.publish_from(&mut publisher, from, &msg);
        };
        publish(answered, "inbox.1");
        publish(answered, "inbox.2");
        publish(unanswered, "other");
        (0..3).for_each(|_| broker.close_oldest_clients(1));
        publish(answered, "inbox.3");
        assert_eq!(stream.0.load(Relaxed), 3);
        let closed_after = async |time: Duration| {
            sleep(time).await;
            conns.each_ref().map(|conn| conn.0.out.lock().is_finished())
        };
        for (reply, is_last) in [("inbox.2", false), ("inbox.1", true)] {
            assert!(answered.reply_direct(reply.as_bytes(), b"", b"ack"));
            let mut batch = Vec::new();
            assert_eq!(answered.take_output(&mut batch), Taken::Bytes);
            answered.output_written(batch.len());
            assert_eq!(closed_after(Duration::from_millis(1)).await, [is_last, false, true]);
        }
        assert_eq!(closed_after(ANSWER_TIMEOUT).await, [true; 3]);
    }
}
