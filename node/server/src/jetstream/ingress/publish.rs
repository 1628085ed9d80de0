//! Publishes from this node's clients.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use headwater_broker::{Bottleneck, ConnHandle, Inbound, Turn};
use headwater_core::ids::{Account, StreamId};
use headwater_core::message_size::LARGE_BYTES;
use headwater_protocol::fast_ingest;
use headwater_replica::AckTo;

use super::{BACKPRESSURE_TIMEOUT, Ingress, block_on, taken_if};
use crate::shard::awaits_promises;
use crate::shard::forwards::doubts::{RETRY_FOR, Repeated};
use crate::shard::held::{Attempt, Lane, OwnedMessage, Request};
use crate::shard::publisher::{Publisher, Retry};
use crate::shard::routes::LeaderLocation;

/// What happens to a publish that meets backpressure.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum WhenFull {
    /// It is admitted, and its session waits before it reads more.
    Admit,
    /// It is held, because its session is on another shard and may have read more already, or because it is large.
    Hold,
}

impl Ingress {
    /// Admits, forwards or holds a publish. Returns false if there is no responder.
    pub(crate) fn publish(
        self: &Arc<Self>,
        turn: &mut Turn,
        account: &Account,
        from: Option<&ConnHandle>,
        stream: StreamId,
        msg: &Inbound<'_>,
    ) -> bool {
        let when_full = if msg.payload.len() > LARGE_BYTES { WhenFull::Hold } else { WhenFull::Admit };
        self.hand_off(turn, (account, from), (stream, Lane::Publish), msg)
            || self.publish_here(turn, from, stream, msg, when_full)
    }

    /// As [`publish`](Self::publish), at the stream's home.
    pub(super) fn publish_here(
        self: &Arc<Self>,
        turn: &mut Turn,
        from: Option<&ConnHandle>,
        stream: StreamId,
        msg: &Inbound<'_>,
        when_full: WhenFull,
    ) -> bool {
        let attempt = self.streams.held().in_order(stream, Lane::Publish, || {
            let leader = self.streams.leader(stream);
            if when_full == WhenFull::Hold && self.bottleneck(&leader, stream).is_some() {
                return Attempt::Later;
            }
            let attempt = self.try_publish(&leader, Publisher { conn: from, retry: None }, stream, msg, Duration::ZERO);
            self.note_leader_load(turn, &leader, stream);
            attempt
        });
        if attempt == Attempt::Later {
            let (ingress, msg) = (Arc::clone(self), OwnedMessage::new(msg));
            let held = HeldPublish { ingress, conn: from.cloned(), retry: None, msg };
            self.streams.hold(stream, Lane::Publish, held);
            self.note_held(turn, (stream, Lane::Publish));
        }
        attempt != Attempt::Rejected
    }

    /// Passes on publishes that a failed leader has not answered, ahead of those that came after them.
    pub(super) fn publish_again(self: &Arc<Self>, stream: StreamId, repeated: Vec<Repeated>) {
        let held =
            |Repeated { conn, retry, msg }| HeldPublish { ingress: Arc::clone(self), conn, retry: Some(retry), msg };
        self.streams.hold_first((stream, Lane::Publish), repeated.into_iter().map(held));
    }

    pub(super) fn note_leader_load(&self, turn: &mut Turn, leader: &LeaderLocation, stream: StreamId) {
        turn.wrote_wal |= matches!(leader, LeaderLocation::Here(_));
        if let Some(bottleneck) = self.bottleneck(leader, stream) {
            block_on(turn, bottleneck);
        }
    }

    fn bottleneck(&self, leader: &LeaderLocation, stream: StreamId) -> Option<Bottleneck> {
        match leader {
            LeaderLocation::Here(replica) => replica.is_full().then_some(Bottleneck::Replica(stream)),
            LeaderLocation::Node(node) => {
                self.streams.forwards().is_full(*node).then_some(Bottleneck::Link(node.untyped()))
            }
            LeaderLocation::Unavailable => None,
        }
    }

    fn try_publish(
        &self,
        leader: &LeaderLocation,
        from: Publisher<'_>,
        stream: StreamId,
        msg: &Inbound<'_>,
        waited: Duration,
    ) -> Attempt {
        if self.streams.pauses().is_paused(stream) || self.arrivals.must_wait(from.conn, msg, waited) {
            return Attempt::Later;
        }
        let fast_reply = msg.reply.filter(|reply| fast_ingest::is_fast(reply));
        taken_if(match (leader, fast_reply) {
            (LeaderLocation::Here(_), _) if self.streams.forwards().has_backlog(stream) => return Attempt::Later,
            // Only a leader with its lease can report a duplicate or a failed expectation.
            (LeaderLocation::Here(replica), _) if !msg.headers.is_empty() && awaits_promises(replica) => {
                return Attempt::Later;
            }
            (LeaderLocation::Here(replica), Some(reply)) => {
                replica.publish_fast(msg.subject, msg.headers, msg.payload, reply)
            }
            (LeaderLocation::Here(replica), None) => {
                let to = |reply| AckTo::Reply { conn: from.connection(), reply: Bytes::copy_from_slice(reply) };
                replica.publish(msg.subject, msg.headers, msg.payload, msg.reply.map(to))
            }
            (LeaderLocation::Node(node), _) => {
                if fast_reply.is_some() {
                    // The leader answers the publisher itself.
                    self.streams.note_change(stream);
                }
                return self.streams.forward(*node, stream, from, msg);
            }
            (LeaderLocation::Unavailable, _) => return self.without_leader(stream),
        })
    }
}

struct HeldPublish {
    ingress: Arc<Ingress>,
    conn: Option<ConnHandle>,
    retry: Option<Retry>,
    msg: OwnedMessage,
}

impl HeldPublish {
    fn publisher(&self) -> Publisher<'_> {
        Publisher { conn: self.conn.as_ref(), retry: self.retry }
    }
}

impl Request for HeldPublish {
    fn bytes(&self) -> usize {
        self.msg.bytes()
    }

    fn expires(&self) -> Option<Duration> {
        self.retry.map(|retry| RETRY_FOR.saturating_sub(retry.first_sent.elapsed()))
    }

    fn attempt(&self, stream: StreamId, waited: Duration) -> Attempt {
        let leader = self.ingress.streams.leader(stream);
        if waited < BACKPRESSURE_TIMEOUT && self.ingress.bottleneck(&leader, stream).is_some() {
            return Attempt::Later;
        }
        self.ingress.try_publish(&leader, self.publisher(), stream, &self.msg.get(), waited)
    }

    fn reject(&self, stream: StreamId, _waited: Duration) {
        self.ingress.streams.forwards().reject(stream, self.publisher(), &self.msg.get());
    }
}
