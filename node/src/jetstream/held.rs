//! Requests that wait for a stream to open, to get its first leader, or to renew a lease.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::broker::Inbound;
use crate::node::Context;
use crate::transport::NodeId;

/// Further requests are rejected while this many bytes wait on the node.
const BYTES_MAX: usize = 16 << 20;
/// What a request takes in memory besides its message.
const OVERHEAD_BYTES: usize = 256;

/// Requests of one lane and stream keep their order.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(super) enum Lane {
    Publish,
    /// Publishes from one peer.
    Forwarded(NodeId),
    Read,
    /// Pulls and acks.
    Consumer,
}

impl Lane {
    /// Clients wait 5 s for a reply by default, and 30 s for a pull.
    fn timeout(self) -> Duration {
        Duration::from_secs(if self == Self::Consumer { 30 } else { 4 })
    }
}

/// The result of one attempt to serve a request.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Attempt {
    Taken,
    /// Nothing was done, and the sender is to be told so.
    Rejected,
    Later,
}

/// A request that can wait.
pub(super) trait Request: Send + 'static {
    fn bytes(&self) -> usize;
    fn attempt(&self, context: &Arc<Context>, stream: u64) -> Attempt;
    /// Tells the sender that nothing was done.
    fn reject(&self, context: &Context);
}

/// A message that outlives its connection's read buffer.
pub(super) struct OwnedMessage {
    parts: [Bytes; 3],
    reply: Option<Bytes>,
}

impl OwnedMessage {
    pub(super) fn new(msg: &Inbound<'_>) -> Self {
        let parts = [msg.subject, msg.headers, msg.payload].map(Bytes::copy_from_slice);
        Self { parts, reply: msg.reply.map(Bytes::copy_from_slice) }
    }

    pub(super) fn get(&self) -> Inbound<'_> {
        let [subject, headers, payload] = &self.parts;
        Inbound { subject, reply: self.reply.as_deref(), headers, payload }
    }

    pub(super) fn bytes(&self) -> usize {
        self.parts.iter().chain(&self.reply).map(Bytes::len).sum()
    }
}

/// Requests with their deadlines. A queue exists for as long as a task drains it.
type Queue = VecDeque<(Instant, Box<dyn Request>)>;

/// The requests that wait on this node.
#[derive(Default)]
pub(crate) struct Held {
    queues: Mutex<HashMap<(u64, Lane), Queue>>,
    bytes: AtomicUsize,
}

impl Held {
    /// Makes a first attempt, unless that would overtake a request that waits.
    pub(super) fn in_order(&self, stream: u64, lane: Lane, attempt: impl FnOnce() -> Attempt) -> Attempt {
        let others_wait = self.bytes.load(Ordering::Relaxed) > 0 && self.queues.lock().contains_key(&(stream, lane));
        if others_wait { Attempt::Later } else { attempt() }
    }

    fn pop(&self, key: (u64, Lane)) -> Option<(Instant, Box<dyn Request>)> {
        let mut queues = self.queues.lock();
        let next = queues.get_mut(&key)?.pop_front();
        if next.is_none() {
            queues.remove(&key);
        }
        next
    }
}

/// Retries a request until it is taken, and rejects it otherwise.
pub(super) fn hold(context: &Arc<Context>, stream: u64, lane: Lane, request: impl Request) {
    let held = &context.held;
    if held.bytes.load(Ordering::Relaxed) >= BYTES_MAX {
        return request.reject(context);
    }
    held.bytes.fetch_add(request.bytes() + OVERHEAD_BYTES, Ordering::Relaxed);
    let mut queues = held.queues.lock();
    let queue = queues.entry((stream, lane)).or_insert_with(|| {
        tokio::spawn(drain(Arc::clone(context), stream, lane));
        Queue::new()
    });
    queue.push_back((Instant::now() + lane.timeout(), Box::new(request)));
}

async fn drain(context: Arc<Context>, stream: u64, lane: Lane) {
    while let Some((deadline, request)) = context.held.pop((stream, lane)) {
        loop {
            let attempt = request.attempt(&context, stream);
            context.forwards.turn_end(&context.transport);
            match attempt {
                Attempt::Taken => break,
                Attempt::Later if Instant::now() < deadline && !context.told_to_stop.is_cancelled() => {
                    context.streams.progress(Some(stream)).await;
                }
                Attempt::Later | Attempt::Rejected => break request.reject(&context),
            }
        }
        context.held.bytes.fetch_sub(request.bytes() + OVERHEAD_BYTES, Ordering::Relaxed);
    }
}
