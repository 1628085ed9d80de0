//! Closes one client of a node that is leaving, once the requests that JetStream has taken from it are answered.
//!
//! An SDK drops what it has not flushed when it notices the end. So the connection stays open until the client is
//! unlikely to write. The best moment is while it waits for the answer to a late request, or waits to repeat one.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::{CloseReason, Conn, ConnHandle};

/// The `lang` in its CONNECT.
const NATS_GO: &str = "go";
/// Some publishes are never answered, such as those to a stream with `no_ack`.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// A client has paused if it sends and is sent nothing for this long plus its round trip.
const PAUSE: Duration = Duration::from_millis(20);
const ROUND_TRIP_MAX: Duration = Duration::from_millis(200);
/// Clients repeat a rejected publish after 250 ms, and should be on another node by then.
const PAUSE_CHECKS_MAX: usize = 4;
/// How long to look for a gap between a client's asynchronous publishes.
const GAP_TIMEOUT: Duration = Duration::from_millis(300);
/// How long to wait for a client's next request.
const NEXT_REQUEST_TIMEOUT: Duration = Duration::from_millis(100);
/// The time that a client gets to handle its last answer, besides its round trip.
const GAP: Duration = Duration::from_millis(5);
/// Beyond this many, the earlier publishes are forgotten. A stream answers them before the later ones.
const UNANSWERED_MAX: usize = 1024;

/// nats.go gets the acks of `PublishAsync` below a token of 6 characters. Its other inboxes have one of 22.
fn is_for_asynchronous_acks(filter: &[u8]) -> bool {
    let mut tokens = filter.rsplit(|byte| *byte == b'.');
    filter.starts_with(b"_INBOX") && matches!((tokens.next(), tokens.next()), (Some(b"*"), Some([_, _, _, _, _, _])))
}

impl Conn {
    /// Notes an answer that the client of a leaving node awaits. False if it is too late for that.
    pub(crate) fn expect_answer(&self, reply: &[u8], is_publish: bool) -> bool {
        let mut out = self.out.lock();
        if out.is_dismissed && !(is_publish && out.awaits_gap) {
            out.has_late_request = true;
            drop(out);
            self.out.recheck();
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
        // nats.go fails every asynchronous publish that has no ack when the connection ends.
        let is_nats_go = self.0.client.lock().lang == NATS_GO;
        let needs_gap = is_nats_go && self.publishes_asynchronously();
        let mut out = self.0.out.lock();
        if out.is_finished() || std::mem::replace(&mut out.is_dismissed, true) {
            return false;
        }
        out.awaits_gap = needs_gap;
        drop(out);
        self.0.global.inner.node.dismissed.notify_one();
        let conn = self.clone();
        self.0.global.inner.node.runtime.spawn(async move {
            if needs_gap {
                // Its pulls are withdrawn meanwhile, and a read of a small object ends.
                conn.until_paused().await;
            }
            if !needs_gap || timeout(GAP_TIMEOUT, conn.until_gap()).await.is_err() {
                conn.0.out.lock().awaits_gap = false;
                let answered = conn.0.out.until(|out| out.unanswered.is_empty() || out.is_finished());
                let _timed_out = timeout(ANSWER_TIMEOUT, answered).await;
                let _idle = timeout(NEXT_REQUEST_TIMEOUT, conn.0.out.until(|out| out.has_late_request)).await;
                conn.until_paused().await;
            }
            conn.closing(CloseReason::ServerShutdown);
            conn.finish();
        });
        true
    }

    fn round_trip(&self) -> Duration {
        self.0.activity.lock().rtt.unwrap_or_default().min(ROUND_TRIP_MAX)
    }

    fn publishes_asynchronously(&self) -> bool {
        let interest = self.0.router().inner.interest.lock();
        interest.subscriptions_of(self.0.id).any(|subscription| is_for_asynchronous_acks(&subscription.filter))
    }

    /// Returns when the client awaits no answer, and takes no further publish from it.
    async fn until_gap(&self) {
        let received = || self.0.in_messages.load(Relaxed);
        // A steady publisher is furthest from its next publish just after an ack.
        let before = received();
        let _idle = timeout(NEXT_REQUEST_TIMEOUT, self.0.out.until(|_| received() != before)).await;
        loop {
            self.0.out.until(|out| out.unanswered.is_empty()).await;
            let before = received();
            sleep(GAP + self.round_trip()).await;
            let mut out = self.0.out.lock();
            if out.unanswered.is_empty() && received() == before {
                out.awaits_gap = false;
                return;
            }
        }
    }

    async fn until_paused(&self) {
        let pause = PAUSE + self.round_trip();
        let traffic = || (self.0.in_messages.load(Relaxed), self.0.out.lock().messages);
        for _ in 0..PAUSE_CHECKS_MAX {
            let before = traffic();
            sleep(pause).await;
            if traffic() == before {
                return;
            }
        }
    }

    /// Whether the node has told its clients that it will leave. Takes no lock.
    #[doc(hidden)]
    pub fn is_node_leaving(&self) -> bool {
        self.0.global.inner.node.is_lame_duck.load(Relaxed)
    }

    /// Whether the node is leaving, and has begun to close this connection.
    #[doc(hidden)]
    pub fn is_dismissed(&self) -> bool {
        self.is_node_leaving() && self.0.out.lock().is_dismissed
    }

    /// Whether the node has closed this connection because it is leaving. The client writes until it has read the end,
    /// and will not send any of that again, so its input is still served for a moment.
    pub(crate) fn is_read_after_close(&self) -> bool {
        self.is_dismissed() && self.0.close_reason() == CloseReason::ServerShutdown
    }

    /// Whether the client is an SDK that reports "no responders" to its application, and still takes a publish's ack
    /// after it has reconnected. nats.go does the opposite in both.
    #[doc(hidden)]
    pub fn awaits_acks_after_reconnect(&self) -> bool {
        !matches!(self.0.client.lock().lang.as_str(), "" | NATS_GO)
    }

    /// Whether the connection takes no more output.
    #[doc(hidden)]
    pub fn is_closed(&self) -> bool {
        self.0.out.lock().is_finished()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::AtomicUsize;

    use futures::future::BoxFuture;
    use headwater_core::ids::{Account, StreamId};
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::outbox::{Chunk, Taken};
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

    #[tokio::test]
    async fn a_node_in_lame_duck_mode_lists_only_the_other_nodes() {
        let broker = Broker::new(ServerInfo::new("SID", "one"));
        broker.set_own_urls(vec!["one:4222".to_owned()]);
        broker.set_connect_urls(vec!["one:4222".to_owned(), "two:4222".to_owned()]);
        assert_eq!(broker.info_for(false).connect_urls.len(), 2);
        broker.lame_duck();
        assert_eq!(broker.info_for(false).connect_urls, ["two:4222"]);
    }

    /// A request could start an object read, whose last chunks would then be lost.
    #[tokio::test(start_paused = true)]
    async fn a_client_that_is_watched_for_a_gap_gets_only_its_publishes_served() {
        let broker = Broker::new(ServerInfo::new("SID", "one"));
        let conn = broker.connect(false, None, CancellationToken::new()).unwrap();
        "go".clone_into(&mut conn.0.client.lock().lang);
        broker.global.subscribe(&conn, b"_INBOX.Ab3dEf.*", None, b"1").unwrap();
        broker.lame_duck();
        conn.dismiss();
        assert_eq!([false, true].map(|is_publish| conn.0.expect_answer(b"inbox", is_publish)), [false, true]);
        sleep(PAUSE + GAP_TIMEOUT + GAP).await;
        assert!(!conn.0.expect_answer(b"other", true));
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_is_closed_once_its_publishes_are_answered_and_no_more_are_taken() {
        let (broker, stream) = (Broker::new(ServerInfo::new("SID", "one")), Arc::new(Stream::default()));
        broker.set_jetstream(Arc::<Stream>::clone(&stream));
        broker.global.add_stream(StreamId::new(1), &["a".to_owned()]);
        let conns = [(); 3].map(|()| broker.connect(false, None, CancellationToken::new()).unwrap());
        let [answered, unanswered, not_listening] = &conns;
        broker.global.subscribe(unanswered, b"other", None, b"1").unwrap();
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
        publish(not_listening, "elsewhere");
        (0..3).for_each(|_| broker.close_oldest_clients(1));
        publish(answered, "inbox.3");
        publish(not_listening, "elsewhere");
        assert_eq!(stream.0.load(Relaxed), 5);
        let closed_after = async |time: Duration| {
            sleep(time).await;
            conns.each_ref().map(|conn| conn.0.out.lock().is_finished())
        };
        assert_eq!(closed_after(NEXT_REQUEST_TIMEOUT).await, [false; 3]);
        for (reply, is_last) in [("inbox.2", false), ("inbox.1", true)] {
            assert!(answered.reply_direct(reply.as_bytes(), b"", b"ack"));
            let mut batch = Chunk::default();
            assert_eq!(answered.take_output(&mut batch), Taken::Bytes);
            answered.output_written(batch.len());
            assert_eq!(closed_after(PAUSE + PAUSE / 2).await, [is_last, false, true]);
        }
        assert_eq!(closed_after(ANSWER_TIMEOUT).await, [true; 3]);
    }
}
