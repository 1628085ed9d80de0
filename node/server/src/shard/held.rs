//! Holds requests while their stream opens, elects a leader, transfers leadership, waits for a read index or applies
//! backpressure. The request's [`Request::attempt`] decides that. A publish to a stream that has lost most of its nodes,
//! for example, is rejected and not held.
//!
//! Held requests are retried in order until they are served or expire, so such a gap shows as a delay and not as an
//! error. A request is held only if nothing was done for it, or if its message id makes a retry harmless.

use std::collections::{HashMap, VecDeque};
use std::fmt::Debug;
use std::hash::Hash;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use headwater_broker::Inbound;
use headwater_core::ids::{NodeId, StreamId};
use headwater_core::memory::MemoryBudget;
use headwater_core::message_size::LARGE_BYTES;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::LocalStreams;
use super::waiting_bytes::WaitingBytes;
use crate::runtime::spawn;

/// Backpressure: a connection that adds to a queue is not read while the queue, or the node, holds this many bytes.
const QUEUE_BYTES_HIGH: usize = 4 << 20;
const NODE_BYTES_HIGH: usize = 16 << 20;
/// Hard limits, above which requests are rejected. Backpressure does not apply to peers, but they stop forwarding at 32
/// MiB without acks.
const QUEUE_BYTES_MAX: usize = 64 << 20;
const NODE_BYTES_MAX: usize = 256 << 20;
/// Bytes that a queue releases before other tasks run.
const TURN_BYTES: usize = 256 << 10;
/// What a request takes in memory besides its message.
const OVERHEAD_BYTES: usize = 256;
/// The number of counters in [`Held::queue_counts`].
const QUEUE_COUNTERS: usize = 256;

/// How often publishes that wait for a full replica are checked for expiry.
const FULL_RECHECK: Duration = Duration::from_millis(500);

/// The kinds of request that are queued separately. Requests of one lane and stream keep their order.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(crate) enum Lane {
    Publish,
    /// Publishes from one peer.
    Forwarded(NodeId),
    Read,
    /// Pulls and acks.
    Consumer,
}

impl Lane {
    /// How long a request may be held. Clients wait 5 s for a reply by default, and 30 s for a pull.
    fn timeout(self) -> Duration {
        Duration::from_secs(if self == Self::Consumer { 30 } else { 4 })
    }
}

/// The result of one attempt to serve a request.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Attempt {
    /// The request was served or forwarded.
    Taken,
    /// Nothing was done, and the sender must be notified.
    Rejected,
    /// The request cannot be served yet, and must be held.
    Later,
}

/// A request that can wait.
pub(crate) trait Request: Send + 'static {
    fn bytes(&self) -> usize;
    /// How long the sender waits for a reply, if the request says so.
    fn expires(&self) -> Option<Duration> {
        None
    }
    fn attempt(&self, stream: StreamId, waited: Duration) -> Attempt;
    /// Tells the sender that nothing was done.
    fn reject(&self, stream: StreamId, waited: Duration);
}

/// A message that outlives its connection's read buffer.
pub(crate) struct OwnedMessage {
    parts: [Bytes; 3],
    reply: Option<Bytes>,
}

impl OwnedMessage {
    pub(crate) fn new(msg: &Inbound<'_>) -> Self {
        let parts = [msg.subject, msg.headers, msg.payload].map(Bytes::copy_from_slice);
        Self { parts, reply: msg.reply.map(Bytes::copy_from_slice) }
    }

    pub(crate) fn get(&self) -> Inbound<'_> {
        let [subject, headers, payload] = &self.parts;
        Inbound { subject, reply: self.reply.as_deref(), headers, payload }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.parts.iter().chain(&self.reply).map(Bytes::len).sum()
    }
}

struct Entry {
    since: Instant,
    deadline: Instant,
    bytes: usize,
    request: Box<dyn Request>,
}

/// A queue exists for as long as a task drains it.
#[derive(Default)]
struct Queue {
    entries: VecDeque<Entry>,
    /// An entry counts for at most [`LARGE_BYTES`].
    bytes: usize,
    /// No entry has an earlier deadline.
    next_deadline: Option<Instant>,
    rejected: u64,
}

impl Queue {
    fn take_expired(&mut self, now: Instant) -> VecDeque<Entry> {
        if self.next_deadline.is_none_or(|deadline| now < deadline) {
            return VecDeque::new();
        }
        let (expired, waiting) = self.entries.drain(..).partition(|entry| entry.deadline <= now);
        self.entries = waiting;
        self.next_deadline = self.entries.iter().map(|entry| entry.deadline).min();
        expired
    }
}

/// A stream and a lane.
pub(crate) type Key = (StreamId, Lane);

/// The requests that wait on this node.
pub(crate) struct Held {
    queues: Mutex<HashMap<Key, Queue>>,
    /// Counts the queues by a hash of their keys. Linearizable gets are held all the time, and this spares most other
    /// requests the lock.
    queue_counts: Vec<AtomicU32>,
    bytes: WaitingBytes,
    drained: Notify,
}

impl Held {
    pub(crate) fn new(budget: &Arc<MemoryBudget>) -> Self {
        let queue_counts = (0..QUEUE_COUNTERS).map(|_| AtomicU32::new(0)).collect();
        Self { queues: Mutex::default(), queue_counts, bytes: WaitingBytes::new(budget), drained: Notify::new() }
    }

    fn queue_count(&self, (stream, lane): Key) -> &AtomicU32 {
        let half = QUEUE_COUNTERS / 2;
        &self.queue_counts[stream.get() as usize % half + if lane == Lane::Read { half } else { 0 }]
    }

    /// Takes no lock. Every entry counts for some bytes, even one without a message.
    fn may_have_queue(&self, key: Key) -> bool {
        self.queue_count(key).load(Ordering::Acquire) > 0 && !self.bytes.is_empty()
    }

    /// Makes a first attempt, unless that would overtake a request that waits.
    pub(crate) fn in_order(&self, stream: StreamId, lane: Lane, attempt: impl FnOnce() -> Attempt) -> Attempt {
        if self.has_queue((stream, lane)) { Attempt::Later } else { attempt() }
    }

    pub(crate) fn has_queue(&self, key: Key) -> bool {
        self.may_have_queue(key) && self.queues.lock().contains_key(&key)
    }

    /// Whether backpressure applies to the connections that add to this queue.
    pub(crate) fn is_full(&self, key: Key) -> bool {
        if !self.may_have_queue(key) {
            return false;
        }
        let node_is_full = self.bytes.needs_backpressure(NODE_BYTES_HIGH);
        self.queues.lock().get(&key).is_some_and(|queue| node_is_full || queue.bytes >= QUEUE_BYTES_HIGH)
    }

    /// Waits until the queue is empty, not just below its limit, so that a fast publisher cannot keep it from ever
    /// draining.
    pub(crate) async fn until_drained(&self, key: Key) {
        self.until(|| !self.has_queue(key)).await;
    }

    /// Waits until backpressure no longer applies to the queue.
    pub(crate) async fn until_not_full(&self, key: Key) {
        self.until(|| !self.is_full(key)).await;
    }

    async fn until(&self, is_met: impl Fn() -> bool) {
        loop {
            let drained = self.drained.notified();
            if is_met() {
                return;
            }
            drained.await;
        }
    }

    /// Only the task that drains the queue may call this.
    fn with_queue<T>(&self, key: Key, f: impl FnOnce(&mut Queue) -> T) -> T {
        f(self.queues.lock().get_mut(&key).expect("only its own task removes a queue"))
    }

    /// Takes the oldest entry, or removes the queue if it is empty.
    fn pop(&self, key: Key) -> Option<Entry> {
        let mut queues = self.queues.lock();
        let next = queues.get_mut(&key)?.entries.pop_front();
        if next.is_none() {
            self.queue_count(key).fetch_sub(1, Ordering::Release);
            if let Some(Queue { rejected: rejected @ 1.., .. }) = queues.remove(&key) {
                tracing::warn!(stream_id = %key.0, lane = ?key.1, rejected, "requests that waited for a stream were rejected");
            }
        }
        next
    }
}

/// A callback that is queued behind held requests, so that it does not overtake them.
struct Behind<F>(Mutex<Option<F>>);

impl<F: FnOnce() + Send + 'static> Request for Behind<F> {
    fn bytes(&self) -> usize {
        0
    }

    fn attempt(&self, _stream: StreamId, _waited: Duration) -> Attempt {
        self.0.lock().take().into_iter().for_each(|handle| handle());
        Attempt::Taken
    }

    fn reject(&self, _stream: StreamId, _waited: Duration) {}
}

impl LocalStreams {
    /// Calls `handle` after the requests that the lane currently holds, or drops it if that takes too long. Must run on
    /// the stream's home thread.
    pub(crate) fn after_held(self: &Arc<Self>, key: Key, handle: impl FnOnce() + Send + 'static) {
        if self.held.has_queue(key) {
            self.hold(key.0, key.1, Behind(Mutex::new(Some(handle))));
        } else {
            handle();
        }
    }

    /// Queues a request and retries it. It is rejected if the queue is full or its deadline passes.
    pub(crate) fn hold(self: &Arc<Self>, stream: StreamId, lane: Lane, request: impl Request) {
        self.enqueue((stream, lane), Box::new(request), VecDeque::push_back);
    }

    /// As [`hold`](Self::hold), for requests that came before all that are held.
    pub(crate) fn hold_first(self: &Arc<Self>, key: Key, requests: impl DoubleEndedIterator<Item: Request>) {
        requests.rev().for_each(|request| self.enqueue(key, Box::new(request), VecDeque::push_front));
        self.routes.signal_progress(key.0);
    }

    fn enqueue(self: &Arc<Self>, (stream, lane): Key, request: Box<dyn Request>, put: fn(&mut VecDeque<Entry>, Entry)) {
        let held = &self.held;
        let mut queues = held.queues.lock();
        let queue = queues.entry((stream, lane)).or_insert_with(|| {
            held.queue_count((stream, lane)).fetch_add(1, Ordering::Release);
            spawn(Arc::clone(self).drain((stream, lane)));
            Queue::default()
        });
        let bytes = request.bytes() + OVERHEAD_BYTES;
        if queue.bytes >= QUEUE_BYTES_MAX || !held.bytes.admit(bytes, NODE_BYTES_MAX) {
            queue.rejected += 1;
            drop(queues);
            return request.reject(stream, Duration::ZERO);
        }
        let since = Instant::now();
        let deadline = since + lane.timeout().min(request.expires().unwrap_or(Duration::MAX));
        held.bytes.add(bytes);
        queue.bytes += bytes.min(LARGE_BYTES);
        queue.next_deadline = Some(queue.next_deadline.map_or(deadline, |next| next.min(deadline)));
        put(&mut queue.entries, Entry { since, deadline, bytes, request });
    }

    async fn until_worth_retrying(&self, (stream, lane): Key) {
        let is_publish = matches!(lane, Lane::Publish | Lane::Forwarded(_));
        match self.routes.replica(stream).filter(|replica| is_publish && replica.is_full()) {
            Some(replica) => drop(tokio::time::timeout(FULL_RECHECK, replica.until_not_full()).await),
            None => self.routes.progress(Some(stream)).await,
        }
    }

    /// Retries the queue's oldest request until it is served or expires, and then the next, until the queue is empty.
    async fn drain(self: Arc<Self>, key: Key) {
        let (held, stream) = (&self.held, key.0);
        let finish = |entry: Entry, taken: bool| {
            if !taken {
                entry.request.reject(stream, entry.since.elapsed());
            }
            held.bytes.remove(entry.bytes);
            held.with_queue(key, |queue| {
                queue.bytes -= entry.bytes.min(LARGE_BYTES);
                queue.rejected += u64::from(!taken);
            });
        };
        let end_turn = || {
            self.forwards.turn_end();
            held.drained.notify_waiters();
        };
        let mut turn_bytes = 0;
        while let Some(entry) = held.pop(key) {
            let attempt = entry.request.attempt(stream, entry.since.elapsed());
            // A stopping node waits only for leadership transfers.
            if attempt == Attempt::Later && (!self.nodes.is_stopping() || self.pauses.is_recent(stream)) {
                let expired = held.with_queue(key, |queue| {
                    queue.entries.push_front(entry);
                    queue.take_expired(Instant::now())
                });
                for entry in expired {
                    finish(entry, false);
                }
                end_turn();
                self.until_worth_retrying(key).await;
                continue;
            }
            turn_bytes += entry.bytes;
            finish(entry, attempt == Attempt::Taken);
            if turn_bytes >= TURN_BYTES {
                turn_bytes = 0;
                end_turn();
                tokio::task::yield_now().await;
            }
        }
        end_turn();
    }
}
