//! Routes a message: one lookup in the index, and then a write straight into each subscriber's output.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use headwater_core::ids::StreamId;
use headwater_protocol::headers::name::STREAM_SOURCE;
use headwater_protocol::headers::{HeaderBlock, HeaderBuilder};
use headwater_protocol::wire_error::WireError;
use headwater_protocol::{status, subject};
use headwater_transport::{NodeId, Tally};
use smallvec::SmallVec;
use tokio::sync::oneshot;

pub use crate::fanout::Reach;
use crate::fanout::{Behind, Fanout, Lagging, Outcome};
use crate::memory::Use;
use crate::message::{Envelope, Inbound, Source};
use crate::peer_wire::Routed;
use crate::reply_cache::parent;
use crate::state::conn::{Conn, ConnHandle};
use crate::state::handlers::{JetStream, Turn};
use crate::state::router::{Router, Routes};
use crate::state::{Cursor, Interest, Subscription};
pub use crate::subscribe::watch::Watch;

/// A fan-out up to this size needs no credit, as the publisher's own turn bounds it.
const SMALL_FANOUT: usize = 8;
/// Queue groups of one filter that a lookup examines.
const GROUPS_SEARCHED_MAX: usize = 1024;
const API_PREFIX: &[u8] = b"$JS.";
const SYSTEM_PREFIX: &[u8] = b"$SYS.REQ.";

/// The last subject that a connection published to, if one stream is its only subscriber. A hit avoids the interest
/// lock.
#[derive(Debug, Default)]
pub(crate) struct RouteCache {
    subject: Vec<u8>,
    /// Whether every subject that differs only in its last token goes the same way.
    has_siblings: bool,
    was_run: bool,
    generation: u64,
    stream: Option<StreamId>,
}

impl RouteCache {
    fn get(&self, subject: &[u8], generation: u64) -> Option<StreamId> {
        let is_sibling = || self.has_siblings && self.is_beside(subject) && subject::is_valid_literal(subject);
        self.stream.filter(|_| self.generation == generation && (self.subject == subject || is_sibling()))
    }

    fn is_beside(&self, subject: &[u8]) -> bool {
        parent(subject).is_some_and(|its| parent(&self.subject) == Some(its))
    }

    fn put(&mut self, routes: &Routes, subject: &[u8], generation: u64, stream: StreamId) {
        // Siblings are subjects that differ only in their last token. The index is checked once for a run of them, at
        // the second.
        let is_run = self.generation == generation && self.is_beside(subject);
        let is_uniform = |parent| routes.interest.lock().index.is_uniform_below(parent);
        self.has_siblings = is_run && !self.was_run && parent(subject).is_some_and(is_uniform);
        self.was_run = is_run;
        self.subject.clear();
        self.subject.extend_from_slice(subject);
        self.generation = generation;
        self.stream = Some(stream);
    }
}

/// What a session keeps between its publishes.
#[derive(Default)]
pub(crate) struct Publisher {
    cache: RouteCache,
    pub(crate) turn: Turn,
    pub(crate) lagging: Option<Lagging>,
    pub(crate) behind: Option<Behind>,
    /// Resolves when the last message has left the backlog.
    pub(crate) deferred: Option<oneshot::Receiver<()>>,
}

/// What is left to do once the index is unlocked.
#[derive(Default)]
struct After {
    outcome: Outcome,
    deferred: Option<oneshot::Receiver<()>>,
    streams: SmallVec<[StreamId; 2]>,
    has_subscribers: bool,
    generation: u64,
}

impl Routes {
    fn passes(&self, from: Option<NodeId>, to: &[u8], msg: &Inbound<'_>) -> bool {
        self.node.jetstream.get().is_none_or(|js| js.passes(&self.account, from, to, msg))
    }

    /// Serves clients and peers, and collects the streams.
    fn walk(self: &Arc<Self>, envelope: Envelope<'_>) -> After {
        let interest = &mut *self.interest.lock();
        let mut after = After { generation: self.generation.load(Ordering::Acquire), ..After::default() };
        if matches!(envelope.source, Source::Peer { .. }) {
            let bytes = envelope.msg.headers.len() + envelope.msg.payload.len();
            interest.peers.routed_in = interest.peers.routed_in + Tally::of(bytes);
        }
        let mut unlimited = usize::MAX;
        let may_be_delivery = matches!(envelope.source, Source::Node | Source::Peer { plain: true, .. });
        if may_be_delivery && let Some(only) = interest.last_delivery.get(envelope.to, &interest.backlog) {
            Fanout::new(self, &interest.peers, envelope, u64::MAX, &mut unlimited, &mut after.outcome).serve(only);
            self.remove_ended(interest, &mut after.outcome);
            return After { has_subscribers: true, ..after };
        }
        let mut hits = interest.index.filters.matches(envelope.to);
        if may_be_delivery && let [all] = hits[..] {
            interest.last_delivery.set(envelope.to, all);
        }
        let (mut size, mut is_blocked) = (0, false);
        for all in &hits {
            all.streams.iter().for_each(|stream| after.streams.push(*stream));
            after.has_subscribers |= !all.has_only_streams();
            size += all.plain.clients.len() + all.queues.len();
            is_blocked |= interest.backlog.blocks(all.id);
        }
        if !after.has_subscribers {
            return after;
        }
        let budget = if size > SMALL_FANOUT {
            hits.sort_unstable_by_key(|all| all.id);
            &mut interest.backlog.credit
        } else {
            &mut unlimited
        };
        let rest = if is_blocked {
            Some(Cursor::Start)
        } else {
            Fanout::new(self, &interest.peers, envelope, u64::MAX, budget, &mut after.outcome)
                .run(&hits, &Cursor::Start)
        };
        drop(hits);
        if let Some(cursor) = rest {
            after.deferred = self.defer(interest, envelope, cursor, &mut after.outcome);
        }
        self.remove_ended(interest, &mut after.outcome);
        after
    }

    /// A subscription of `conn` that matches `subject`.
    fn own_subscription(interest: &Interest, conn: &Conn, subject: &[u8]) -> Option<Arc<Subscription>> {
        let groups =
            interest.index.filters.matches(subject).into_iter().flat_map(|all| all.groups().take(GROUPS_SEARCHED_MAX));
        groups
            .filter_map(|group| group.clients.after(|other| other.key.conn < conn.id).next())
            .find(|found| found.key.conn == conn.id)
            .cloned()
    }

    /// Sends the interest in a request's reply ahead of the request, as a sync may not have reached it yet.
    #[cold]
    fn announce_reply(self: &Arc<Self>, conn: &Conn, msg: &Inbound<'_>) {
        let Some(reply) = msg.reply else { return };
        let interest = &mut *self.interest.lock();
        if let Some(own) = Self::own_subscription(interest, conn, reply) {
            let group = own.queue.as_deref().and_then(|queue| interest.index.queue_mut(&own.filter, queue));
            let clients = group.map_or(1, |group| group.clients.len());
            self.announce(interest, clients, &own.filter, own.queue.as_deref());
        }
    }
}

impl Router {
    /// Routes a client's message, and notes in `publisher` what its session has to wait for.
    pub(crate) fn publish_from(&self, publisher: &mut Publisher, from: &ConnHandle, msg: &Inbound<'_>) {
        let Publisher { cache, turn, lagging, behind, deferred } = publisher;
        if self.inner.syncing.load(Ordering::Relaxed) {
            self.inner.announce_reply(&from.0, msg);
        }
        let jetstream = self.inner.node.jetstream.get();
        let account = &self.inner.account;
        let mut serviced = false;
        if msg.subject.starts_with(API_PREFIX) {
            serviced = jetstream.is_some_and(|js| js.service(turn, account, Some(from), msg));
            if serviced && self.inner.api_watchers.load(Ordering::Relaxed) == 0 {
                return;
            }
        } else if msg.subject.starts_with(SYSTEM_PREFIX) {
            serviced = self.inner.node.system.get().is_some_and(|system| system.serve(from, msg));
        } else if let Some(stream) = cache.get(msg.subject, self.inner.generation.load(Ordering::Acquire)) {
            if !jetstream.is_some_and(|js| self.capture(&**js, turn, from, stream, msg)) {
                self.send_no_responders(from, msg);
            }
            return;
        }
        let source = Source::Client { muted: (!from.0.echoes()).then(|| from.id()) };
        let after = self.inner.walk(Envelope { to: msg.subject, msg, source, queues: &[] });
        let mut reached = serviced | after.outcome.reach.any;
        if !after.streams.is_empty()
            && let Some(js) = jetstream
            // A stored subject with wildcards could not be distinguished from a filter.
            && subject::is_valid_literal(msg.subject)
        {
            for &stream in &after.streams {
                reached |= self.capture(&**js, turn, from, stream, msg);
            }
            if !after.has_subscribers
                && let [stream] = after.streams[..]
            {
                cache.put(&self.inner, msg.subject, after.generation, stream);
            }
        }
        if after.outcome.is_too_large {
            from.send_error(&WireError::PayloadTooLarge);
            from.finish();
        } else if after.outcome.is_unroutable {
            from.send_error(&WireError::InvalidPublishSubject);
        } else if !reached {
            self.send_no_responders(from, msg);
        }
        *deferred = after.deferred;
        if let Some(receiver) = after.outcome.lagging {
            receiver.keep_if_worst(lagging);
        }
        if let Some(receiver) = after.outcome.behind {
            receiver.keep_if_worst(behind);
        }
    }

    /// Passes a client's message to `stream`. False counts as no responder.
    fn capture(
        &self,
        jetstream: &dyn JetStream,
        turn: &mut Turn,
        from: &ConnHandle,
        stream: StreamId,
        msg: &Inbound<'_>,
    ) -> bool {
        if from.is_node_leaving() {
            let is_late = !self.takes(from, msg.reply, true);
            if jetstream.defer_publish(from, stream, msg, is_late) {
                return true;
            } else if is_late {
                return false;
            }
        }
        jetstream.publish(turn, &self.inner.account, Some(from), stream, msg)
    }

    /// Routes a message of this node to subscribers here and on other nodes; false when nobody is interested.
    /// Streams do not store it.
    pub fn publish(&self, msg: &Inbound<'_>) -> bool {
        self.inner.node.emitted.take_ack(msg) || self.deliver(msg.subject, msg).any
    }

    /// As [`Router::publish`], for a message whose subject differs from the subject `to` that it is sent to.
    pub fn deliver(&self, to: &[u8], msg: &Inbound<'_>) -> Reach {
        if !self.inner.passes(None, to, msg) {
            return Reach { any: true, ..Reach::default() };
        }
        self.inner.walk(Envelope { to, msg, source: Source::Node, queues: &[] }).outcome.reach
    }

    /// As [`Router::publish`], for a status that JetStream need not [see](crate::JetStream::passes) on this node.
    #[doc(hidden)]
    pub fn publish_status(&self, to: &[u8], headers: &[u8]) {
        let msg = &Inbound { subject: to, reply: None, headers, payload: &[] };
        if !self.inner.node.emitted.take_ack(msg) {
            self.inner.walk(Envelope { to, msg, source: Source::Node, queues: &[] });
        }
    }

    /// As [`Router::deliver`], and streams that capture `to` store the message a moment later, at most once. May be
    /// called under a replica's lock.
    pub fn emit(&self, to: &[u8], msg: &Inbound<'_>) -> Reach {
        self.emit_except(None, to, msg)
    }

    /// As [`Router::emit`] for a message out of stream `origin`, which must not store it again: its subjects may have
    /// come to cover `to` since that was checked.
    pub fn emit_except(&self, origin: Option<StreamId>, to: &[u8], msg: &Inbound<'_>) -> Reach {
        let after = self.inner.walk(Envelope { to, msg, source: Source::Node, queues: &[] });
        // A stream rejects a message with `Nats-Stream-Source`, and the header describes only the stream that it came
        // from.
        let is_sourced = !after.streams.is_empty() && HeaderBlock(msg.headers).get(STREAM_SOURCE).is_some();
        let headers = is_sourced.then(|| {
            let mut headers = HeaderBuilder::from_block(msg.headers);
            headers.remove(STREAM_SOURCE);
            headers.finish()
        });
        let msg = &Inbound { headers: headers.as_deref().unwrap_or(msg.headers), ..*msg };
        let streams = after
            .streams
            .iter()
            .copied()
            .filter(|stream| Some(*stream) != origin && subject::is_valid_literal(msg.subject));
        match streams.filter_map(|stream| self.inner.node.emitted.push(&self.inner.account, stream, msg)).max() {
            Some(queued) => Reach {
                any: true,
                pending_bytes: after.outcome.reach.pending_bytes.max(queued),
                crowded: after.outcome.reach.crowded || queued > self.inner.node.memory.share(Use::Emitted) / 4,
            },
            None => after.outcome.reach,
        }
    }

    /// The stream that captures `subject`.
    pub fn stream_for(&self, subject: &[u8]) -> Option<StreamId> {
        self.inner.interest.lock().index.filters.matches(subject).iter().find_map(|all| all.streams.first().copied())
    }

    /// Whether any subscriber or stream wants `subject`.
    pub fn is_wanted(&self, subject: &[u8]) -> bool {
        !self.inner.interest.lock().index.filters.matches(subject).is_empty()
    }

    /// Whether some filter matches `subject` but not `other`.
    pub(crate) fn is_wanted_apart_from(&self, subject: &[u8], other: &[u8]) -> bool {
        let interest = self.inner.interest.lock();
        let (hits, others) = (interest.index.filters.matches(subject), interest.index.filters.matches(other));
        hits.iter().any(|hit| others.iter().all(|its| its.id != hit.id))
    }

    /// Whether any subscriber here, or on a node that can be reached, wants `subject`.
    pub fn has_interest(&self, subject: &[u8]) -> bool {
        let interest = self.inner.interest.lock();
        let hits = interest.index.filters.matches(subject);
        hits.iter().any(|all| {
            all.queues.len() > GROUPS_SEARCHED_MAX || all.groups().any(|group| interest.peers.can_reach(group))
        })
    }

    /// Whether a client on any node subscribes to exactly `subject`, without a wildcard.
    pub fn has_literal_interest(&self, subject: &[u8]) -> bool {
        self.inner.interest.lock().index.filters.literal(subject).is_some_and(|all| !all.has_only_streams())
    }

    /// Whether `conn` subscribes to `subject` outside any queue group, so that it gets every message to it.
    #[doc(hidden)]
    pub fn is_subscriber(&self, conn: &ConnHandle, subject: &[u8]) -> bool {
        let own = Routes::own_subscription(&self.inner.interest.lock(), &conn.0, subject);
        own.is_some_and(|own| own.queue.is_none())
    }

    /// Keeps a leaving node from closing `conn` before it has a message to `reply`, if it subscribes to that. False if
    /// it is too late for that.
    #[doc(hidden)]
    pub fn takes_request(&self, conn: &ConnHandle, reply: Option<&[u8]>) -> bool {
        self.takes(conn, reply, false)
    }

    fn takes(&self, conn: &ConnHandle, reply: Option<&[u8]>, is_publish: bool) -> bool {
        let awaited = reply.filter(|reply| conn.is_node_leaving() && self.is_subscriber(conn, reply));
        awaited.is_none_or(|reply| conn.0.expect_answer(reply, is_publish))
    }

    /// The filter with which `conn` subscribes to `subject`.
    #[doc(hidden)]
    pub fn filter_of(&self, conn: &ConnHandle, subject: &[u8]) -> Option<Vec<u8>> {
        Routes::own_subscription(&self.inner.interest.lock(), &conn.0, subject).map(|own| own.filter.to_vec())
    }

    /// Whether a client of another node subscribes to `subject` outside any queue group, and with `filter` if given.
    #[doc(hidden)]
    pub fn has_remote_subscriber(&self, subject: &[u8], filter: Option<&[u8]>) -> bool {
        let Interest { index, peers, .. } = &mut *self.inner.interest.lock();
        let is_remote = |group| peers.reachable(group).next().is_some();
        match filter {
            Some(filter) => index.filters.get_mut(filter).is_some_and(|all| is_remote(&all.plain)),
            None => index.filters.matches(subject).iter().any(|all| is_remote(&all.plain)),
        }
    }

    pub(super) fn route_from_peer(&self, from: NodeId, routed: &Routed<'_>) {
        let Routed { to, plain, reroutes, queues, msg } = routed;
        if self.inner.passes(Some(from), to, msg) {
            self.inner.walk(Envelope { to, msg, source: Source::Peer { plain: *plain, reroutes: *reroutes }, queues });
        }
    }

    fn send_no_responders(&self, from: &ConnHandle, msg: &Inbound<'_>) {
        let Some(reply) = msg.reply.filter(|_| from.wants_no_responders()) else { return };
        let headers = status::no_responders(msg.subject);
        let answer = Inbound { subject: reply, reply: None, headers: &headers, payload: b"" };
        if from.deliver_direct(reply, &answer) {
            return;
        }
        // The inbox may have other subscribers, but only the requester gets the status.
        let interest = &mut *self.inner.interest.lock();
        if let Some(own) = Routes::own_subscription(interest, &from.0, reply)
            && let Some(last) = own.claim()
        {
            from.0.deliver(&own, &answer);
            if last {
                self.inner.remove(interest, &own);
                self.inner.touch(interest);
            }
        }
    }
}
