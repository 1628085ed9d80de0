//! Raft replication. This is the only crate that uses openraft, and it hides openraft's types from the others.
//!
//! A node runs one Raft group for each replicated stream that it hosts, and one for the catalog. A [`RaftGroup`] is
//! this node's member of one group, and runs on its stream's thread. It stores its log in the node's shared WAL and
//! drives a [`Replica`], which owns the state and the files.
//!
//! The modules are layers, and each uses only those listed before it. `tests/tidy/tests/cycles.rs` enforces that.
//!
//! | Layer | Holds |
//! |---|---|
//! | `clock` | The clock of leases, which counts the time for which the host is suspended |
//! | `poll`, `registration`, `mpsc`, `watch`, `containment`, `runtime` | The tasks and channels that openraft runs on |
//! | `types`, `tags`, `codec` | The types of this crate, and the encoding of Raft messages |
//! | `in_memory` | The log of a stream that is kept in memory |
//! | [`timing`], `elections` | Timeouts and leases, and elections that must not overtake each other |
//! | `liveness` | Probes between nodes, and the promises that answer them |
//! | [`transfer`] | Sending and staging snapshots |
//! | `log_pins`, `transfers` | Keeping the log during a catch-up, and what a node's snapshot transfers share |
//! | `log_reads` | The node's bounds on entries that are read from disk |
//! | `log_store`, `machine` | openraft's log and state machine, on top of the WAL and the replica |
//! | [`force_recovery`], `refound` | Restarting a group from one member's log, without a quorum |
//! | `doubt` | The limit on the votes of a member that may have lost acknowledged entries |
//! | `sleep_state`, `member_state` | What a member knows beyond openraft's state, and its election timer |
//! | `snapshot_sender` | A leader's attempts to send a snapshot |
//! | `window`, `notices`, `heartbeats`, `network` | Sending: flow control, commit notices and batched heartbeats |
//! | `member`, `append`, `doubt_poll` | A running member: checks of requests, appends, and the end of a doubt |
//! | `snapshot_receiver` | Receiving and installing a snapshot |
//! | `sleep` | Keepalives in place of the heartbeats of idle groups |
//! | `takeover` | Elections ahead of the timeouts, when a leader's node has failed |
//! | `receiver` | Finding the member that a message is for |
//! | [`pace`] | One timer for all groups of the node |
//! | `group` | Starting a member, proposing entries, changing the membership and reporting the state |
//! | `decode_any` | The entry point for fuzzing |
//!
//! The comments use the watermarks that `docs/ARCHITECTURE.md` defines. The main one is `persisted`: the last entry
//! that is in the replica's fsynced files and covered by a checkpoint. A leader's *lease* is the time in which no other
//! leader can be elected, because a follower that hears its leader promises not to vote for an election timeout, or until
//! the leader's node stops probing. I-n names an invariant on the same page.

mod append;
mod clock;
mod codec;
mod containment;
mod decode_any;
mod doubt;
mod doubt_poll;
mod elections;
pub mod force_recovery;
mod group;
mod heartbeats;
mod in_memory;
mod liveness;
mod log_pins;
mod log_reads;
mod log_store;
mod machine;
mod member;
mod member_state;
mod mpsc;
mod network;
mod notices;
pub mod pace;
mod poll;
mod receiver;
mod registration;
mod runtime;
mod sleep;
mod sleep_state;
mod snapshot_receiver;
mod snapshot_sender;
#[cfg(test)]
mod suite;
mod tags;
mod takeover;
#[cfg(test)]
#[path = "../../transport/src/test_support.rs"]
mod test_support;
pub mod timing;
pub mod transfer;
mod transfers;
mod types;
mod watch;
mod window;

/// The filter for openraft's own logging. openraft warns of every heartbeat and vote that a dead peer misses, and logs
/// an error for every message to a group that has stopped. The transport already logs each link that goes up or down,
/// and a supervisor logs the death of its group.
pub const LOG_FILTER: &str = "openraft=error,openraft::raft::raft_inner=off";

#[doc(hidden)]
pub use clock::uptime;
#[doc(hidden)]
pub use containment::{is_in_group_task, panic_message};
pub use decode_any::decode_any;
pub use group::{GroupParams, Proposed, RaftGroup, StartError, WriteError};
#[doc(hidden)]
pub use in_memory::in_memory_log;
#[doc(hidden)]
pub use liveness::Liveness;
pub use log_store::EffectiveSync;
pub use machine::{Committed, Replica};
pub use network::{Directory, RaftNet};
pub use receiver::Receiver;
#[doc(hidden)]
pub use tags::Tags;
#[doc(hidden)]
pub use transfers::TransferStats;
#[doc(hidden)]
pub use types::LogState;
pub use types::{GroupError, GroupKind, GroupState, LogPos, Members, QUORUM_SILENT_MS, Role, RoleState, SnapshotHead};

/// The released name of [`RoleState`].
#[doc(hidden)]
pub use types::RoleState as Standing;

/// The released names of [`force_recovery`] and its functions.
#[doc(hidden)]
pub mod refound {
    pub use crate::force_recovery::{copy_log, force_single_voter as go_on_alone, last_members};
}
