//! The StreamCluster kind: applies its Kubernetes objects, and rolls, scales and replaces its pods.

mod apply;
pub(crate) mod controller;
pub(crate) mod detect;
mod eviction;
mod fallback;
mod pass;
mod replace;
mod topology;
