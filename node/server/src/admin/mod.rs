//! The admin and monitoring API: HTTP and JSON, on the first data thread.
//!
//! Reads are open by default. A change needs the admin token or, if none is configured, a caller on a loopback address.
//! Most changes also need the current fence (see [`cluster::fence`]). A call that another node must serve is forwarded
//! to it over the peer link, at most once.

pub(crate) mod cluster;
pub(crate) mod console;
pub(crate) mod http;
pub(crate) mod monitoring;
pub(crate) mod node;
pub(crate) mod router;
pub(crate) mod streams;

use std::fmt::Debug;

use headwater_core::ids::{Account, NodeId};

/// The path for leadership transfers.
pub(crate) const LEADERSHIP_TRANSFER: &str = "/v1/leadership/transfer";

/// The path for the steps of a stream's durability change.
pub(crate) fn durability_path(account: &Account, stream: &str) -> String {
    http::address::path(&["v1", "streams", account.as_str(), stream, "durability", "step"])
}

/// The outcome of a step that only one particular node can execute.
#[derive(Debug)]
pub(crate) enum StepOutcome {
    /// This node executed the step, or it was already done.
    Done,
    /// The step must be forwarded to this node.
    ForwardTo(NodeId),
}
