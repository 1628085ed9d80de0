//! Pulls, acks and direct gets.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use headwater_broker::{Bottleneck, ConnHandle, Inbound, Turn};
use headwater_core::ids::{Account, NodeId, StreamId};
use headwater_core::read_lease::ReadFrom;
use headwater_protocol::api::route::ApiRoute;
use headwater_protocol::subject::ROUTED_BYTES_MAX;
use headwater_replica::Replica;
use headwater_transport::Kind;

use super::wire::{Followed, Frame};
use super::{Ingress, block_on, taken_if};
use crate::jetstream::consumer_input;
use crate::jetstream::direct::{self, Served};
use crate::runtime::spawn;
use crate::shard::held::{Attempt, Key, Lane, OwnedMessage, Request};
use crate::shard::no_responders::send_no_responders;
use crate::shard::routes::LeaderLocation;

/// Ordinary pulls and acks are smaller. They never wait for a link, which publishers may keep crowded.
const SMALL_BYTES_MAX: usize = 1024;

/// Where a pull, an ack or a direct get came from.
#[derive(Clone)]
pub(super) enum Origin {
    Client(Option<ConnHandle>),
    /// Another node forwarded it, so it is not forwarded again.
    Peer(Option<Followed>),
}

impl Origin {
    fn connection(&self) -> Option<&ConnHandle> {
        match self {
            Self::Client(conn) => conn.as_ref(),
            Self::Peer(_) => None,
        }
    }
}

impl Ingress {
    /// Serves a pull, an ack or a direct get, or sends it to the stream's leader. False if there is no responder.
    pub(crate) fn call(
        self: &Arc<Self>,
        turn: &mut Turn,
        account: &Account,
        from: Option<&ConnHandle>,
        msg: &Inbound<'_>,
    ) -> bool {
        if msg.subject.len().max(msg.reply.map_or(0, <[u8]>::len)) > ROUTED_BYTES_MAX {
            return false;
        }
        let Some(key) = self.key_of(account, msg) else { return self.ignores_unknown(msg) };
        if msg.subject.len() + msg.reply.map_or(0, <[u8]>::len) + msg.headers.len() + msg.payload.len()
            > SMALL_BYTES_MAX
        {
            self.note_crowded_link(turn, key);
        }
        self.hand_off(turn, (account, from), key, msg)
            || self.call_here(turn, account, key, Origin::Client(from.cloned()), msg)
    }

    /// Makes the sender wait while the link to the stream's leader is crowded. A follower answers gets itself.
    fn note_crowded_link(&self, turn: &mut Turn, (stream, lane): Key) {
        if let LeaderLocation::Node(node) = self.streams.leader(stream)
            && self.transport.is_crowded(self.transport.queued_bytes(node))
            && (lane != Lane::Read || self.streams.routes().replica(stream).is_none())
        {
            block_on(turn, Bottleneck::Link(node.untyped()));
            turn.is_over = true;
        }
    }

    fn key_of(&self, account: &Account, msg: &Inbound<'_>) -> Option<Key> {
        let (name, lane) = stream_of(msg.subject)?;
        let named = self.streams.routes().id_of(account, name);
        if lane == Lane::Read && self.streams.copies().is_mirrored(name) {
            return Some((self.stand_in(account, name, named).or(named)?, lane));
        }
        Some((named?, lane))
    }

    /// The mirror that answers a direct get for a stream that has lost its leader or is in another cluster. A
    /// mirror lags, so none answers for a stream with linearizable reads.
    fn stand_in(&self, account: &Account, name: &str, local: Option<StreamId>) -> Option<StreamId> {
        let has_leader = |stream: &StreamId| !matches!(self.streams.leader(*stream), LeaderLocation::Unavailable);
        if local
            .is_some_and(|stream| has_leader(&stream) || self.is_gap_planned(stream) || self.is_linearizable(stream))
        {
            return None;
        }
        self.streams.copies().stand_ins(account, name, local.is_some()).find(has_leader)
    }

    /// Whether a message for an unknown stream gets no answer. That is so for an ack while the local catalog may be
    /// behind.
    fn ignores_unknown(&self, msg: &Inbound<'_>) -> bool {
        consumer_input::stream_of_response(msg.subject).is_some() && !self.meta.replica().is_current()
    }

    /// As [`call`](Self::call), at the stream's home.
    pub(super) fn call_here(
        self: &Arc<Self>,
        turn: &mut Turn,
        account: &Account,
        (stream, lane): Key,
        origin: Origin,
        msg: &Inbound<'_>,
    ) -> bool {
        let is_from_peer = matches!(origin, Origin::Peer(_));
        if lane == Lane::Read && is_from_peer {
            // The peer expects a leader's answer, and leadership may have moved.
            self.streams.note_change(stream);
        }
        let first = || self.try_call(account, (stream, lane), &origin, None, msg);
        // A peer's request must not wait behind those that a pause holds: it could not follow them to the next
        // leader, because it is forwarded only once.
        let overtakes = is_from_peer && self.streams.pauses().is_paused(stream);
        let attempt = if overtakes { first() } else { self.streams.held().in_order(stream, lane, first) };
        if attempt == Attempt::Later {
            let (ingress, account, msg) = (Arc::clone(self), account.clone(), OwnedMessage::new(msg));
            let read_number = (lane == Lane::Read).then(|| self.number_held_read());
            self.streams.hold(stream, lane, Call { ingress, account, lane, origin, read_number, msg });
            self.note_held(turn, (stream, lane));
        }
        attempt != Attempt::Rejected
            || (is_from_peer && self.leaves_to_sender(lane))
            || (lane == Lane::Read && self.report_unconfirmed(account, stream, msg))
    }

    /// Whether a peer's request that this node cannot serve gets no answer. The peer repeats an unanswered get when its
    /// link to this node ends, and a rejection would reach its client instead.
    fn leaves_to_sender(&self, lane: Lane) -> bool {
        lane == Lane::Read && self.shutdown.requested.is_cancelled() && self.streams.settles_doubts()
    }

    /// Answers a get from `replica`. If that stops while the get waits, the get is routed again.
    pub(super) fn get_directly(
        self: &Arc<Self>,
        account: &Account,
        replica: &Replica,
        origin: &Origin,
        msg: &Inbound<'_>,
    ) -> Attempt {
        let turns = &self.get_turns[self.streams.threads().current()];
        let rest = match direct::serve(&self.broker.router(account), replica, turns, msg) {
            Served::NotAllowed => return Attempt::Rejected,
            Served::Answered => return Attempt::Taken,
            Served::Waiting(rest) => rest,
        };
        let (this, account, origin, msg) = (Arc::clone(self), account.clone(), origin.clone(), OwnedMessage::new(msg));
        let (stream, is_replicated) = (replica.spec().stream, replica.is_replicated());
        spawn(async move {
            let is_peers = matches!(origin, Origin::Peer(_));
            if rest.await || (is_peers && is_replicated && this.awaits_other_leader(stream)) {
                return;
            }
            if !this.call_here(&mut Turn::default(), &account, (stream, Lane::Read), origin.clone(), &msg.get()) {
                send_no_responders(&this.broker, &account, origin.connection(), &msg.get());
            }
        });
        Attempt::Taken
    }

    /// Whether peers will repeat their unanswered gets to a leader on another node.
    fn awaits_other_leader(&self, stream: StreamId) -> bool {
        self.streams.settles_doubts()
            && !matches!(self.streams.leader(stream), LeaderLocation::Here(_))
            && self.forwarded_without_leader(stream) == Attempt::Rejected
    }

    /// Handles a SERVICE frame from another node.
    pub(crate) fn on_service_frame(self: &Arc<Self>, account: Account, body: Bytes) {
        let home = match Frame::decode(&body) {
            Err(error) => return tracing::warn!(%error, "service message from a peer does not parse"),
            Ok(Frame::Departure { inboxes, is_done }) => return self.on_departure(account, inboxes, is_done),
            Ok(Frame::Report(stream, _)) => (stream, Lane::Consumer),
            Ok(Frame::Call(msg, followed)) => match self.key_of(&account, &msg) {
                Some(key) => key,
                None if self.ignores_unknown(&msg) => return,
                // This node may have just started.
                None if followed.is_some_and(|followed| followed.ticket.is_renewal) => {
                    return consumer_input::send_interrupted(&self.broker.router(&account), &msg);
                }
                None => return send_no_responders(&self.broker, &account, None, &msg),
            },
        };
        let (this, threads) = (Arc::clone(self), self.streams.threads());
        threads.post(threads.home(home.0), body.len(), move || match Frame::decode(&body).expect("decoded above") {
            Frame::Departure { .. } => unreachable!("handled above"),
            Frame::Report(stream, _) => this.on_report(stream, body.clone()),
            // If leadership has moved meanwhile, the request is not forwarded again.
            Frame::Call(msg, followed) => {
                if !this.call_here(&mut Turn::default(), &account, home, Origin::Peer(followed), &msg) {
                    send_no_responders(&this.broker, &account, None, &msg);
                }
            }
        });
    }

    /// One attempt of a [`Call`].
    fn try_call(
        self: &Arc<Self>,
        account: &Account,
        (stream, lane): Key,
        origin: &Origin,
        read_number: Option<u64>,
        msg: &Inbound<'_>,
    ) -> Attempt {
        if matches!(origin, Origin::Client(_)) && self.streams.pauses().is_paused(stream) {
            return Attempt::Later;
        }
        if lane == Lane::Read {
            return self.read(account, stream, origin, read_number, msg);
        }
        let leader = self.streams.leader(stream);
        let attempt = match origin {
            Origin::Peer(Some(followed)) => return self.take_followed(account, stream, &leader, *followed, msg),
            Origin::Client(Some(conn)) => self.follow_pull(account, conn, stream, &leader, msg),
            Origin::Client(None) | Origin::Peer(None) => None,
        };
        let attempt = attempt.unwrap_or_else(|| match &leader {
            LeaderLocation::Here(replica) => {
                taken_if(consumer_input::take(&self.broker.router(account), replica, msg, None))
            }
            LeaderLocation::Node(node) => taken_if(self.forward(account, (stream, lane), *node, origin, msg)),
            LeaderLocation::Unavailable => self.call_without_leader(stream, origin),
        });
        // Some clients take any reply to an ack as success, even "no responders". An ack that found no leader gets
        // none, and its message is redelivered. Only a leader with its lease knows that the consumer does not exist.
        let is_dropped = attempt == Attempt::Rejected
            && consumer_input::is_response(msg.subject)
            && !matches!(&leader, LeaderLocation::Here(replica) if replica.has_leader_lease());
        if is_dropped { Attempt::Taken } else { attempt }
    }

    fn read(
        self: &Arc<Self>,
        account: &Account,
        stream: StreamId,
        origin: &Origin,
        number: Option<u64>,
        msg: &Inbound<'_>,
    ) -> Attempt {
        let replica = self.streams.routes().replica(stream);
        if let Some(replica) = replica.as_ref().filter(|replica| replica.has_linearizable_reads()) {
            return self.read_linearizably(account, replica, origin, number, msg);
        }
        let follower = replica.filter(|r| r.is_replicated() && !r.leads() && r.serves_reads());
        if let Some(replica) = &follower {
            match replica.read_from() {
                ReadFrom::Replica => return self.get_directly(account, replica, origin, msg),
                // A stopping node holds no requests, so it leaves the get to the leader.
                ReadFrom::Nobody if !self.shutdown.requested.is_cancelled() => return Attempt::Later,
                ReadFrom::Nobody | ReadFrom::Leader => {}
            }
        }
        match self.streams.leader(stream) {
            LeaderLocation::Here(replica) if replica.has_leader_lease() => {
                self.get_directly(account, &replica, origin, msg)
            }
            LeaderLocation::Here(_) => Attempt::Later,
            LeaderLocation::Node(node) if self.forward(account, (stream, Lane::Read), node, origin, msg) => {
                Attempt::Taken
            }
            _ if follower.is_some() => Attempt::Later,
            LeaderLocation::Node(_) | LeaderLocation::Unavailable => self.call_without_leader(stream, origin),
        }
    }

    pub(super) fn call_without_leader(&self, stream: StreamId, origin: &Origin) -> Attempt {
        match origin {
            Origin::Client(_) => self.without_leader(stream),
            Origin::Peer(_) => self.forwarded_without_leader(stream),
        }
    }

    /// Passes a client's message to the leader on `to`, and keeps it if it may have to be repeated to the next.
    pub(super) fn forward(&self, account: &Account, key: Key, to: NodeId, origin: &Origin, msg: &Inbound<'_>) -> bool {
        let Origin::Client(conn) = origin else { return false };
        let (tenure, requests) = (|| self.streams.tenure(key.0, to), &self.outstanding.requests);
        let is_ack = consumer_input::is_plain_ack(msg);
        match msg.reply {
            Some(_) if is_ack || key.1 == Lane::Read => requests.add(account, key, conn.as_ref(), tenure(), msg),
            None if is_ack => self.outstanding.acks.add(account, key.0, tenure, [msg.subject, msg.payload]),
            _ => {}
        }
        let is_sent = self.send_call(account, to, msg, None);
        if let Some(inbox) = msg.reply.filter(|_| !is_sent) {
            requests.on_answer(account, inbox);
        }
        is_sent
    }

    pub(super) fn send_call(&self, account: &Account, to: NodeId, msg: &Inbound<'_>, pull: Option<Followed>) -> bool {
        // The reply would be lost at a node that does not know the inbox yet.
        (msg.reply.is_none() || self.broker.is_peer_up(to.untyped()))
            && self.transport.send_in(account, to, Kind::Service, &[Frame::Call(*msg, pull).encode()]).is_ok()
    }
}

/// A pull, an ack or a direct get.
struct Call {
    ingress: Arc<Ingress>,
    account: Account,
    lane: Lane,
    origin: Origin,
    /// The place of a direct get among those that this node has held.
    read_number: Option<u64>,
    msg: OwnedMessage,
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

    fn attempt(&self, stream: StreamId, waited: Duration) -> Attempt {
        let msg = self.msg.get();
        let shortened = consumer_input::shorten_expiry(&msg, waited);
        let payload = shortened.as_deref().unwrap_or(msg.payload);
        let msg = Inbound { payload, ..msg };
        self.ingress.try_call(&self.account, (stream, self.lane), &self.origin, self.read_number, &msg)
    }

    fn reject(&self, stream: StreamId, waited: Duration) {
        let msg = self.msg.get();
        match &self.origin {
            _ if self.expires().is_some_and(|expires| waited >= expires) => {
                consumer_input::send_expired(&self.ingress.broker.router(&self.account), &msg)
            }
            Origin::Peer(Some(followed)) if followed.is_retried() => {
                consumer_input::send_interrupted(&self.ingress.broker.router(&self.account), &msg)
            }
            _ if consumer_input::is_response(msg.subject) => {}
            Origin::Peer(_) if self.ingress.leaves_to_sender(self.lane) => {}
            _ if self.lane == Lane::Read && self.ingress.report_unconfirmed(&self.account, stream, &msg) => {}
            origin => send_no_responders(&self.ingress.broker, &self.account, origin.connection(), &msg),
        }
    }
}

fn stream_of(subject: &[u8]) -> Option<(&str, Lane)> {
    if consumer_input::is_response(subject) {
        return consumer_input::stream_of_response(subject).map(|stream| (stream, Lane::Consumer));
    }
    match ApiRoute::parse(subject)? {
        ApiRoute::ConsumerMsgNext { stream, .. } => Some((stream, Lane::Consumer)),
        ApiRoute::DirectGet { stream, .. } => Some((stream, Lane::Read)),
        _ => None,
    }
}
