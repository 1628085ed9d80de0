//! How calls arrive: the listener, authorization, errors, and forwarding between nodes.

pub(super) mod address;
mod base_path;
pub(super) mod call;
pub(super) mod error;
pub(super) mod large_pages;
pub(super) mod query;
pub(crate) mod relay;
pub(crate) mod server;
