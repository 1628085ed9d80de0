//! The StreamCluster kind: its Kubernetes objects, rollouts, scaling and pod replacement.

mod apply;
pub(crate) mod certificates;
pub(crate) mod claim;
pub(crate) mod controller;
pub(crate) mod detect;
mod eviction;
pub(crate) mod ownership;
mod pass;
mod replace;
pub(crate) mod resources;
mod topology;
