//! The admin API's types, and the decisions that nodes and the operator make from them: the next step of a durability
//! change, and whether a node may be restarted or replaced.
//!
//! This crate does no IO, reads no clock and depends on no Kubernetes crate.
// A panic here takes a node down, and the order of a hash map differs between replicas.
#![warn(clippy::unwrap_used, clippy::iter_over_hash_type)]

pub mod conditions;
pub mod config;
pub mod consumer;
pub mod duration;
#[doc(hidden)]
pub mod floor;
pub mod lint;
#[doc(hidden)]
pub mod lists;
pub mod loaded_config;
mod names;
pub mod observed;
#[doc(hidden)]
pub mod quorum;
mod recovery;
pub mod redundancy;
pub mod render;
pub mod request;
pub mod restart_check;
pub mod rollout;
pub mod safety;
pub mod step;
pub mod table;
pub mod time;
pub mod topology;
pub mod wire;

pub use conditions::Reason;
pub use config::{Storage, SyncMode};
pub use duration::GoDuration;
pub use names::qualified_name;
pub use observed::{NodeAnswer, Observed, ServerStream, StreamView, assemble};
pub use recovery::{LastRecovery, RecoveryCause, ReplicaPhase, ReplicaRole};
pub use request::Request;
pub use step::{Plan, Step, WaitingOn};
pub use time::Now;
