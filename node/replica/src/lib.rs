//! The stream replicas of one node.
//!
//! | module | job |
//! |---|---|
//! | `machine` | One replica's state. Its handlers take the time as an argument and append effects. |
//! | `driver` | Runs a handler and performs its effects, which together are a *turn*. Hosts the replica's tasks. |
//! | `handle` | [`Replica`], the only way in. |
//! | `set` | [`Replicas`]: opens, supervises, rejoins, resizes and removes replicas as the catalog says. |
//! | `tags`, `verdict` | Whose publishes and deliveries the newest entries hold, which a new leader is asked. |
//! | `files` | Blocking work on a replica's directory. |
//! | [`ports`] | What the server, or the simulator, provides. |
//!
//! `docs/ARCHITECTURE.md` lists the invariants (I-n). The comments use these terms:
//!
//! - The *catalog* is the cluster's replicated metadata. It lists each stream's configuration and replicas.
//! - `stored` is the last entry that the store has written to the kernel. `persisted` is the last one in a
//!   *checkpoint*, the fsynced state from which a restart replays.
//! - A *frame* is the payload of one log entry: a batch of messages, or a command.
//! - Each stream runs on one *data thread*, also called its *shard*, which it shares with other streams.
//! - An *R1 stream* has one replica, and neither a Raft group nor a log. Only its store makes it durable.
//! - A *weak* sync mode (`interval` or `noWait`) acknowledges before fsync.
//! - The *member file* records which Raft id a replica's files belong to, and the weakest mode that they rely on.
//! - The leader's *sequencer* (`Admission`) checks publishes, assigns their sequences and *seals* them into frames.
//! - A frame's *ordinal* is its number within its term. A frame that is out of order in the log is *void*: applying it
//!   has no effect (ADR 3).
//! - The *gate* holds the answers for an applied entry until that entry is as durable as the stream promises.
//! - A *pump* is the leader's delivery state for one consumer.
//! - A replica that is *quarantined* stays out of its Raft group, because it is corrupt or may have lost acknowledged
//!   entries.
//! - A *slice* is a bounded part of a large entry or read, after which other tasks run (ADR 26).

// The simulator must be able to replay a seed.
#![warn(clippy::iter_over_hash_type)]

mod acks;
pub mod config;
mod decode_any;
mod driver;
mod env;
mod fast_batches;
mod files;
pub mod forward;
mod handle;
mod histories;
mod inquiry;
mod machine;
pub mod membership;
mod meter;
pub mod no_sync_mutex;
mod nodes;
pub mod panics;
pub mod ports;
pub mod recorder;
pub mod report;
mod set;
mod tags;
mod ticks;
#[doc(hidden)]
pub mod verdict;

use headwater_core::ids::{GroupId, RaftNodeId, StreamId};

pub use acks::{AckTo, AckWriter};
pub use decode_any::decode_any;
pub use files::export::Export;
pub use files::{folders, log_check};
pub use forward::PublishOutcome;
#[doc(hidden)]
pub use handle::CarriedPulls;
pub use handle::{DeadLetterStatus, DeadLetterTargetStatus, Parked, Replica};
pub use machine::{CommandError, Receipt, View};
pub use set::{Replicas, ServeError};
#[doc(hidden)]
pub use ticks::TICK;

/// Identifies a replica. It does not change while the replica is open.
#[derive(Clone, Debug)]
pub struct ReplicaSpec {
    pub stream: StreamId,
    pub group: GroupId,
    pub raft_id: RaftNodeId,
    pub account: String,
    pub name: String,
    /// Whether it has a Raft group. An R1 stream has one only while it is resized.
    pub is_replicated: bool,
}
