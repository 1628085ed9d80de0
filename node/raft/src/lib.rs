//! Replication: openraft behind this one module. Its types appear nowhere else.
//!
//! A [`RaftGroup`] is one member of one group, running on its stream's thread. It stores its log in the node's shared WAL
//! and drives a [`Replica`], which owns the state and the files.

mod codec;
mod containment;
mod decode_any;
mod doubt;
mod elections;
mod group;
mod heartbeats;
mod log_store;
mod machine;
mod mpsc;
mod network;
mod notices;
pub mod pace;
mod receiver;
pub mod refound;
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

/// What of openraft's own logging is shown: it warns of every heartbeat and vote that a dead peer does not get, and what is
/// still sent to a group that has ended is an error to it. Links up and down are told once by the transport, and a group
/// that dies is told by its supervisor.
pub const LOG_FILTER: &str = "openraft=error,openraft::raft::raft_inner=off";

#[doc(hidden)]
pub use containment::{is_in_group_task, panic_message};
pub use decode_any::decode_any;
pub use group::{GroupError, GroupKind, GroupParams, Proposed, RaftGroup, StartError, WriteError};
pub use log_store::EffectiveSync;
pub use machine::{Committed, Replica, SnapshotHead};
pub use network::{Directory, RaftNet};
pub use receiver::Receiver;
pub use types::{GroupState, LogPos, Members, QUORUM_SILENT_MS, Role, Standing};
