//! The state machines and decisions of Headwater: streams, consumers, the subject index, the catalog, durability and
//! recovery.
//!
//! The crate is pure: it has no runtime, file system, clock or randomness (invariant I-1). Callers pass in time and
//! bytes, and get decisions back as data.

// A panic here takes a node down, and the order of a hash map differs between replicas.
#![warn(clippy::unwrap_used, clippy::iter_over_hash_type)]

pub mod account;
pub mod archive;
#[doc(hidden)]
pub mod backoff;
pub mod balance;
pub mod ban;
pub mod budget;
pub mod catalog;
pub mod clock;
pub mod cluster;
pub mod codec;
pub mod consumer;
pub mod crc;
pub mod durability;
pub mod fast_batch;
pub mod flush_policy;
pub mod format_level;
pub mod frame;
pub mod hash;
pub mod ids;
pub mod interest;
pub mod loss;
pub mod memory;
#[doc(hidden)]
pub mod message_size;
#[doc(hidden)]
pub mod read_batch;
pub mod read_lease;
pub mod recovery;
#[doc(hidden)]
pub mod refill;
pub mod regroup;
pub mod rejoin;
pub mod replica;
mod runs;
pub mod seq_set;
pub mod space;
pub mod stream;
pub mod subject_index;
pub mod table;
pub mod watermark;

pub use headwater_protocol::count::counted;
#[doc(hidden)]
pub use headwater_protocol::text;
