//! The log of a stream that is kept in memory. It is in the node's WAL like any other, but its commands reach no file.
//!
//! Votes and membership changes are still fsynced. openraft saves a leader's vote before it takes an entry or a
//! snapshot from that leader, so after a restart the WAL knows every group in which this node has acknowledged
//! anything. Such a member has lost its commands, and must not be started again (I-9).

use std::io;

use headwater_core::ids::GroupId;
use headwater_storage::wal::{Wal, WalEntry};

use super::codec::ENTRY_MEMBERS;

/// The handle to `wal` for everything that appends to the log of a stream that is kept in memory.
#[must_use]
pub fn in_memory_log(wal: &Wal) -> Wal {
    wal.withholding(ENTRY_MEMBERS)
}

/// Fails if an earlier process took one of these entries' payloads with it.
pub(super) fn check_payloads(group: GroupId, entries: &[WalEntry]) -> io::Result<()> {
    let Some(stub) = entries.iter().find(|entry| entry.is_stub()) else { return Ok(()) };
    let index = stub.index;
    Err(io::Error::other(format!("entry {index} of group {group} was kept in memory, and was lost in a restart")))
}
