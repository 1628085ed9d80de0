//! The monitoring pages in nats-server's shape, the probes and the metrics.

pub(super) mod clients;
pub(crate) mod health;
pub(crate) mod jsz;
pub(crate) mod metrics;
pub(crate) mod monitor;
mod process;
pub(super) mod routes;
pub(crate) mod server_id;
mod settings;
pub(crate) mod system;
