//! The hot path. A publish, pull, ack or direct get is served here, sent to the stream's leader, or held for later.

mod arrivals;
mod batch;
mod call;
mod departures;
mod handoff;
mod late_publishes;
mod linearizable;
mod publish;
mod pulls;
mod recovery;
mod verdicts;
pub(super) mod wire;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::Duration;

use headwater_broker::{Bottleneck, Broker, ConnHandle, Inbound, Turn};
use headwater_core::ids::{Account, NodeId, StreamId};
use headwater_raft::Role;
use headwater_transport::NodeTransport;

use self::arrivals::Arrivals;
use self::handoff::Handoffs;
use self::late_publishes::LatePublishes;
use crate::meta::Meta;
use crate::runtime::Shutdown;
use crate::shard::held::{Attempt, Key, Lane};
use crate::shard::no_responders::reject_publish;
use crate::shard::outstanding::Outstanding;
use crate::shard::{Handles, LocalStreams};

/// A held publish stops waiting for backpressure before it would expire. The hard limits still apply.
const BACKPRESSURE_TIMEOUT: Duration = Duration::from_secs(3);
/// Requests stop waiting for an election after this long. The replicas may have failed, although their nodes are up.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// The entry point for messages to streams, from clients and from peers.
pub(crate) struct Ingress {
    transport: NodeTransport,
    broker: Broker,
    meta: Arc<Meta>,
    streams: Arc<LocalStreams>,
    shutdown: Shutdown,
    /// For each shard.
    handoffs: Vec<Handoffs>,
    /// How many direct gets have been held. It is boxed so that counting does not evict the other fields from the
    /// caches of other threads.
    held_reads: Box<AtomicU64>,
    /// One for each shard.
    get_turns: Vec<Arc<super::direct::Turns>>,
    own_id: NodeId,
    outstanding: Outstanding,
    /// The bytes of the requests that wait for their clients to reconnect to another node.
    departing_bytes: AtomicUsize,
    late_publishes: LatePublishes,
    arrivals: Arrivals,
}

impl Ingress {
    pub(crate) fn new(handles: &Handles, own_id: NodeId) -> Arc<Self> {
        let Handles { transport, broker, meta, streams, shutdown, .. } = handles.clone();
        let shards = streams.threads().count();
        Arc::new(Self {
            handoffs: (0..shards).map(|_| Handoffs::new(shards)).collect(),
            transport,
            broker,
            meta,
            streams,
            shutdown,
            held_reads: Box::default(),
            get_turns: (0..shards).map(|_| Arc::default()).collect(),
            own_id,
            outstanding: Outstanding::new(own_id, handles.streams.routes(), &handles.budget),
            departing_bytes: AtomicUsize::new(0),
            late_publishes: LatePublishes::default(),
            arrivals: Arrivals::default(),
        })
    }

    /// See [`Outstanding::passes`]. `from` is `None` for a message of this node.
    pub(crate) fn passes(&self, account: &Account, from: Option<NodeId>, to: &[u8], msg: &Inbound<'_>) -> bool {
        self.outstanding.passes(account, from.unwrap_or(self.own_id), to, msg)
    }

    /// Holds a request during an election, and rejects it at once if none can succeed.
    fn without_leader(&self, stream: StreamId) -> Attempt {
        let may_elect = || self.meta.read(|c| c.stream(stream).is_some_and(|it| self.streams.may_regain_leader(it)));
        let is_recent = || self.streams.routes().note_unserved(stream) < ELECTION_TIMEOUT;
        if self.is_gap_planned(stream) || (may_elect() && is_recent()) { Attempt::Later } else { Attempt::Rejected }
    }

    /// As [`without_leader`](Self::without_leader), for a request that a peer has forwarded. It cannot be forwarded
    /// again, and its sender continues at the next leader, so it waits only if that is this node.
    fn forwarded_without_leader(&self, stream: StreamId) -> Attempt {
        let raft = self.streams.routes().replica(stream).and_then(|replica| replica.raft());
        let has_won = raft.is_some_and(|raft| raft.role_state().role == Role::Leader);
        if self.is_gap_planned(stream) || has_won { Attempt::Later } else { Attempt::Rejected }
    }

    /// Whether the stream lacks a leader because it is opening, or transferring leadership.
    fn is_gap_planned(&self, stream: StreamId) -> bool {
        self.streams.replicas().is_starting(stream) || self.streams.pauses().is_recent(stream)
    }

    /// Makes the sender wait if too many requests of this kind are held.
    fn note_held(&self, turn: &mut Turn, key @ (stream, lane): Key) {
        if self.streams.held().is_full(key) {
            let bottleneck = match lane {
                Lane::Publish | Lane::Forwarded(_) => Bottleneck::HeldPublishes,
                Lane::Read => Bottleneck::HeldReads,
                Lane::Consumer => Bottleneck::HeldConsumerInput,
            };
            block_on(turn, bottleneck(stream));
        }
    }

    fn reject(&self, stream: StreamId, from: Option<&ConnHandle>, msg: &Inbound<'_>) {
        reject_publish(&self.meta, &self.broker, self.streams.routes(), stream, from, msg);
    }
}

fn taken_if(taken: bool) -> Attempt {
    if taken { Attempt::Taken } else { Attempt::Rejected }
}

fn block_on(turn: &mut Turn, bottleneck: Bottleneck) {
    if !turn.blocked_on.contains(&bottleneck) {
        turn.blocked_on.push(bottleneck);
    }
}
