//! Streams whose requests this node holds because their leader is transferring leadership.
//!
//! The leader sends `Pause` to every peer. A peer stops forwarding, and answers `Paused` behind the publishes that it
//! has already forwarded. After the transfer, the former leader sends `Resume`. [`super::leadership`] drives the
//! transfer.
//!
//! A link that is down, or breaks, loses steps. `Paused` and `Resume` are therefore repeated when it comes up. `Pause`
//! is not, because the peer would record a second pause, so the leader stops waiting for that peer instead.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use headwater_core::ids::{NodeId, StreamId};
use headwater_transport::{NodeTransport, PeerHello};
use parking_lot::Mutex;

use super::forwards::Forwards;
use super::held::{Held, Lane};
use super::routes::Routes;
use crate::meta::nodes::Nodes;
use crate::peer;
use crate::peer::messages::{PauseId, PauseStep, TransferStep};

/// A pause ends after this long if its leader does not end it. A pause that was resumed is remembered for the same
/// time.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Current and recent pauses, by stream. The pauses of successive leaders can overlap. While there are none, a publish
/// takes no lock here.
pub(crate) struct Pauses {
    transport: NodeTransport,
    nodes: Arc<Nodes>,
    routes: Arc<Routes>,
    held: Arc<Held>,
    forwards: Arc<Forwards>,
    records: Mutex<HashMap<StreamId, Vec<Record>>>,
    has_records: AtomicBool,
}

struct Record {
    id: PauseId,
    leader: NodeId,
    /// The boot epoch of the leader's process, if that is a peer.
    boot_epoch: Option<u64>,
    resumed: bool,
    expires: Instant,
    /// On the leader: the peers that have not answered `Paused`, and so may still have requests in flight to it.
    unacknowledged: BTreeSet<NodeId>,
    /// On the leader: the peers that were sent `Pause`, each with the boot epoch of its process.
    recipients: Vec<(NodeId, u64)>,
}

impl Pauses {
    pub(crate) fn new(
        transport: &NodeTransport,
        nodes: &Arc<Nodes>,
        routes: &Arc<Routes>,
        held: &Arc<Held>,
        forwards: &Arc<Forwards>,
    ) -> Arc<Self> {
        Arc::new(Self {
            transport: transport.clone(),
            nodes: Arc::clone(nodes),
            routes: Arc::clone(routes),
            held: Arc::clone(held),
            forwards: Arc::clone(forwards),
            records: Mutex::default(),
            has_records: AtomicBool::default(),
        })
    }

    /// Whether clients must wait for the stream's next leader. A pause does not count while the link to the leader that
    /// began it is down or silent.
    pub(crate) fn is_paused(&self, stream: StreamId) -> bool {
        self.has(stream, |record| {
            !record.resumed && (record.leader == self.nodes.own_id() || self.nodes.answers(record.leader))
        })
    }

    /// Whether the stream is paused, or was resumed within [`TIMEOUT`].
    pub(crate) fn is_recent(&self, stream: StreamId) -> bool {
        self.has(stream, |_| true)
    }

    pub(crate) fn expire(&self, now: Instant) {
        let mut records = self.records.lock();
        records.retain(|_, all| {
            all.retain(|record| now < record.expires);
            !all.is_empty()
        });
        self.has_records.store(!records.is_empty(), Ordering::Relaxed);
    }

    /// Repeats the steps that `peer` may have missed. Ends the pauses that it began before it restarted, because it
    /// will never resume them.
    pub(crate) fn on_peer_up(&self, peer: &PeerHello) {
        let (node, mut missed) = (peer.node(), Vec::new());
        for (stream, records) in &mut *self.records.lock() {
            for record in records {
                if record.leader == node {
                    record.resumed |= record.boot_epoch.is_some_and(|epoch| epoch < peer.boot_epoch);
                    if !record.resumed {
                        missed.push((PauseStep::Paused, *stream, record.id));
                    }
                } else if record.resumed && record.recipients.contains(&(node, peer.boot_epoch)) {
                    missed.push((PauseStep::Resume, *stream, record.id));
                }
            }
        }
        for (step, stream, id) in missed {
            self.send(node, step, stream, id);
        }
    }

    /// Stops waiting for `peer` to acknowledge, because `Pause` may not have reached it.
    pub(crate) fn on_peer_down(&self, peer: NodeId) {
        for record in self.records.lock().values_mut().flatten() {
            record.unacknowledged.remove(&peer);
        }
    }

    /// The boot epoch of the process that is sending as `peer`. It must be read when a step arrives, because the peer
    /// may restart before the stream's thread handles the step.
    pub(crate) fn boot_epoch_of(&self, peer: NodeId) -> Option<u64> {
        self.transport.callers().iter().find(|hello| hello.node() == peer).map(|hello| hello.boot_epoch)
    }

    pub(crate) fn on_step(
        &self,
        from: NodeId,
        boot_epoch: Option<u64>,
        TransferStep { step, stream, pause, announcement }: TransferStep,
    ) {
        match step {
            PauseStep::Pause => {
                // `Paused` is a one-way message and not a response, because it must follow the forwarded publishes on
                // the same link. They leave before the pause is recorded, because another thread may then repeat it.
                self.forwards.turn_end();
                self.add(stream, pause, from, boot_epoch, &[]);
                self.send(from, PauseStep::Paused, stream, pause);
            }
            PauseStep::Paused => self.update(stream, pause, |record| {
                record.unacknowledged.remove(&from);
            }),
            PauseStep::Resume => {
                if let Some(announcement) = announcement {
                    self.routes.record_announcement(stream, announcement);
                }
                self.resume(stream, pause, &BTreeSet::new());
            }
        }
    }

    /// Makes every node hold its clients' requests for the stream, until the result is dropped.
    pub(super) fn begin(&self, stream: StreamId) -> Pause<'_> {
        let id = PauseId(rand::random());
        let linked = self.transport.peers();
        self.add(stream, id, self.nodes.own_id(), None, &linked);
        let peers: BTreeSet<NodeId> = linked.iter().map(|peer| peer.node()).collect();
        for peer in &peers {
            self.send(*peer, PauseStep::Pause, stream, id);
        }
        Pause { pauses: self, stream, id, peers }
    }

    /// Whether publishes are still held, or the calling shard forwarded some no later than `at` that are not
    /// acknowledged yet.
    pub(super) fn has_backlog(&self, stream: StreamId, at: Instant) -> bool {
        self.held.has_queue((stream, Lane::Publish)) || self.forwards.awaits_acks(stream, at)
    }

    fn has(&self, stream: StreamId, matches: impl Fn(&Record) -> bool) -> bool {
        self.has_records.load(Ordering::Relaxed)
            && self.records.lock().get(&stream).is_some_and(|all| all.iter().any(matches))
    }

    fn update(&self, stream: StreamId, id: PauseId, change: impl FnOnce(&mut Record)) {
        if let Some(record) = self.records.lock().get_mut(&stream).and_then(|all| all.iter_mut().find(|r| r.id == id)) {
            change(record);
        }
    }

    fn add(&self, stream: StreamId, id: PauseId, leader: NodeId, boot_epoch: Option<u64>, recipients: &[PeerHello]) {
        let mut records = self.records.lock();
        // If the leader has restarted already, `on_peer_up` may have run. Under the lock, one of the two notices.
        let has_restarted = boot_epoch.is_some_and(|epoch| {
            self.transport.peers().iter().any(|peer| peer.node() == leader && epoch < peer.boot_epoch)
        });
        let record = Record {
            id,
            leader,
            boot_epoch,
            resumed: has_restarted,
            expires: Instant::now() + TIMEOUT,
            unacknowledged: recipients.iter().map(|peer| peer.node()).collect(),
            recipients: recipients.iter().map(|peer| (peer.node(), peer.boot_epoch)).collect(),
        };
        records.entry(stream).or_default().push(record);
        self.has_records.store(true, Ordering::Relaxed);
    }

    fn send(&self, to: NodeId, step: PauseStep, stream: StreamId, pause: PauseId) {
        peer::send(
            &self.transport,
            to,
            &TransferStep { step, stream, pause, announcement: self.routes.announcement(stream) },
        );
    }

    /// Ends a pause here, and then on `peers`. In that order, a link that comes up meanwhile cannot miss `Resume`.
    fn resume(&self, stream: StreamId, id: PauseId, peers: &BTreeSet<NodeId>) {
        self.update(stream, id, |record| {
            record.resumed = true;
            record.expires = Instant::now() + TIMEOUT;
        });
        for peer in peers {
            self.send(*peer, PauseStep::Resume, stream, id);
        }
        self.routes.signal_progress(stream);
    }
}

/// A pause that this node began.
pub(super) struct Pause<'a> {
    pauses: &'a Pauses,
    stream: StreamId,
    id: PauseId,
    /// The record's recipients. A slow transfer outlives its record, and must still resume them.
    peers: BTreeSet<NodeId>,
}

impl Pause<'_> {
    /// Whether everything that peers forwarded before the pause has arrived.
    pub(super) fn is_acknowledged(&self) -> bool {
        let Self { pauses, stream, id, peers } = self;
        !pauses.has(*stream, |r| r.id == *id && r.unacknowledged.iter().any(|peer| pauses.nodes.is_linked(*peer)))
            && !peers.iter().any(|peer| pauses.held.has_queue((*stream, Lane::Forwarded(*peer))))
    }
}

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        self.pauses.resume(self.stream, self.id, &self.peers);
    }
}
