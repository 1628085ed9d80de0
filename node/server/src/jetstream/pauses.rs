//! Streams whose requests this node holds, because their leader is transferring leadership. The leader's side is
//! [`crate::stream::transfer`].

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use headwater_core::ids::{RaftNodeId, StreamId, Term};
use parking_lot::Mutex;

use super::held::Lane;
use crate::node::Context;
use headwater_transport::{Kind, NodeId};

/// A pause ends after this long if its leader does not end it. An ended one is remembered as long.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The steps of [`Kind::TransferStep`].
const PAUSE: u64 = 0;
const PAUSED: u64 = 1;
const RESUME: u64 = 2;

struct Record {
    id: u64,
    leader: NodeId,
    resumed: bool,
    expires: Instant,
    /// At the leader: peers that may still have requests on their way here.
    unconfirmed: BTreeSet<NodeId>,
}

/// Current and recent pauses, by stream. Those of successive leaders can overlap.
#[derive(Default)]
pub(crate) struct Pauses {
    records: Mutex<HashMap<StreamId, Vec<Record>>>,
    /// Whether there are records. Without any, a publish takes no lock here.
    any: AtomicBool,
}

impl Pauses {
    fn has(&self, stream: StreamId, matches: impl Fn(&Record) -> bool) -> bool {
        self.any.load(Ordering::Relaxed) && self.records.lock().get(&stream).is_some_and(|all| all.iter().any(matches))
    }

    fn update(&self, stream: StreamId, id: u64, change: impl FnOnce(&mut Record)) {
        if let Some(record) = self.records.lock().get_mut(&stream).and_then(|all| all.iter_mut().find(|r| r.id == id)) {
            change(record);
        }
    }

    fn add(&self, stream: StreamId, id: u64, leader: NodeId, unconfirmed: BTreeSet<NodeId>) {
        let mut records = self.records.lock();
        let record = Record { id, leader, resumed: false, expires: Instant::now() + TIMEOUT, unconfirmed };
        records.entry(stream).or_default().push(record);
        self.any.store(true, Ordering::Relaxed);
    }

    /// Whether the stream is paused, or was a moment ago.
    pub(super) fn is_recent(&self, stream: StreamId) -> bool {
        self.has(stream, |_| true)
    }

    pub(crate) fn expire(&self, now: Instant) {
        let mut records = self.records.lock();
        records.retain(|_, all| {
            all.retain(|record| now < record.expires);
            !all.is_empty()
        });
        self.any.store(!records.is_empty(), Ordering::Relaxed);
    }
}

/// Whether this node's clients must wait for the stream's next leader.
pub(crate) fn is_paused(context: &Context, stream: StreamId) -> bool {
    context.pauses.has(stream, |r| !r.resumed && (r.leader == context.node_id || context.transport.is_up(r.leader)))
}

/// Whether publishes that this node had at `at` are still held, or forwarded and not acknowledged.
pub(crate) fn has_backlog(context: &Context, stream: StreamId, at: Instant) -> bool {
    context.held.has_queue((stream, Lane::Publish)) || context.forwards.awaits_acks(stream, at)
}

fn send(context: &Context, to: NodeId, step: u64, stream: StreamId, id: u64) {
    let (term, leader) = context.streams.claim(stream).unwrap_or_default();
    let body = Bytes::from([step, stream.get(), id, term.get(), leader.get()].map(u64::to_le_bytes).concat());
    // Both sides time out.
    let _down = context.transport.send(to, Kind::TransferStep, &[body]);
}

fn resume(context: &Context, stream: StreamId, id: u64) {
    context.pauses.update(stream, id, |record| {
        record.resumed = true;
        record.expires = Instant::now() + TIMEOUT;
    });
    context.streams.signal_progress(stream);
}

/// Handles [`Kind::TransferStep`].
pub(crate) fn on_message(context: &Context, from: NodeId, mut body: Bytes) {
    match std::array::from_fn::<_, 5, _>(|_| body.try_get_u64_le().ok()) {
        [Some(PAUSE), Some(stream), Some(id), ..] => {
            context.pauses.add(StreamId::new(stream), id, from, BTreeSet::new());
            // A message, not a response: it must travel on the link that the publishes took, behind them.
            context.forwards.turn_end(context);
            send(context, from, PAUSED, StreamId::new(stream), id);
        }
        [Some(PAUSED), Some(stream), Some(id), ..] => context.pauses.update(StreamId::new(stream), id, |record| {
            record.unconfirmed.remove(&from);
        }),
        [Some(RESUME), Some(stream), Some(id), Some(term), Some(leader)] => {
            if leader != 0 {
                context.streams.claimed(StreamId::new(stream), Term::new(term), RaftNodeId::new(leader));
            }
            resume(context, StreamId::new(stream), id);
        }
        _ => tracing::warn!(%from, "leadership transfer message from a peer does not parse"),
    }
}

/// Has every node hold its clients' requests for a stream, until dropped.
pub(crate) struct Pause<'a> {
    context: &'a Context,
    stream: StreamId,
    id: u64,
    peers: BTreeSet<NodeId>,
}

impl<'a> Pause<'a> {
    pub(crate) fn begin(context: &'a Context, stream: StreamId) -> Self {
        let id = rand::random();
        let peers: BTreeSet<NodeId> = context.transport.peers().iter().map(|peer| peer.node_id).collect();
        context.pauses.add(stream, id, context.node_id, peers.clone());
        for peer in &peers {
            send(context, *peer, PAUSE, stream, id);
        }
        Self { context, stream, id, peers }
    }

    /// Whether everything that peers forwarded before the pause has arrived.
    pub(crate) fn is_confirmed(&self) -> bool {
        let Context { pauses, transport, held, .. } = self.context;
        !pauses.has(self.stream, |r| r.id == self.id && r.unconfirmed.iter().any(|peer| transport.is_up(*peer)))
            && !self.peers.iter().any(|peer| held.has_queue((self.stream, Lane::Forwarded(*peer))))
    }
}

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        for peer in &self.peers {
            send(self.context, *peer, RESUME, self.stream, self.id);
        }
        resume(self.context, self.stream, self.id);
    }
}
