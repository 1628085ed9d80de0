//! Decisions about the cluster's nodes: who bootstraps it, who may connect, who votes on the catalog, and which nodes
//! get new replicas.

pub mod admission;
pub mod bootstrap;
#[doc(hidden)]
pub mod clocks;
pub mod membership;
pub mod placement;
pub mod routes;
#[cfg(test)]
mod tests;
