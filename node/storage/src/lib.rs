//! A node's files and their crash safety: the write-ahead log (WAL), each stream's block store, checkpoints, the hard
//! state, and the flusher that writes blocks and checkpoints.
//!
//! All I/O goes through [`disk::Disk`], so tests can simulate a crash after any operation. `docs/formats/` has the byte
//! layouts.

// A panic here takes a node down, and the order of a hash map differs between replicas.
#![warn(clippy::unwrap_used, clippy::iter_over_hash_type)]

pub mod arrivals;
mod block_number;
pub mod blocks;
pub mod checkpoint;
pub mod disk;
pub mod dump;
mod envelope;
pub mod failure_note;
pub mod flusher;
pub mod hard_state;
pub mod identity;
pub mod layout;
pub mod loss_file;
#[doc(hidden)]
pub mod recovery_file;
pub mod replica_file;
pub mod resources;
pub mod set_aside;
mod signed_json;
#[doc(hidden)]
pub mod sync_waits;
mod tear;
pub mod wal;
#[doc(hidden)]
pub mod wal_owner;
#[doc(hidden)]
pub mod wal_volume;

pub use envelope::FileError;
