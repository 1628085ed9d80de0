//! Everything that replicas need from outside. The server and the simulator both implement these traits.
//!
//! A method may be called during a replica's *turn*, that is, with its lock held, on any thread. Unless it says
//! otherwise, it must not block, and must not call back into a [`Replica`] except for the methods marked "never waits".
//! Returned futures have no such limit.

use std::any::Any;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use headwater_core::budget::Budget;
use headwater_core::catalog::{self, Catalog, CatalogCommand, CatalogResponse, NodeName, StreamEntry};
use headwater_core::format_level::FormatLevel;
use headwater_core::ids::{RaftNodeId, StreamId, Term, Timestamp};
use headwater_core::memory::{Capacity, MemoryBudget, Pressure};
use headwater_core::recovery::{Doubts, Stop};
use headwater_core::stream::{Footprint, StreamState};
use headwater_protocol::api::error::{self, ApiError};
use headwater_protocol::api::stream::PeerInfo;
use headwater_protocol::copy::Batch;
use headwater_raft::{GroupState, RaftNet, Receiver};
use headwater_storage::blocks::{FlushJob, StoreOptions};
use headwater_storage::disk::Disk;
use headwater_storage::flusher::FlushCallback;
use headwater_storage::wal::Wal;
use tokio_util::sync::CancellationToken;

use crate::recorder::Start;
use crate::{Replica, ReplicaSpec};

/// A node, by its *incarnation*: the id of its store. A node that starts on an empty disk gets a new one. Behind
/// the ports it has the distinct type `headwater_core::ids::NodeId`.
pub type NodeId = RaftNodeId;

/// Why a port failed. Replicas log it and retry.
pub type PortError = Box<dyn std::error::Error + Send + Sync>;

/// A client connection. Replicas only hand it back to [`Clients::reply`].
pub type Connection = Arc<dyn Any + Send + Sync>;

/// What the replicas of one node run on.
pub struct Env {
    pub node: Node,
    pub disk: Arc<dyn Disk>,
    pub wal: Wal,
    pub budget: Arc<MemoryBudget>,
    pub net: RaftNet,
    pub receiver: Receiver,
    pub host: Arc<dyn Host>,
    pub clients: Arc<dyn Clients>,
    pub peers: Arc<dyn Peers>,
    pub catalog: Arc<dyn CatalogAccess>,
    pub routing: Arc<dyn Routing>,
    /// Cancelled when shutdown begins.
    pub told_to_stop: CancellationToken,
    /// Cancelled when nothing is served any more.
    pub stopping: CancellationToken,
}

/// This node and this boot.
pub struct Node {
    pub id: NodeId,
    pub name: NodeName,
    pub store_dir: PathBuf,
    /// The number of this boot. It grows with each start on the same store.
    pub boot_epoch: u64,
    /// When the process started.
    pub started: Start,
    /// Whether the store has been used before.
    pub has_run_before: bool,
    pub last_stop: Stop,
    /// Whether anything may have been acknowledged before fsync since the last clean stop.
    pub last_run_was_weak: bool,
}

/// The process and its host.
pub trait Host: Send + Sync {
    /// The wall clock.
    fn now(&self) -> Timestamp;
    fn random(&self) -> u64;
    /// Runs a task on the thread that serves `stream`.
    fn spawn(&self, stream: StreamId, task: BoxFuture<'static, ()>);
    /// Runs work that waits for the disk. It must start after this call has returned, or on another thread.
    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>);
    /// Runs a flush job. `done` must be called after this call has returned, or on another thread.
    fn flush(&self, job: FlushJob, done: FlushCallback);
    /// Whether a node, which may be this one, is short of disk space.
    fn is_low_on_space(&self, node: NodeId) -> bool;
    /// The bytes that a stream's account leaves for all of its replicas together. `None` if there is no limit. May be
    /// called during a turn.
    fn account_room(&self, _replica: &ReplicaSpec, _storage: headwater_core::stream::StorageKind) -> Option<u64> {
        None
    }
    /// How close another node is to its memory limit.
    fn memory_pressure(&self, _node: NodeId) -> Pressure {
        Pressure::Normal
    }
    /// Claims `bytes` of the memory that each of these other nodes keeps for dead letters. False if one is not known to
    /// have them. May be called during a turn.
    #[doc(hidden)]
    fn claim_memory_reserve(&self, nodes: &[NodeId], _bytes: u64) -> bool {
        nodes.is_empty()
    }
    /// Free bytes on the store's volume, once measured.
    fn free_bytes(&self) -> Option<u64>;
    /// The unclean boots: those that followed a stop which may have lost unsynced writes.
    fn doubts(&self) -> Doubts;
    /// Records durably that this boot acknowledges before fsync. Called from blocking work only.
    fn record_weak_promise(&self);
    /// Ends the process, because a safety record cannot be written.
    fn abort(&self);
    /// Adjusts the options that a store is opened with.
    fn store_options(&self, options: StoreOptions) -> StoreOptions {
        options
    }
    /// Whether the old messages of long streams may leave the in-memory indexes (ADR 66). The subject index of a
    /// stream's state then lists only some of them.
    #[doc(hidden)]
    fn allows_cold_messages(&self) -> bool {
        false
    }
    /// The work after which an entry or a read lets other tasks run.
    fn slice_budget(&self) -> Budget {
        Budget::slice()
    }
    /// Observes each applied entry before it is acknowledged. `frame` is empty for Raft's own entries.
    fn applied(&self, _replica: &ReplicaSpec, _frame: &[u8], _state: &StreamState) {}
}

/// A core NATS message.
#[derive(Clone, Copy, Debug)]
pub struct Message<'a> {
    pub subject: &'a [u8],
    pub reply: Option<&'a [u8]>,
    /// The whole `NATS/1.0` block, or empty.
    pub headers: &'a [u8],
    pub payload: &'a [u8],
}

/// Whether a delivery reached a subscriber, and how far behind that subscriber is.
#[derive(Clone, Copy, Debug, Default)]
pub struct Reach {
    pub any: bool,
    /// Bytes that wait to be written to the receiver.
    pub pending_bytes: usize,
}

impl Reach {
    /// A consumer pauses while this many bytes wait for its receiver.
    pub const CROWDED_BYTES: usize = 8 << 20;
}

/// Subscribers, on any node.
pub trait Clients: Send + Sync {
    /// The clients of one account. A replica calls this once, and uses only the result.
    fn of_account(self: Arc<Self>, account: &str) -> Arc<dyn Clients>;
    /// Sends a reply, straight to `connection` if that subscribes to `subject`.
    fn reply(&self, connection: Option<&Connection>, subject: &[u8], payload: &[u8]);
    /// Sends to subscribers only.
    fn publish(&self, message: &Message<'_>);
    /// Sends to the subscribers of `to`, under the message's own subject.
    fn deliver(&self, to: &[u8], message: &Message<'_>) -> Reach;
    /// As [`deliver`](Self::deliver), and to a stream that captures `to`, unless that is `except`.
    fn emit(&self, except: Option<StreamId>, to: &[u8], message: &Message<'_>) -> Reach;
    /// Publishes to a stream, and returns its ack if one arrives.
    fn store<'a>(&'a self, stream: StreamId, message: Message<'a>) -> BoxFuture<'a, Option<Bytes>>;
    /// The stream that captures a subject.
    fn stream_for(&self, subject: &[u8]) -> Option<StreamId>;
    fn has_subscriber(&self, subject: &[u8]) -> bool;
    /// Whether a push consumer of `stream` has a receiver.
    fn is_bound(&self, stream: StreamId, subject: &[u8], group: Option<&[u8]>) -> bool;
    /// Changes whenever a subscription begins or ends.
    fn generation(&self) -> u64;
    /// Calls `on_change` when `subject` gains or loses a subscriber, until the result is dropped.
    fn watch(&self, subject: &[u8], on_change: Arc<dyn Fn() + Send + Sync>) -> Box<dyn Any + Send>;
    /// Reserves memory for a message of `bytes` to the subject `to`, and for further ones up to `wanted` bytes in all.
    #[doc(hidden)]
    fn reserve(&self, _to: &[u8], _bytes: usize, _wanted: usize) -> Capacity {
        Capacity::Unneeded
    }
    /// The JetStream domain, which acks name.
    #[doc(hidden)]
    fn domain(&self) -> Option<&str> {
        None
    }
}

/// One-way messages that replicas send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerMessage {
    /// Acks of forwarded publishes, for [`read_acks`](crate::forward::read_acks).
    PublishAcks,
    /// For [`Replicas::on_drained`](crate::Replicas::on_drained).
    Drained,
    /// For [`Replicas::on_start_over`](crate::Replicas::on_start_over).
    StartOver,
}

/// Requests between replicas, answered by [`Replicas::serve`](crate::Replicas::serve).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerRequest {
    /// `stream u64 | raft id u64`, answered with that member's [`Standing`](headwater_core::rejoin::Standing) as JSON:
    /// whether it is healthy, and where its log ends. `null` counts as no answer.
    ///
    /// If the sender's [`Losses`](headwater_core::loss::Losses) follow as JSON, the member merges them into its own,
    /// and answers with those instead once they are on disk.
    ///
    /// If `verify` follows, the member reads all of its blocks in the background, and answers with one byte: 1 once they
    /// have proved intact, 2 if it is corrupt, and otherwise 0. Format level 5.
    ///
    /// If `refill` follows, it reads them too, and answers with an [`Offer`](headwater_core::refill::Offer) as JSON, or
    /// with `null`. Earlier releases answer with an error or a standing.
    Standing,
    /// `stream u64 | raft id u64`, answered once that learner has left the group.
    RemoveLearner,
    /// `stream u64`, answered with `index u64 | seq u64` by a leader that holds its lease. Format level 3.
    ///
    /// The leader of a Raft group appends `group u64 | term u64 | index u64`, the read index for linearizable reads.
    /// Nodes of earlier releases neither send nor read that part.
    ReadIndex,
    /// One result of [`Replica::export_batches`]. Format level 3.
    ///
    /// From format level 4, it also carries waiting pulls to a new leader.
    OpenBatches,
}

/// The other nodes.
pub trait Peers: Send + Sync {
    /// Drops the message if the link is down.
    fn send(&self, to: NodeId, kind: PeerMessage, body: Bytes);
    fn request(
        &self,
        to: NodeId,
        kind: PeerRequest,
        body: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Bytes, PortError>>;
    fn is_up(&self, node: NodeId) -> bool;
    /// The node that hosts a group member.
    fn node_of(&self, member: RaftNodeId) -> NodeId;
    /// The name of that node.
    fn name_of(&self, member: RaftNodeId) -> Option<String>;
    /// A leader's followers, as advisories list them.
    fn followers(&self, leader: &ReplicaSpec, group: &GroupState) -> Vec<PeerInfo>;
}

/// This node's copy of the catalog.
pub trait CatalogAccess: Send + Sync {
    /// Calls `read` once.
    fn with(&self, read: &mut dyn FnMut(&Catalog));
    fn propose(&self, command: CatalogCommand) -> BoxFuture<'_, Result<CatalogResponse, PortError>>;
    /// Whether the copy has caught up with the catalog's leader since this boot.
    fn is_current(&self) -> bool;
    /// Why the copy has stopped, if it has.
    fn failure(&self) -> Option<String>;
    /// Asks for another [`Replicas::reconcile`](crate::Replicas::reconcile) of this stream.
    fn reconcile_again(&self, stream: StreamId);
    /// The next placement of a stream that this node leads. `None` if it stays as it is for now.
    fn next_replicas(&self, entry: &StreamEntry) -> Result<Option<Vec<catalog::Replica>>, PortError>;
    /// The same, on nodes that have memory for a replica with this `footprint`.
    #[doc(hidden)]
    fn next_replicas_for(
        &self,
        entry: &StreamEntry,
        _footprint: Footprint,
    ) -> Result<Option<Vec<catalog::Replica>>, PortError> {
        self.next_replicas(entry)
    }
    /// The formats that may be written, because every node can read them.
    fn format_level(&self) -> FormatLevel;
    /// Records the catalog's format level on this node's disk.
    fn follow_format_level(&self) -> BoxFuture<'_, Result<(), PortError>>;
}

/// Decides where requests for a stream go. Never called during a turn.
pub trait Routing: Send + Sync {
    /// The stream's replica on this node was opened, replaced or removed.
    fn replica_changed(&self, stream: StreamId, replica: Option<Replica>);
    /// The replica has started to lead.
    fn elected(&self, replica: &Replica, term: Term);
    /// The stream may have a new configuration or read lease.
    fn progressed(&self, stream: StreamId);
    /// The stream's leader, if that is another node.
    fn remote_leader(&self, stream: StreamId) -> Option<NodeId>;
    /// Transfers leadership to a voter on one of these nodes.
    fn transfer_leadership(&self, replica: Replica, to: Vec<NodeId>) -> BoxFuture<'_, Result<(), PortError>>;
    /// [Closes the intake](Replica::close_intake) of a replica that is about to reopen. Publishes in flight are
    /// answered first, and later ones wait for its successor.
    fn close_for_reopening(&self, replica: Replica) -> BoxFuture<'_, ()>;
    /// Passes a stream's dead letters to [`Replica::store_dead_letters`] at the leader of `target`, in the same account.
    #[doc(hidden)]
    fn store_dead_letters<'a>(
        &'a self,
        _source: &'a ReplicaSpec,
        _target: &'a str,
        _batch: Batch,
    ) -> BoxFuture<'a, Result<u64, ApiError>> {
        Box::pin(async { Err(error::stream_general("this node cannot reach other streams")) })
    }
}
