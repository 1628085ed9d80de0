//! Forwards publishes in batches to leaders on other nodes, and relays the acks back to the publishers.
//!
//! A batch is sent once and never repeated, so forwarding cannot duplicate a message. If its link goes down after it
//! was sent, its publishers get no reply, because the messages may or may not be stored.
//!
//! Each *shard* (data thread) fills its own batches during a *turn*, such as the handling of one read from a
//! connection.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use headwater_broker::{Broker, ConnHandle, Inbound};
use headwater_core::ids::{Account, NodeId, StreamId};
use headwater_core::memory::MemoryBudget;
use headwater_core::stream::{FeatureError, PubRefusal};
use headwater_protocol::fast_ingest;
use headwater_replica::forward::{BatchBuilder, read_acks, read_batch};
use headwater_replica::{AckWriter, PublishOutcome};
use headwater_transport::{Kind, NodeTransport};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::no_responders::reject_publish;
use super::ports::clients::ClientsPort;
use super::ports::peers::PeersPort;
use super::routes::Routes;
use super::threads::Threads;
use super::waiting_bytes::WaitingBytes;
use crate::meta::Meta;

/// A batch is sent when it has about this many bytes, or at the end of the turn.
const BATCH_BYTES: usize = 256 << 10;
/// Backpressure: publishers wait while this many bytes are in flight to all leaders together (I-14).
const IN_FLIGHT_BYTES_MAX: usize = 16 << 20;
/// The memory counted for each publisher that awaits an ack: its entry and its reply subject.
const WAITING_BYTES: usize = 96;
/// How often a waiting publisher checks the link's queue, because nothing signals that it has drained.
const LINK_POLL: Duration = Duration::from_millis(5);
/// A batch that lacks acks after this long is forgotten. Its publishers time out and retry.
const BATCH_TIMEOUT: Duration = Duration::from_secs(60);

/// Batches publishes by leader and stream.
pub(crate) struct Forwards {
    transport: NodeTransport,
    broker: Broker,
    meta: Arc<Meta>,
    routes: Arc<Routes>,
    peers_port: Arc<PeersPort>,
    threads: Arc<Threads>,
    /// One for each shard. A batch belongs to the shard whose index is the batch number modulo the shard count.
    shards: Vec<Mutex<Inner>>,
    in_flight_bytes: WaitingBytes,
    relieved: Notify,
}

/// A publisher that awaits an ack.
struct Waiting {
    conn: Option<ConnHandle>,
    reply: Bytes,
}

/// A batch that is being filled. `waiting` has an element for each message, which is `None` if it needs no ack.
struct Open {
    stream: StreamId,
    number: u64,
    builder: BatchBuilder,
    waiting: Vec<Option<Waiting>>,
}

/// A batch that was sent, and still lacks `left` acks.
struct Sent {
    node: NodeId,
    stream: StreamId,
    bytes: usize,
    at: Instant,
    waiting: Vec<Option<Waiting>>,
    left: usize,
}

#[repr(align(128))]
struct Inner {
    open: HashMap<(NodeId, StreamId), Open>,
    sent: HashMap<u64, Sent>,
    /// The last batch number used. It starts at a random value, so that acks for a batch from an earlier boot of this
    /// node match no batch of this boot.
    next: u64,
}

impl Inner {
    fn new(shard: usize, shards: usize) -> Self {
        let next = (rand::random::<u64>() >> 8) * shards as u64 + shard as u64;
        Self { open: HashMap::new(), sent: HashMap::new(), next }
    }
}

impl Forwards {
    pub(crate) fn new(
        transport: &NodeTransport,
        broker: &Broker,
        meta: &Arc<Meta>,
        routes: &Arc<Routes>,
        peers_port: &Arc<PeersPort>,
        threads: &Arc<Threads>,
        budget: &Arc<MemoryBudget>,
    ) -> Arc<Self> {
        Arc::new(Self {
            transport: transport.clone(),
            broker: broker.clone(),
            meta: Arc::clone(meta),
            routes: Arc::clone(routes),
            peers_port: Arc::clone(peers_port),
            threads: Arc::clone(threads),
            shards: (0..threads.count()).map(|shard| Mutex::new(Inner::new(shard, threads.count()))).collect(),
            in_flight_bytes: WaitingBytes::new(budget),
            relieved: Notify::default(),
        })
    }

    /// The calling shard's batches.
    fn own(&self) -> &Mutex<Inner> {
        &self.shards[self.threads.current()]
    }

    /// The shard that must handle the acks of a batch.
    pub(crate) fn shard_of(&self, batch: u64) -> usize {
        (batch % self.shards.len() as u64) as usize
    }

    /// Adds a message to the batch for `node`. Returns false if too many bytes are in flight.
    pub(crate) fn push(&self, node: NodeId, stream: StreamId, from: Option<&ConnHandle>, msg: &Inbound<'_>) -> bool {
        if !BatchBuilder::fits(msg.reply, msg.subject) {
            self.reject_too_long(stream, from, msg, &PubRefusal::MessageTooLarge);
            return true;
        }
        // An older leader would store it.
        if self.transport.is_too_large_for(node, msg.payload.len()) {
            self.reject_too_long(stream, from, msg, &FeatureError::PayloadLevel.into());
            return true;
        }
        let mut inner = self.own().lock();
        // The hard limit, for publishers whose wait for backpressure has timed out.
        if !self.in_flight_bytes.admit(msg.payload.len(), 2 * IN_FLIGHT_BYTES_MAX) {
            return false;
        }
        if !inner.open.contains_key(&(node, stream)) {
            inner.next = inner.next.wrapping_add(self.shards.len() as u64);
            let number = inner.next;
            let builder = BatchBuilder::new(stream, number);
            inner.open.insert((node, stream), Open { stream, number, builder, waiting: Vec::new() });
        }
        let open = inner.open.get_mut(&(node, stream)).expect("inserted above");
        // A large second message suggests that more will follow, so allocate the whole batch at once.
        if open.waiting.len() == 1 && msg.payload.len() >= BATCH_BYTES / 64 {
            open.builder.reserve(BATCH_BYTES.saturating_sub(open.builder.len()));
        }
        open.builder.push(msg.reply, msg.subject, msg.headers, msg.payload);
        // The leader replies directly to the publisher of a fast-ingest batch.
        let waits = msg.reply.filter(|reply| !fast_ingest::is_fast(reply));
        open.waiting.push(waits.map(|reply| Waiting { conn: from.cloned(), reply: Bytes::copy_from_slice(reply) }));
        // Another message like this one would not fit.
        if open.builder.len() + msg.payload.len() >= BATCH_BYTES
            && let Some(open) = inner.open.remove(&(node, stream))
        {
            self.send(&mut inner, node, open);
        }
        true
    }

    /// Rejects a message that cannot be sent, with the error that the leader would send.
    #[cold]
    fn reject_too_long(&self, stream: StreamId, from: Option<&ConnHandle>, msg: &Inbound<'_>, why: &PubRefusal) {
        if let Some(reply) = msg.reply.filter(|_| !self.meta.is_no_ack(stream))
            && let Some(writer) = self.ack_writer(stream)
        {
            let outcome = PublishOutcome::rejected(why);
            writer.relay(from.map(ConnHandle::erase).as_ref(), reply, &outcome);
        }
    }

    /// Sends every open batch of the calling shard, at the end of its turn.
    pub(crate) fn turn_end(&self) {
        let mut inner = self.own().lock();
        if inner.open.is_empty() {
            return;
        }
        let open: Vec<_> = inner.open.drain().collect();
        for ((node, _), open) in open {
            self.send(&mut inner, node, open);
        }
    }

    /// Whether publishers to leaders on `node` must wait. Batches that need no acks do not count as in flight, so the
    /// link's queue is checked too.
    pub(crate) fn is_full(&self, node: NodeId) -> bool {
        let queued = self.transport.queued_bytes(node);
        self.in_flight_bytes.needs_backpressure(IN_FLIGHT_BYTES_MAX)
            || queued >= IN_FLIGHT_BYTES_MAX
            || self.transport.is_crowded(queued)
    }

    pub(crate) async fn until_not_full(&self, node: NodeId) {
        loop {
            let relieved = self.relieved.notified();
            if !self.is_full(node) {
                return;
            }
            let _polls_again = tokio::time::timeout(LINK_POLL, relieved).await;
        }
    }

    /// Whether a batch of the stream that was sent no later than `at` still lacks acks.
    pub(super) fn awaits_acks(&self, stream: StreamId, at: Instant) -> bool {
        self.own().lock().sent.values().any(|sent| sent.stream == stream && sent.at <= at)
    }

    /// Relays a leader's acks to the publishers.
    pub(crate) fn on_acks(&self, from: NodeId, body: Bytes) {
        let Ok((number, acks)) = read_acks(body) else {
            tracing::warn!("publish acks from a peer do not parse");
            return;
        };
        let mut inner = self.own().lock();
        let Some(sent) = inner.sent.get_mut(&number).filter(|sent| sent.node == from) else { return };
        let stream = sent.stream;
        let mut answers = Vec::with_capacity(acks.len());
        for (message, outcome) in acks {
            let slot = sent.waiting.get_mut(message as usize).and_then(Option::take);
            if let Some(waiting) = slot {
                sent.left = sent.left.saturating_sub(1);
                answers.push((waiting, outcome));
            }
        }
        if sent.left == 0 {
            let bytes = sent.bytes;
            inner.sent.remove(&number);
            self.in_flight_bytes.remove(bytes);
        }
        drop(inner);
        // A `no_ack` stream never replies, but the other node may not know the stream's configuration.
        if answers.iter().any(|(_, outcome)| matches!(outcome, PublishOutcome::Refused(_)))
            && self.meta.is_no_ack(stream)
        {
            answers.clear();
        }
        let replica = self.routes.replica(stream);
        if let Some(replica) = &replica {
            replica.note_acks(answers.iter().map(|(_, outcome)| outcome));
        }
        if let Some(writer) = replica.map(|replica| replica.ack_writer().clone()).or_else(|| self.ack_writer(stream)) {
            for (waiting, outcome) in answers {
                writer.relay(waiting.conn.as_ref().map(ConnHandle::erase).as_ref(), &waiting.reply, &outcome);
            }
        }
        self.relieved.notify_waiters();
    }

    /// Forgets the batches that the calling shard sent to `node` before its link went down at `at`. Their acks will not
    /// arrive.
    pub(crate) fn on_down(&self, node: NodeId, at: Instant) {
        self.forget(self.own(), |sent| sent.node == node && sent.at <= at);
    }

    pub(crate) fn tick(&self) {
        for shard in &self.shards {
            self.forget(shard, |sent| sent.at.elapsed() > BATCH_TIMEOUT);
        }
    }

    fn forget(&self, shard: &Mutex<Inner>, is_gone: impl Fn(&Sent) -> bool) {
        for (_, sent) in shard.lock().sent.extract_if(|_, sent| is_gone(sent)) {
            self.in_flight_bytes.remove(sent.bytes);
        }
        self.relieved.notify_waiters();
    }

    fn send(&self, inner: &mut Inner, node: NodeId, open: Open) {
        let (bytes, at) = (open.builder.finish(), Instant::now());
        let left = open.waiting.iter().flatten().count();
        let len = bytes.len() + left * WAITING_BYTES;
        if self.transport.send(node, Kind::PublishBatch, std::slice::from_ref(&bytes)).is_err() {
            let (_, _, messages) = read_batch(bytes).expect("built above");
            for (m, waiting) in messages.iter().zip(&open.waiting) {
                let reply = waiting.as_ref().map(|w| &w.reply[..]).or(m.fast_reply.as_deref());
                let from = waiting.as_ref().and_then(|w| w.conn.as_ref());
                let msg = Inbound { subject: &m.subject, reply, headers: &[], payload: &[] };
                reject_publish(&self.meta, &self.broker, &self.routes, open.stream, from, &msg);
            }
            return;
        }
        if left == 0 {
            return;
        }
        self.in_flight_bytes.add(len);
        let sent = Sent { node, stream: open.stream, bytes: len, at, waiting: open.waiting, left };
        inner.sent.insert(open.number, sent);
    }

    /// Builds an ack writer for a stream that has no replica here.
    fn ack_writer(&self, stream: StreamId) -> Option<AckWriter> {
        let key = self.meta.read(|c| c.stream(stream).map(|entry| entry.key.clone()))?;
        let clients = ClientsPort::new(&self.broker, &Account::new(&key.account));
        Some(AckWriter::new(clients, Arc::<PeersPort>::clone(&self.peers_port), &key.name))
    }
}
