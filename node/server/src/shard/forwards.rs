//! Forwards publishes in batches to leaders on other nodes, and relays the acks back to the publishers.
//!
//! A batch is kept until all of its acks have arrived. If its leader is replaced or a link breaks before that, it is *in
//! doubt*, and the stream's later publishes wait until [`doubts`] has settled it.
//!
//! Each *shard* (data thread) fills its own batches during a *turn*, such as the handling of one read from a
//! connection.

pub(crate) mod doubts;

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;
use headwater_broker::{Broker, ConnHandle, Inbound};
use headwater_core::ids::{Account, NodeId, StreamId, StreamSeq};
use headwater_core::memory::MemoryBudget;
use headwater_core::stream::{FeatureError, PubRefusal};
use headwater_protocol::api::error;
use headwater_protocol::{fast_ingest, json};
use headwater_replica::forward::{BatchBuilder, read_acks, read_batch};
use headwater_replica::{AckWriter, PublishOutcome};
use headwater_transport::{Kind, NodeTransport};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::held::Attempt;
use super::no_responders::reject_publish;
use super::ports::clients::ClientsPort;
use super::ports::peers::PeersPort;
use super::publisher::{Publisher, Retry};
use super::routes::Routes;
use super::tenure::Tenure;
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
/// The least that the buffer of a batch takes in memory.
const BATCH_BYTES_MIN: usize = 1024;
/// The number of counters in [`Forwards::line_counts`].
const LINE_COUNTERS: usize = 256;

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
    /// Counts the lines by a hash of their streams. This spares most publishes to a leader on this node the lock.
    line_counts: Vec<AtomicU32>,
    in_flight_bytes: WaitingBytes,
    relieved: Notify,
}

/// A publisher that awaits an ack.
struct Waiting {
    conn: Option<ConnHandle>,
    reply: Bytes,
    retry: Option<Retry>,
    /// The node has answered that it does not lead.
    has_missed_leader: bool,
}

impl Waiting {
    fn publisher(&self) -> Publisher<'_> {
        Publisher { conn: self.conn.as_ref(), retry: self.retry }
    }
}

/// A batch that is being filled. `waiting` has an element for each message, which is `None` if it needs no ack.
struct Open {
    number: u64,
    builder: BatchBuilder,
    waiting: Vec<Option<Waiting>>,
}

/// A batch that was sent, and still lacks `left` acks.
struct Sent {
    stream: StreamId,
    body: Bytes,
    bytes: usize,
    at: Instant,
    waiting: Vec<Option<Waiting>>,
    left: usize,
}

/// One stream's batches. Those that lack acks all went to the same leader.
struct Line {
    tenure: Tenure,
    open: Option<Open>,
    /// The numbers of the sent batches, from the oldest that lacks an ack.
    unanswered: VecDeque<u64>,
    /// If a message after `last_stored` is stored too, then after this sequence.
    after: StreamSeq,
    /// The batch and the place in it of the newest message that is known to be stored.
    last_stored: Option<(u64, u32)>,
    doubt: Option<doubts::Stage>,
    /// No batch was opened since the last tick.
    is_idle: bool,
}

impl Line {
    fn is_empty(&self) -> bool {
        self.open.is_none() && self.unanswered.is_empty() && self.doubt.is_none()
    }
}

#[repr(align(128))]
struct Inner {
    lines: HashMap<StreamId, Line>,
    /// The streams that have had an open batch in this turn.
    filling: Vec<StreamId>,
    sent: HashMap<u64, Sent>,
    /// The last batch number used. It starts at a random value, so that acks for a batch from an earlier boot of this
    /// node match no batch of this boot.
    next: u64,
}

impl Inner {
    fn new(shard: usize, shards: usize) -> Self {
        let next = (rand::random::<u64>() >> 16) * shards as u64 + shard as u64;
        Self { lines: HashMap::new(), filling: Vec::new(), sent: HashMap::new(), next }
    }
}

/// Publishers and the acks that they are about to get.
type Answers = Vec<(Waiting, PublishOutcome)>;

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
            line_counts: (0..LINE_COUNTERS).map(|_| AtomicU32::new(0)).collect(),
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

    fn line_count(&self, stream: StreamId) -> &AtomicU32 {
        &self.line_counts[stream.get() as usize % LINE_COUNTERS]
    }

    /// Adds a message to the batch for `node`. It is rejected if too many bytes are in flight, and must wait while
    /// earlier ones are in doubt. `tenure` is asked for each new batch.
    pub(super) fn push(
        &self,
        (node, tenure): (NodeId, impl FnOnce() -> Tenure),
        stream: StreamId,
        from: Publisher<'_>,
        msg: &Inbound<'_>,
    ) -> Attempt {
        if !BatchBuilder::fits(msg.reply, msg.subject) {
            self.reject_too_long(stream, from, msg, &PubRefusal::MessageTooLarge);
            return Attempt::Taken;
        }
        // An older leader would store it.
        if self.transport.is_too_large_for(node, msg.payload.len()) {
            self.reject_too_long(stream, from, msg, &FeatureError::PayloadLevel.into());
            return Attempt::Taken;
        }
        let inner = &mut *self.own().lock();
        // The hard limit, for publishers whose wait for backpressure has timed out.
        if !self.in_flight_bytes.admit(msg.payload.len(), 2 * IN_FLIGHT_BYTES_MAX) {
            return Attempt::Rejected;
        }
        let open = match inner.lines.get_mut(&stream) {
            Some(Line { open: Some(open), doubt: None, tenure, .. }) if tenure.node == node => open,
            _ => match self.open_batch(inner, stream, tenure()) {
                Some(open) => open,
                None => return Attempt::Later,
            },
        };
        // A large second message suggests that more will follow, so allocate the whole batch at once.
        if open.waiting.len() == 1 && msg.payload.len() >= BATCH_BYTES / 64 {
            open.builder.reserve(BATCH_BYTES.saturating_sub(open.builder.len()));
        }
        open.builder.push(msg.reply, msg.subject, msg.headers, msg.payload);
        // The leader replies directly to the publisher of a fast-ingest batch.
        let waits = msg.reply.filter(|reply| !fast_ingest::is_fast(reply)).map(Bytes::copy_from_slice);
        let Publisher { conn, retry } = from;
        open.waiting.push(waits.map(|reply| Waiting { conn: conn.cloned(), reply, retry, has_missed_leader: false }));
        // Another message like this one would not fit.
        if open.builder.len() + msg.payload.len() >= BATCH_BYTES {
            self.send(inner, stream);
        }
        Attempt::Taken
    }

    /// `None` while earlier batches are in doubt, or lack acks from another tenure.
    fn open_batch<'a>(&self, inner: &'a mut Inner, stream: StreamId, tenure: Tenure) -> Option<&'a mut Open> {
        match inner.lines.get_mut(&stream) {
            Some(line) if line.doubt.is_none() && line.tenure == tenure => {}
            Some(line) if !line.is_empty() => {
                // The first term that is known of a leader is no reason to doubt what it was sent before.
                if line.tenure != (Tenure { fence: None, ..tenure }) {
                    self.raise_doubt(line);
                }
                return None;
            }
            _ => {
                let after = tenure.fence.zip(self.routes.replica(stream)).map(|(fence, own)| own.applied_before(fence));
                let (after, unanswered) = (after.unwrap_or_default(), VecDeque::new());
                let line =
                    Line { tenure, open: None, unanswered, after, last_stored: None, doubt: None, is_idle: false };
                if inner.lines.insert(stream, line).is_none() {
                    self.line_count(stream).fetch_add(1, Relaxed);
                }
            }
        }
        let line = inner.lines.get_mut(&stream)?;
        line.is_idle = false;
        Some(line.open.get_or_insert_with(|| {
            inner.next += self.shards.len() as u64;
            inner.filling.push(stream);
            Open { number: inner.next, builder: BatchBuilder::new(stream, inner.next), waiting: Vec::new() }
        }))
    }

    /// Whether a publish to a leader on this node must wait for those that were forwarded to its predecessor.
    pub(crate) fn has_backlog(&self, stream: StreamId) -> bool {
        self.line_count(stream).load(Relaxed) > 0
            && self
                .own()
                .lock()
                .lines
                .get_mut(&stream)
                .filter(|it| !it.is_empty())
                .map(|it| self.raise_doubt(it))
                .is_some()
    }

    /// Rejects a message that cannot be sent, with the error that the leader would send.
    #[cold]
    fn reject_too_long(&self, stream: StreamId, from: Publisher<'_>, msg: &Inbound<'_>, why: &PubRefusal) {
        if let Some(reply) = msg.reply.filter(|_| !self.meta.is_no_ack(stream))
            && let Some(writer) = self.ack_writer(stream)
        {
            let outcome = PublishOutcome::rejected(why);
            writer.relay(from.connection().as_ref(), reply, &outcome);
        }
    }

    /// Sends every open batch of the calling shard, at the end of its turn.
    pub(crate) fn turn_end(&self) {
        let inner = &mut *self.own().lock();
        for at in 0..inner.filling.len() {
            self.send(inner, inner.filling[at]);
        }
        inner.filling.clear();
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

    /// Waits until every batch that was sent no later than `at` has all of its acks.
    pub(crate) async fn until_answered(&self, at: Instant) {
        while self.shards.iter().any(|shard| shard.lock().sent.values().any(|sent| sent.at <= at)) {
            tokio::time::sleep(LINK_POLL).await;
        }
    }

    /// Relays a leader's acks to the publishers.
    pub(crate) fn on_acks(&self, from: NodeId, body: Bytes) {
        let Ok((number, acks)) = read_acks(body) else {
            tracing::warn!("publish acks from a peer do not parse");
            return;
        };
        let (mut inner, mut answers) = (self.own().lock(), Vec::with_capacity(acks.len()));
        let stream = self.take_acks(&mut inner, from, number, acks, &mut answers);
        drop(inner);
        if let Some(stream) = stream {
            self.relay(stream, answers);
        }
    }

    /// Moves the publishers that are answered to `answers`. Returns the batch's stream, if it lacked acks.
    fn take_acks(
        &self,
        inner: &mut Inner,
        from: NodeId,
        number: u64,
        acks: impl IntoIterator<Item = (u32, PublishOutcome)>,
        answers: &mut Answers,
    ) -> Option<StreamId> {
        let sent = inner.sent.get_mut(&number)?;
        let (stream, mut is_no_ack) = (sent.stream, None);
        let line = inner.lines.get_mut(&stream).filter(|line| line.tenure.node == from)?;
        for (message, outcome) in acks {
            let Some(slot @ Some(_)) = sent.waiting.get_mut(message as usize) else { continue };
            match &outcome {
                PublishOutcome::Stored { seq }
                | PublishOutcome::Counted { seq, .. }
                | PublishOutcome::Batch { seq, .. } => {
                    line.last_stored = line.last_stored.max(Some((number, message)));
                    line.after = line.after.max(StreamSeq::new(*seq));
                }
                PublishOutcome::Unknown if !*is_no_ack.get_or_insert_with(|| self.meta.is_no_ack(stream)) => {
                    self.raise_doubt(line);
                    continue;
                }
                _ if outcome == PublishOutcome::NOT_LEADING => {
                    slot.iter_mut().for_each(|waiting| waiting.has_missed_leader = true);
                    self.raise_doubt(line);
                    continue;
                }
                _ => {}
            }
            sent.left -= 1;
            answers.extend(slot.take().map(|waiting| (waiting, outcome)));
        }
        if sent.left == 0 {
            self.in_flight_bytes.remove(sent.bytes);
            inner.sent.remove(&number);
            while line.unanswered.pop_front_if(|oldest| !inner.sent.contains_key(oldest)).is_some() {}
        }
        Some(stream)
    }

    fn relay(&self, stream: StreamId, mut answers: Answers) {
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
                writer.relay(waiting.publisher().connection().as_ref(), &waiting.reply, &outcome);
            }
        } else {
            // The stream has been deleted, and its name is not known any more.
            let error = format!(r#"{{"error":{},"stream":"","seq":0}}"#, json::to_string(&error::STREAM_NOT_FOUND));
            for (conn, reply) in answers.into_iter().filter_map(|(waiting, _)| Some((waiting.conn?, waiting.reply))) {
                let answer = Inbound { subject: &reply, reply: None, headers: &[], payload: error.as_bytes() };
                self.broker.router(conn.account()).publish(&answer);
            }
        }
        self.relieved.notify_waiters();
    }

    /// Forgets the streams that have had no publish for a while.
    pub(crate) fn tick(&self) {
        for shard in &self.shards {
            let is_over = |line: &mut Line| std::mem::replace(&mut line.is_idle, true) && line.is_empty();
            for (stream, _) in shard.lock().lines.extract_if(|_, line| is_over(line)) {
                self.line_count(stream).fetch_sub(1, Relaxed);
            }
        }
    }

    /// Sends a stream's open batch, if it has one.
    fn send(&self, inner: &mut Inner, stream: StreamId) {
        let Some(line) = inner.lines.get_mut(&stream) else { return };
        let Some(Open { number, builder, waiting }) = line.open.take() else { return };
        // A batch that is never repeated, and overtakes none that may be, can be stored in any term.
        let left = waiting.iter().flatten().count();
        let fence = line.tenure.fence.filter(|_| left > 0 || !line.unanswered.is_empty());
        let (body, at) = (builder.finish_fenced(fence), Instant::now());
        if self.transport.send(line.tenure.node, Kind::PublishBatch, std::slice::from_ref(&body)).is_err() {
            let (_, _, messages) = read_batch(body).expect("built above");
            for (m, waiting) in messages.iter().zip(&waiting) {
                let reply = waiting.as_ref().map(|w| &w.reply[..]).or(m.fast_reply.as_deref());
                let from = waiting.as_ref().map_or(Publisher { conn: None, retry: None }, Waiting::publisher);
                self.reject(stream, from, &Inbound { subject: &m.subject, reply, headers: &[], payload: &[] });
            }
            return;
        }
        if left > 0 {
            let bytes = body.len().max(BATCH_BYTES_MIN) + left * WAITING_BYTES;
            self.in_flight_bytes.add(bytes);
            line.unanswered.push_back(number);
            inner.sent.insert(number, Sent { stream, body, bytes, at, waiting, left });
        }
    }

    /// Answers a publish that has reached no leader.
    pub(crate) fn reject(&self, stream: StreamId, from: Publisher<'_>, msg: &Inbound<'_>) {
        if !from.may_be_stored() {
            return reject_publish(&self.meta, &self.broker, &self.routes, stream, from.conn, msg);
        }
        if let Some((reply, writer)) = msg.reply.zip(self.ack_writer(stream)) {
            writer.relay(None, reply, &PublishOutcome::unknown_error());
        }
    }

    /// Builds an ack writer for a stream that has no replica here.
    fn ack_writer(&self, stream: StreamId) -> Option<AckWriter> {
        let key = self.meta.read(|c| c.stream(stream).map(|entry| entry.key.clone()))?;
        let clients = ClientsPort::new(&self.broker, &Account::new(&key.account));
        Some(AckWriter::new(clients, Arc::<PeersPort>::clone(&self.peers_port), &key.name))
    }
}
