//! The data threads and what they serve: replicas, routes, and the requests that are held or were forwarded.
//!
//! A *shard* is one data thread, identified by its index. The tables here are shared by all shards, but a stream's
//! requests and tasks run on one of them, the stream's *home*. Other threads may still lock its replica, to read it or
//! to report something such as corruption.

pub(crate) mod advisories;
pub(crate) mod catch_up;
pub(crate) mod copies;
pub(crate) mod forwards;
mod handles;
pub(crate) mod held;
mod homes;
pub(crate) mod leadership;
pub(crate) mod no_responders;
pub(crate) mod outstanding;
pub(crate) mod pauses;
pub(crate) mod ports;
pub(crate) mod publisher;
pub(crate) mod quorum_watch;
pub(crate) mod reconcile;
pub(crate) mod routes;
pub(crate) mod scrub;
pub(crate) mod tenure;
pub(crate) mod threads;
mod waiting_bytes;

use std::sync::Arc;

use headwater_broker::Inbound;
use headwater_core::catalog::{NodeName, StreamEntry};
use headwater_core::format_level::FormatLevel;
use headwater_core::ids::{Account, NodeId, StreamId};
use headwater_core::stream::StorageKind;
use headwater_replica::{Replica, Replicas};

use self::copies::Copies;
use self::forwards::Forwards;
pub(crate) use self::handles::Handles;
use self::held::{Attempt, Held};
use self::homes::Duty;
use self::leadership::{Leadership, TransferError};
use self::pauses::Pauses;
use self::publisher::Publisher;
use self::routes::{LeaderLocation, Routes};
use self::tenure::Tenure;
use self::threads::Threads;
use crate::meta::formats::Formats;
use crate::meta::nodes::Nodes;
use crate::runtime::{TimeSlice, confirm_lease};

/// This node's state for all streams, across all shards: its replicas, a route to every leader, and the request queues.
pub(crate) struct LocalStreams {
    pub(crate) nodes: Arc<Nodes>,
    pub(crate) formats: Arc<Formats>,
    pub(crate) replicas: Replicas,
    pub(crate) routes: Arc<Routes>,
    pub(crate) held: Arc<Held>,
    pub(crate) forwards: Arc<Forwards>,
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) pauses: Arc<Pauses>,
    pub(crate) threads: Arc<Threads>,
}

/// Whether a leader has no lease only because its followers' promises have lapsed, as in a short stall of their nodes.
pub(crate) fn awaits_promises(replica: &Replica) -> bool {
    !replica.has_leader_lease() && replica.raft().is_some_and(|raft| raft.has_raft_lease())
}

/// Whether the replica leads and has its lease. Waits while it [`awaits_promises`].
pub(crate) async fn confirms_lease(replica: &Replica) -> bool {
    replica.leads() && confirm_lease(|| replica.has_leader_lease(), || replica.raft()).await && replica.leads()
}

impl LocalStreams {
    pub(crate) fn replicas(&self) -> &Replicas {
        &self.replicas
    }

    pub(crate) fn threads(&self) -> &Threads {
        &self.threads
    }

    /// The home of a stream that a peer names. The peer's catalog may be ahead of this node's, so a stream that is not
    /// known yet is assigned a home. Otherwise its first frames would go to another shard than its later ones, and
    /// could be overtaken.
    pub(crate) fn home_for_peer(&self, stream: StreamId) -> usize {
        if self.threads.count() == 1 || self.routes.has_reconciled(stream) {
            self.threads.home(stream)
        } else {
            self.threads.assign(stream, Duty::Lead)
        }
    }

    pub(crate) fn routes(&self) -> &Arc<Routes> {
        &self.routes
    }

    pub(crate) fn copies(&self) -> &Copies {
        &self.routes.copies
    }

    pub(crate) fn forwards(&self) -> &Forwards {
        &self.forwards
    }

    pub(crate) fn held(&self) -> &Held {
        &self.held
    }

    pub(crate) fn pauses(&self) -> &Pauses {
        &self.pauses
    }

    pub(crate) fn leadership(&self) -> &Leadership {
        &self.leadership
    }

    /// The stream's leader, if it can take requests from this node now.
    pub(crate) fn leader(&self, stream: StreamId) -> LeaderLocation {
        let leader = match self.routes.leader(stream) {
            // After a transfer, the new leader's announcement may arrive before the local replica learns of it.
            LeaderLocation::Node(_) | LeaderLocation::Unavailable if self.pauses.is_recent(stream) => {
                match self.routes.announcement(stream) {
                    Some(announcement) if announcement.node != self.nodes.own_id() => {
                        LeaderLocation::Node(announcement.node)
                    }
                    _ => LeaderLocation::Unavailable,
                }
            }
            leader => leader,
        };
        match leader {
            LeaderLocation::Here(replica) if !replica.is_configured() => LeaderLocation::Unavailable,
            LeaderLocation::Node(node) if !self.nodes.answers(node) => LeaderLocation::Unavailable,
            leader => leader,
        }
    }

    /// The tenure of `node`, which leads the stream and may be this one.
    pub(crate) fn tenure(&self, stream: StreamId, node: NodeId) -> Tenure {
        Tenure { node, fence: self.settles_doubts().then(|| self.routes.fence(stream, node)).flatten() }
    }

    /// Whether every node can settle the requests that a failover leaves in doubt.
    pub(crate) fn settles_doubts(&self) -> bool {
        self.formats.allows(FormatLevel::REQUESTS_IN_DOUBT)
    }

    /// As [`tenure`](Self::tenure), for the result of [`leader`](Self::leader).
    pub(crate) fn tenure_of(&self, stream: StreamId, leader: &LeaderLocation) -> Option<Tenure> {
        match leader {
            LeaderLocation::Here(_) => Some(self.tenure(stream, self.nodes.own_id())),
            LeaderLocation::Node(node) => Some(self.tenure(stream, *node)),
            LeaderLocation::Unavailable => None,
        }
    }

    /// Passes a publish to the stream's leader on `node`. Must run on the stream's home thread.
    pub(crate) fn forward(&self, node: NodeId, stream: StreamId, from: Publisher<'_>, msg: &Inbound<'_>) -> Attempt {
        self.forwards.push((node, || self.tenure(stream, node)), stream, from, msg)
    }

    /// Whether a stream without a reachable leader may soon have one, because a majority of its replicas' nodes is up.
    pub(crate) fn may_regain_leader(&self, entry: &StreamEntry) -> bool {
        match &entry.replicas[..] {
            [only] => self.nodes.may_answer_soon(self.nodes.node_of(only.raft_id)),
            all => 2 * all.iter().filter(|it| self.nodes.is_up(self.nodes.node_of(it.raft_id))).count() > all.len(),
        }
    }

    pub(crate) fn replica_named(&self, account: &Account, name: &str) -> Option<Replica> {
        self.routes.replica(self.routes.id_of(account, name)?)
    }

    /// See [`Replicas::accept_unreadable`].
    pub(crate) fn accept_unreadable(&self, account: &Account, name: &str) -> bool {
        self.routes.id_of(account, name).is_some_and(|stream| self.replicas.accept_unreadable(stream))
    }

    /// The replicas that lead their streams.
    pub(crate) fn leaders(&self) -> Vec<Replica> {
        let mut all = self.replicas.all();
        all.retain(Replica::leads);
        all
    }

    /// Runs a future on the thread that serves a replica.
    pub(crate) async fn at_home<F>(&self, replica: &Replica, work: impl FnOnce(Replica) -> F) -> F::Output
    where
        F: Future<Output: Send> + Send + 'static,
    {
        self.threads.run(self.threads.home(replica.spec().stream), work(replica.clone())).await
    }

    /// Acts on each of these replicas on its home thread, and lets other tasks run in between.
    pub(crate) async fn on_each(&self, replicas: Vec<Replica>, act: impl Fn(&Replica) + Clone + Send + 'static) {
        let mut by_home = vec![Vec::new(); self.threads.count()];
        for replica in replicas {
            by_home[self.threads.home(replica.spec().stream)].push(replica);
        }
        let passes = by_home.into_iter().enumerate().filter(|(_, replicas)| !replicas.is_empty());
        let passes = passes.map(|(home, replicas)| self.threads.run(home, in_slices(replicas, act.clone())));
        futures::future::join_all(passes.collect::<Vec<_>>()).await;
    }

    /// Visits every replica on the calling thread, and lets other tasks run in between.
    pub(crate) async fn for_each_replica(&self, visit: impl FnMut(&Replica)) {
        in_slices(self.replicas.all(), visit).await;
    }

    /// Call this before a client of this node can learn of a change to the stream, so that its next read reflects the
    /// change.
    pub(crate) fn note_change(&self, stream: StreamId) {
        if let Some(replica) = self.routes.replica(stream) {
            replica.note_change();
        }
    }

    /// Bytes of messages in file-backed replicas.
    pub(crate) async fn stored_bytes(&self) -> u64 {
        self.bytes_in(StorageKind::File).await
    }

    /// Bytes of messages in the replicas with this kind of storage.
    pub(crate) async fn bytes_in(&self, storage: StorageKind) -> u64 {
        let mut bytes = 0;
        self.for_each_replica(|replica| {
            bytes += replica
                .read(|view| if view.state.settings().storage == storage { view.state.counts().bytes } else { 0 });
        })
        .await;
        bytes
    }

    /// Transfers leadership of every replicated stream that is led here. Returns the transfers that failed.
    pub(crate) async fn transfer_all(&self, preferred: Option<&NodeName>) -> Vec<(Replica, TransferError)> {
        self.leadership.transfer_each(self.leaders(), self.leadership.only(preferred)).await
    }
}

async fn in_slices(replicas: Vec<Replica>, mut visit: impl FnMut(&Replica)) {
    let mut slice = TimeSlice::start();
    for replica in replicas {
        visit(&replica);
        slice.yield_if_spent().await;
    }
}
