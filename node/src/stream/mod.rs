//! One stream on this node: replica, leader, store, consumers, and how they are opened and closed.

pub(crate) mod acks;
pub(crate) mod commands;
mod damage;
mod decode_any;
mod drive;
pub(crate) mod durability;
mod fast;
mod flush;
pub(crate) mod folders;
pub(crate) mod forward;
pub(crate) mod gate;
mod leading;
mod lifecycle;
pub(crate) mod local;
mod loss;
pub(crate) mod open;
pub(crate) mod outgoing;
mod publish;
mod pumps;
pub(crate) mod reads;
mod registry;
mod regroup;
pub(crate) mod rejoin;
mod remembered;
pub(crate) mod replica;
pub(crate) mod report;
pub(crate) mod resize;
pub(crate) mod scrub;
pub(crate) mod snapshot;
mod tick;
pub(crate) mod transfer;

pub use decode_any::decode_any;
pub(crate) use drive::not_ready;
pub(crate) use lifecycle::reconcile;
pub(crate) use registry::{Owner, Streams};
pub(crate) use replica::{Inner, StreamReplica};
