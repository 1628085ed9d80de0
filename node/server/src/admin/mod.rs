//! The admin and monitoring API: HTTP and JSON, on the first data thread.
//!
//! Reads are open by default. A change needs the admin token or, if none is configured, a caller on a loopback address.
//! Most changes also need the current fence (see [`fence`]). A call that another node must serve is forwarded to it
//! over the peer link, at most once.

mod address;
mod backup;
mod call;
mod clients;
mod config;
pub(crate) mod console;
pub(crate) mod consumer_api;
mod consumers;

mod error;
pub(crate) mod fence;
pub(crate) mod health;
pub(crate) mod jsz;

mod losses;
pub(crate) mod maintenance;
mod memory;
pub(crate) mod metrics;
pub(crate) mod monitor;
pub(crate) mod nodes;
pub(crate) mod planner;
mod process;
mod query;
mod recover;
pub(crate) mod recovery;
pub(crate) mod relay;
pub(crate) mod repairs;
pub(crate) mod replace_check;
mod restart_check;
pub(crate) mod router;
pub(crate) mod server;
pub(crate) mod steps;
mod streams;
pub(crate) mod system;
mod topology;

use std::fmt::Debug;

use headwater_core::ids::Account;
use headwater_transport::NodeId;

/// The path for leadership transfers.
pub(crate) const LEADERSHIP_TRANSFER: &str = "/v1/leadership/transfer";

/// The path for the steps of a stream's durability change.
pub(crate) fn durability_path(account: &Account, stream: &str) -> String {
    address::path(&["v1", "streams", account.as_str(), stream, "durability", "step"])
}

/// The outcome of a step that only one particular node can execute.
#[derive(Debug)]
pub(crate) enum StepOutcome {
    /// This node executed the step, or it was already done.
    Done,
    /// The step must be forwarded to this node.
    ForwardTo(NodeId),
}
