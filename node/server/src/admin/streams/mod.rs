//! Routes about streams and their consumers, and the rollout of durability changes.

pub(crate) mod async_mode;
pub(super) mod backup;
pub(super) mod catalog;
pub(crate) mod consumer_api;
pub(super) mod consumers;
pub(super) mod list;
pub(super) mod losses;
mod owner;
pub(super) mod pause;
pub(crate) mod planner;
pub(super) mod removals;
pub(crate) mod steps;
