//! Publishes that another node forwarded.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use headwater_broker::Inbound;
use headwater_core::ids::{NodeId, StreamId};
use headwater_replica::forward::{AckBuilder, Forwarded, TermFence, read_fenced_batch};
use headwater_replica::{AckTo, PublishOutcome};
use headwater_transport::Kind;

use super::{BACKPRESSURE_TIMEOUT, Ingress};
use crate::shard::awaits_promises;
use crate::shard::held::{Attempt, Lane, Request};
use crate::shard::routes::LeaderLocation;

/// How long a forwarded batch waits for the link that its acks need. After that it is stored anyway.
pub(super) const RETURN_LINK_TIMEOUT: Duration = Duration::from_secs(2);
/// The same for a batch whose sender can ask for its outcome. That question waits behind the batch.
const FENCED_RETURN_LINK_TIMEOUT: Duration = Duration::from_millis(500);

/// Publishes that another node forwarded.
struct Batch {
    ingress: Arc<Ingress>,
    from: NodeId,
    number: u64,
    messages: Vec<Forwarded>,
    fence: Option<TermFence>,
    bytes: usize,
}

impl Batch {
    /// Tells the publishers that nothing was stored from message `first` on.
    fn reject_from(&self, stream: StreamId, first: u32, why: PublishOutcome) {
        self.answer_from(first, &if self.ingress.meta.is_no_ack(stream) { PublishOutcome::Unknown } else { why });
        for m in &self.messages[first as usize..] {
            let fast = Inbound { subject: &m.subject, reply: m.fast_reply.as_deref(), headers: &[], payload: &[] };
            self.ingress.reject(stream, None, &fast);
        }
    }

    /// As [`reject_from`](Self::reject_from), because this node does not lead. A sender that has set a fence tries the
    /// next leader.
    fn miss_leader(&self, stream: StreamId, first: u32) -> Attempt {
        self.reject_from(
            stream,
            first,
            self.fence.map_or_else(PublishOutcome::not_ready, |_| PublishOutcome::NOT_LEADING),
        );
        Attempt::Taken
    }

    fn wants_acks(&self) -> bool {
        self.messages.iter().any(|m| m.wants_ack)
    }

    fn has_headers(&self) -> bool {
        self.messages.iter().any(|m| !m.headers.is_empty())
    }

    /// Whether the batch may be held under backpressure. A sender that awaits acks stops when its window is full. Any
    /// other sender keeps sending, so its batches are held only until the queue is full.
    fn may_wait(&self, stream: StreamId, waited: Duration) -> bool {
        let streams = &self.ingress.streams;
        waited < BACKPRESSURE_TIMEOUT
            && (self.wants_acks()
                || streams.pauses().is_recent(stream)
                || !streams.held().is_full((stream, Lane::Forwarded(self.from))))
    }

    /// Links are one-way, and after a restart the one for the acks may come up second.
    fn waits_for_return_link(&self, stream: StreamId, waited: Duration) -> bool {
        !self.ingress.transport.is_up(self.from)
            && self.wants_acks()
            && waited < if self.fence.is_some() { FENCED_RETURN_LINK_TIMEOUT } else { RETURN_LINK_TIMEOUT }
            && !self.ingress.shutdown.requested.is_cancelled()
            && !self.ingress.streams.held().is_full((stream, Lane::Forwarded(self.from)))
    }

    fn answer_from(&self, first: u32, outcome: &PublishOutcome) {
        let mut acks = AckBuilder::new(self.number);
        for (message, _) in (0_u32..).zip(&self.messages).skip(first as usize).filter(|(_, m)| m.wants_ack) {
            acks.push(message, outcome);
        }
        // If the link is down, the other node asks for the outcome once it is back.
        let _down = self.ingress.transport.send(self.from, Kind::PublishAcks, &[acks.finish()]);
    }
}

impl Request for Batch {
    fn bytes(&self) -> usize {
        self.bytes + size_of_val(self.messages.as_slice())
    }

    fn attempt(&self, stream: StreamId, waited: Duration) -> Attempt {
        let streams = &self.ingress.streams;
        let replica = match streams.leader(stream) {
            LeaderLocation::Here(replica) if self.fence.is_some_and(|fence| !replica.leads_in(fence)) => {
                return self.miss_leader(stream, 0);
            }
            LeaderLocation::Here(_) if self.waits_for_return_link(stream, waited) => return Attempt::Later,
            LeaderLocation::Here(replica) if replica.is_full() && self.may_wait(stream, waited) => {
                return Attempt::Later;
            }
            LeaderLocation::Here(replica) if self.has_headers() && awaits_promises(&replica) => return Attempt::Later,
            LeaderLocation::Here(replica) => replica,
            LeaderLocation::Node(_) => return self.miss_leader(stream, 0),
            LeaderLocation::Unavailable if !streams.routes().has_reconciled(stream) => return Attempt::Later,
            LeaderLocation::Unavailable if self.ingress.forwarded_without_leader(stream) == Attempt::Later => {
                return Attempt::Later;
            }
            LeaderLocation::Unavailable => return self.miss_leader(stream, 0),
        };
        if self.wants_acks() && replica.read(|view| view.state.settings().no_ack) {
            // Otherwise the other node would count the batch as in flight until it times out.
            self.answer_from(0, &PublishOutcome::Unknown);
        }
        for (message, m) in (0_u32..).zip(&self.messages) {
            let accepted = match &m.fast_reply {
                Some(reply) => replica.publish_fast(&m.subject, &m.headers, &m.payload, reply),
                None => {
                    let to =
                        m.wants_ack.then_some(AckTo::Peer { node: self.from.untyped(), batch: self.number, message });
                    replica.publish(&m.subject, &m.headers, &m.payload, to)
                }
            };
            if !accepted {
                return self.miss_leader(stream, message);
            }
        }
        Attempt::Taken
    }

    fn reject(&self, stream: StreamId, _waited: Duration) {
        self.reject_from(stream, 0, PublishOutcome::not_ready());
    }
}

impl Ingress {
    /// Handles a batch of publishes from another node.
    pub(crate) fn on_publish_batch(self: &Arc<Self>, from: NodeId, body: Bytes) {
        let bytes = body.len();
        let Ok((stream, number, messages, fence)) = read_fenced_batch(body) else {
            tracing::warn!(from = from.get(), "publish batch from a peer does not parse");
            return;
        };
        let batch = Batch { ingress: Arc::clone(self), from, number, messages, fence, bytes };
        match self.streams.held().in_order(stream, Lane::Forwarded(from), || batch.attempt(stream, Duration::ZERO)) {
            Attempt::Taken => {}
            Attempt::Rejected => batch.reject(stream, Duration::ZERO),
            Attempt::Later => self.streams.hold(stream, Lane::Forwarded(from), batch),
        }
    }
}
