//! The operator's metrics, probes and Kubernetes events.

mod backups;
mod census;
pub(crate) mod events;
pub(crate) mod http;
pub(crate) mod metrics;
