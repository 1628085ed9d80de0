//! The planner: from what is wanted and what was seen to the next safe step, or to what is awaited.
//!
//! ```text
//! Stream ──validate──▶ Desired ─┐
//!                               ├─ plan ─▶ Plan { step?, waiting } ─ lint ─▶ execute
//! answers ──assemble─▶ Observed ┘                 └──── status ─▶ StreamStatus
//! ```
//!
//! Nothing is remembered between two calls: every decision follows from the observation alone, so a
//! planner that restarts, or another that takes over, continues where the last one was. What is
//! unknown counts as unsafe. The operator, `headwater dev` and a bare cluster's meta leader all use
//! this crate; it does no IO and reads no clock.

// A panic here takes a node down, and the order of a hash map differs between replicas.
#![warn(clippy::unwrap_used, clippy::iter_over_hash_type)]

pub mod access;
pub mod backup;
pub mod cluster;
pub mod consumer;
pub mod cordon;
pub mod desired;
pub mod events;
pub mod lint;
mod policy;
pub mod replace;
pub mod request;
pub mod roll;
pub mod rollout;
pub mod scale;
pub mod status;
pub mod wording;

pub use desired::{Desired, Problem, Problems};
pub use headwater_admin::{
    loaded_config, observed, qualified_name, redundancy, render, safety, step, time, topology, wire,
};
pub use lint::{Violation, lint};
pub use observed::{NodeAnswer, NodeView, Observed, Reach, ReplicaView, ServerStream, StreamView, assemble};
pub use request::{Request, request};
pub use rollout::plan;
pub use step::{Plan, Step, WaitingOn};
pub use time::Now;

/// The account of objects that name none.
pub const ACCOUNT: &str = "$G";
