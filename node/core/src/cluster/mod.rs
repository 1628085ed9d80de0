//! Decisions about the cluster's nodes: who bootstraps it, who may connect, who votes on the catalog, which nodes
//! get new replicas, and which are alive and fit to lead.

pub mod admission;
pub mod bootstrap;
#[doc(hidden)]
pub mod clocks;
#[doc(hidden)]
pub mod fitness;
#[doc(hidden)]
pub mod liveness;
pub mod membership;
pub mod placement;
pub mod routes;
#[doc(hidden)]
pub mod shortage;
#[cfg(test)]
mod tests;
