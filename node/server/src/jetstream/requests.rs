//! One attempt to serve a publish, a pull, an ack or a direct get: here, at the stream's leader, or later.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use headwater_core::ids::{Account, LogIndex, StreamId};
use headwater_core::read_lease::ReadFrom;
use headwater_protocol::fast_ingest;
use headwater_protocol::status::no_responders;

use super::held::{Attempt, Lane, OwnedMessage, Request};
use super::pauses::is_paused;
use super::{consumer_input, direct, dispatch};
use crate::node::{Context, Owner};
use crate::stream::acks::AckTo;
use crate::stream::forward::{AckBuilder, Fate, Forwarded};
use crate::stream::{not_ready, reads};
use headwater_broker::{ConnHandle, Inbound};
use headwater_transport::{Kind, NodeId};

/// How long a forwarded batch waits for the link that its acks need. Then it is stored without.
const RETURN_LINK_TIMEOUT: Duration = Duration::from_secs(2);
/// A held publish stops waiting for backpressure before it would expire. The hard limits still apply.
const BACKPRESSURE_TIMEOUT: Duration = Duration::from_secs(3);

/// The stream's leader, if it can take requests from this node now.
pub(super) fn leader(context: &Context, stream: StreamId) -> Owner {
    let owner = match context.streams.owner(stream) {
        // After a transfer, the replica here may learn of the new leader later than this node does.
        Owner::Node(_) | Owner::Nobody if context.pauses.is_recent(stream) => match context.streams.claim(stream) {
            Some((_, node)) if node != context.node_id => Owner::Node(node),
            _ => Owner::Nobody,
        },
        owner => owner,
    };
    match owner {
        Owner::Here(replica) if !replica.is_configured() => Owner::Nobody,
        Owner::Node(node) if !context.transport.is_up(node) => Owner::Nobody,
        owner => owner,
    }
}

fn without_leader(context: &Context, stream: StreamId) -> Attempt {
    if context.streams.is_starting(stream) || context.pauses.is_recent(stream) {
        Attempt::Later
    } else {
        Attempt::Rejected
    }
}

fn taken_if(taken: bool) -> Attempt {
    if taken { Attempt::Taken } else { Attempt::Rejected }
}

/// Answers a request with status 503. `from` is `None` for a client of another node.
pub(super) fn tell_no_responders(context: &Context, from: Option<&ConnHandle>, msg: &Inbound<'_>) {
    if let Some(reply) = msg.reply.filter(|_| from.is_none_or(ConnHandle::wants_no_responders)) {
        let headers = no_responders(msg.subject);
        context.broker.router(&Account::GLOBAL).publish(&Inbound {
            subject: reply,
            reply: None,
            headers: &headers,
            payload: &[],
        });
    }
}

/// Whether the stream never replies to publishers, because the reply subject is meant for a service.
pub(super) fn is_no_ack(context: &Context, stream: StreamId) -> bool {
    context.meta.read(|c| c.stream(stream).is_some_and(|entry| entry.config["no_ack"] == true))
}

/// Answers a publish that reached no leader with status 503, unless somebody else may reply to it.
pub(super) fn reject_publish(context: &Context, stream: StreamId, from: Option<&ConnHandle>, msg: &Inbound<'_>) {
    if msg.reply.is_some()
        && !is_no_ack(context, stream)
        && !context.broker.router(&Account::GLOBAL).has_interest(msg.subject)
    {
        tell_no_responders(context, from, msg);
    }
}

/// Hands a message to the stream's leader.
pub(super) fn publish(
    context: &Context,
    leader: &Owner,
    from: Option<&ConnHandle>,
    stream: StreamId,
    msg: &Inbound<'_>,
) -> Attempt {
    if is_paused(context, stream) {
        return Attempt::Later;
    }
    let fast_reply = msg.reply.filter(|reply| fast_ingest::is_fast(reply));
    taken_if(match (leader, fast_reply) {
        (Owner::Here(replica), Some(reply)) => replica.publish_fast(msg.subject, msg.headers, msg.payload, reply),
        (Owner::Here(replica), None) => {
            let to = msg.reply.map(|reply| AckTo::Reply { conn: from.cloned(), reply: Bytes::copy_from_slice(reply) });
            replica.publish(msg.subject, msg.headers, msg.payload, to)
        }
        (Owner::Node(node), _) => {
            if fast_reply.is_some() {
                // The leader answers the publisher itself.
                reads::note_change(context, stream);
            }
            context.forwards.push(context, *node, stream, from, msg)
        }
        (Owner::Nobody, _) => return without_leader(context, stream),
    })
}

/// A publish on this node.
pub(super) struct Publish {
    pub(super) from: Option<ConnHandle>,
    pub(super) msg: OwnedMessage,
}

impl Request for Publish {
    fn bytes(&self) -> usize {
        self.msg.bytes()
    }

    fn attempt(&self, context: &Arc<Context>, stream: StreamId, waited: Duration) -> Attempt {
        let may_wait = waited < BACKPRESSURE_TIMEOUT;
        match leader(context, stream) {
            Owner::Here(replica) if may_wait && replica.is_full() => Attempt::Later,
            Owner::Node(node) if may_wait && context.forwards.is_full(&context.transport, node) => Attempt::Later,
            leader => publish(context, &leader, self.from.as_ref(), stream, &self.msg.get()),
        }
    }

    fn reject(&self, context: &Context, stream: StreamId, _waited: Duration) {
        reject_publish(context, stream, self.from.as_ref(), &self.msg.get());
    }
}

/// Publishes that another node forwarded.
pub(super) struct Batch {
    pub(super) from: NodeId,
    pub(super) number: u64,
    pub(super) messages: Vec<Forwarded>,
    pub(super) bytes: usize,
}

impl Batch {
    /// Tells the publishers that nothing was stored from message `first` on.
    fn reject_from(&self, context: &Context, stream: StreamId, first: u32) {
        self.answer_from(context, first, &if is_no_ack(context, stream) { Fate::Unknown } else { not_ready() });
        for m in &self.messages[first as usize..] {
            let fast = Inbound { subject: &m.subject, reply: m.fast_reply.as_deref(), headers: &[], payload: &[] };
            reject_publish(context, stream, None, &fast);
        }
    }

    fn wants_acks(&self) -> bool {
        self.messages.iter().any(|m| m.wants_ack)
    }

    /// Links are one-way, and after a restart the one for the acks may come up second.
    fn waits_for_return_link(&self, context: &Context, stream: StreamId, waited: Duration) -> bool {
        !context.transport.is_up(self.from)
            && self.wants_acks()
            && waited < RETURN_LINK_TIMEOUT
            && !context.told_to_stop.is_cancelled()
            && !context.held.is_full((stream, Lane::Forwarded(self.from)))
    }

    fn answer_from(&self, context: &Context, first: u32, fate: &Fate) {
        let mut acks = AckBuilder::new(self.number);
        for (message, _) in (0_u32..).zip(&self.messages).skip(first as usize).filter(|(_, m)| m.wants_ack) {
            acks.push(message, fate);
        }
        // If the link is down, the other node has already given up the batch.
        let _down = context.transport.send(self.from, Kind::PublishAcks, &[acks.finish()]);
    }
}

impl Request for Batch {
    fn bytes(&self) -> usize {
        self.bytes + size_of_val(self.messages.as_slice())
    }

    fn attempt(&self, context: &Arc<Context>, stream: StreamId, waited: Duration) -> Attempt {
        let replica = match leader(context, stream) {
            Owner::Here(_) if self.waits_for_return_link(context, stream, waited) => return Attempt::Later,
            // After a transfer, all nodes release their held publishes at once.
            Owner::Here(replica) if context.pauses.is_recent(stream) && replica.is_full() => return Attempt::Later,
            Owner::Here(replica) => replica,
            Owner::Node(_) => return Attempt::Rejected,
            // A stream's id is the catalog index of its creation.
            Owner::Nobody if !context.streams.has_reconciled(LogIndex::new(stream.get())) => return Attempt::Later,
            Owner::Nobody => return without_leader(context, stream),
        };
        if self.wants_acks() && replica.lock().state.settings().no_ack {
            // Otherwise the other node would count the batch as in flight until it times out.
            self.answer_from(context, 0, &Fate::Unknown);
        }
        for (message, m) in (0_u32..).zip(&self.messages) {
            let accepted = match &m.fast_reply {
                Some(reply) => replica.publish_fast(&m.subject, &m.headers, &m.payload, reply),
                None => {
                    let to = m.wants_ack.then_some(AckTo::Peer { node: self.from, batch: self.number, message });
                    replica.publish(&m.subject, &m.headers, &m.payload, to)
                }
            };
            if !accepted {
                self.reject_from(context, stream, message);
                break;
            }
        }
        Attempt::Taken
    }

    fn reject(&self, context: &Context, stream: StreamId, _waited: Duration) {
        self.reject_from(context, stream, 0);
    }
}

/// Where a pull, an ack or a direct get came from.
pub(super) enum Origin {
    Client(Option<ConnHandle>),
    /// It is not forwarded a second time.
    Peer,
}

/// A pull, an ack or a direct get.
pub(super) struct Call {
    pub(super) lane: Lane,
    pub(super) origin: Origin,
    pub(super) msg: OwnedMessage,
}

impl Request for Call {
    fn bytes(&self) -> usize {
        self.msg.bytes()
    }

    fn expires(&self) -> Option<Duration> {
        // An ack that also pulls is still wanted when the pull has expired.
        let msg = self.msg.get();
        consumer_input::expires(&msg).filter(|_| !consumer_input::is_response(msg.subject))
    }

    fn attempt(&self, context: &Arc<Context>, stream: StreamId, waited: Duration) -> Attempt {
        let msg = self.msg.get();
        let shortened = consumer_input::shorten_expiry(&msg, waited);
        let payload = shortened.as_deref().unwrap_or(msg.payload);
        serve(context, stream, self.lane, &self.origin, &Inbound { payload, ..msg })
    }

    fn reject(&self, context: &Context, _stream: StreamId, waited: Duration) {
        let msg = self.msg.get();
        match &self.origin {
            _ if self.expires().is_some_and(|expires| waited >= expires) => consumer_input::tell_expired(context, &msg),
            _ if consumer_input::is_response(msg.subject) => {}
            Origin::Client(from) => tell_no_responders(context, from.as_ref(), &msg),
            Origin::Peer => tell_no_responders(context, None, &msg),
        }
    }
}

/// One attempt of a [`Call`].
pub(super) fn serve(
    context: &Arc<Context>,
    stream: StreamId,
    lane: Lane,
    origin: &Origin,
    msg: &Inbound<'_>,
) -> Attempt {
    if matches!(origin, Origin::Client(_)) && is_paused(context, stream) {
        return Attempt::Later;
    }
    if lane == Lane::Read {
        return read(context, stream, origin, msg);
    }
    let attempt = match leader(context, stream) {
        Owner::Here(replica) if consumer_input::take(context, &replica, msg) => Attempt::Taken,
        // The consumer does not exist.
        Owner::Here(replica) if replica.leads_alone() => return Attempt::Rejected,
        Owner::Here(_) => Attempt::Rejected,
        Owner::Node(node) => taken_if(forward(context, node, origin, msg)),
        Owner::Nobody => without_leader(context, stream),
    };
    // Some clients take any reply to an ack as success, even "no responders". An ack that found no leader gets none,
    // and its message is redelivered.
    if attempt == Attempt::Rejected && consumer_input::is_response(msg.subject) { Attempt::Taken } else { attempt }
}

fn read(context: &Arc<Context>, stream: StreamId, origin: &Origin, msg: &Inbound<'_>) -> Attempt {
    let follower = context.streams.local(stream).filter(|r| r.is_replicated() && !r.leads() && r.serves_reads());
    if let Some(replica) = &follower {
        match replica.read_from() {
            ReadFrom::Replica => return taken_if(direct::serve(context, replica, msg)),
            ReadFrom::Nobody => return Attempt::Later,
            ReadFrom::Leader => {}
        }
    }
    match leader(context, stream) {
        Owner::Here(replica) if replica.leads_alone() => taken_if(direct::serve(context, &replica, msg)),
        Owner::Here(_) => Attempt::Later,
        Owner::Node(node) if forward(context, node, origin, msg) => Attempt::Taken,
        _ if follower.is_some() => Attempt::Later,
        Owner::Node(_) | Owner::Nobody => without_leader(context, stream),
    }
}

fn forward(context: &Context, to: NodeId, origin: &Origin, msg: &Inbound<'_>) -> bool {
    matches!(origin, Origin::Client(_)) && context.transport.send(to, Kind::Service, &[dispatch::encode(msg)]).is_ok()
}
