//! The planner: computes the next safe step, or what to wait for, from the desired and the observed state.
//!
//! ```text
//! Stream ──validate──▶ Desired ─┐
//!                               ├─ plan ─▶ Plan { step?, waiting } ─ lint ─▶ execute
//! answers ──assemble─▶ Observed ┘                 └──── status ─▶ StreamStatus
//! ```
//!
//! The planner keeps no state between calls. Every decision follows from the observation alone, so a restarted process
//! or a successor continues where the last one stopped. An unknown state counts as unsafe. The operator,
//! `headwater dev` and, in a cluster without an operator, the catalog's leader all use this logic. It does no IO and
//! reads no clock.

// A panic here takes a node down, and the order of a hash map differs between replicas.
#![warn(clippy::unwrap_used, clippy::iter_over_hash_type)]

pub mod access;
pub mod backup;
pub mod cluster;
#[doc(hidden)]
pub mod conditions;
pub mod consumer;
pub mod cordon;
pub mod desired;
pub mod events;
#[doc(hidden)]
pub mod failure;
#[doc(hidden)]
pub mod floor;
pub mod lint;
mod policy;
#[doc(hidden)]
pub mod preview;
#[doc(hidden)]
pub mod refusal;
#[doc(hidden)]
pub mod removal;
pub mod replace;
pub mod request;
pub mod roll;
pub mod rollout;
pub mod scale;
pub mod status;
mod switch;
#[doc(hidden)]
pub mod tenancy;
#[doc(hidden)]
pub mod wave;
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

/// The account and the name in `NAME` or `ACCOUNT/NAME`.
#[doc(hidden)]
pub fn split_qualified(stream: &str) -> (&str, &str) {
    stream.split_once('/').unwrap_or((ACCOUNT, stream))
}
