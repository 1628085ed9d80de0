//! Raft replication. This is the only crate that uses openraft, and it hides openraft's types from the others.
//!
//! A node runs one Raft group for each replicated stream that it hosts, and one for the catalog. A [`RaftGroup`] is
//! this node's member of one group, and runs on its stream's thread. It stores its log in the node's shared WAL and
//! drives a [`Replica`], which owns the state and the files.
//!
//! | modules | job |
//! |---|---|
//! | `group` | Starts a member, proposes entries, changes the membership and reports the state. |
//! | `log_store`, `machine` | openraft's log and state machine, on top of the WAL and the replica. |
//! | `network`, `receiver`, `codec` | Send, receive and encode Raft messages. |
//! | `window`, `notices` | Flow control for appends, and when followers learn of commits. |
//! | [`pace`], `heartbeats`, `sleep` | Keep thousands of idle groups cheap. |
//! | [`timing`], `elections` | Timeouts, leases and the election timer. |
//! | [`transfer`] | Sends and stages snapshots. |
//! | `doubt` | Limits the votes of a member that may have lost acknowledged entries. |
//! | [`force_recovery`] | Restarts a group from one member's log, without a quorum. |
//! | `runtime`, `mpsc`, `watch`, `containment` | The tasks and channels that openraft runs on. |
//!
//! The comments use the watermarks that `docs/ARCHITECTURE.md` defines. The main one is `persisted`: the last entry
//! that is in the replica's fsynced files and covered by a checkpoint. A leader's *lease* is the time in which no other
//! leader can be elected, because a follower that hears its leader promises not to vote for an election timeout. I-n
//! names an invariant on the same page.

mod codec;
mod containment;
mod decode_any;
mod doubt;
mod elections;
pub mod force_recovery;
mod group;
mod heartbeats;
mod log_store;
mod machine;
mod mpsc;
mod network;
mod notices;
pub mod pace;
mod receiver;
mod registration;
mod runtime;
mod sleep;
#[cfg(test)]
mod suite;
#[cfg(test)]
#[path = "../../transport/src/test_support.rs"]
mod test_support;
pub mod timing;
pub mod transfer;
mod types;
mod watch;
mod window;

/// The filter for openraft's own logging. openraft warns of every heartbeat and vote that a dead peer misses, and logs
/// an error for every message to a group that has stopped. The transport already logs each link that goes up or down,
/// and a supervisor logs the death of its group.
pub const LOG_FILTER: &str = "openraft=error,openraft::raft::raft_inner=off";

#[doc(hidden)]
pub use containment::{is_in_group_task, panic_message};
pub use decode_any::decode_any;
pub use group::{GroupError, GroupKind, GroupParams, Proposed, RaftGroup, StartError, WriteError};
pub use log_store::EffectiveSync;
pub use machine::{Committed, Replica, SnapshotHead};
pub use network::{Directory, RaftNet};
pub use receiver::Receiver;
pub use types::{GroupState, LogPos, Members, QUORUM_SILENT_MS, Role, RoleState};

/// The released name of [`RoleState`].
#[doc(hidden)]
pub use types::RoleState as Standing;

/// The released names of [`force_recovery`] and its functions.
#[doc(hidden)]
pub mod refound {
    pub use crate::force_recovery::{copy_log, force_single_voter as go_on_alone, last_members};
}
