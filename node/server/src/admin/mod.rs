//! The admin and monitoring API: HTTP and JSON, on the data thread.
//!
//! Reading is open by default; changing needs the admin token (or, without one, a caller on this machine) and the live
//! fence. A call that another node must serve is passed on to it over the peer link, once.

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

/// Where leadership is handed over.
pub(crate) const LEADERSHIP_TRANSFER: &str = "/v1/leadership/transfer";

/// Where a step of a durability change is taken.
pub(crate) fn durability_path(account: &Account, stream: &str) -> String {
    address::path(&["v1", "streams", account.as_str(), stream, "durability", "step"])
}

/// What became of a call that one particular node must serve.
#[derive(Debug)]
pub(crate) enum Taken {
    /// It is done, or was before.
    Here,
    /// That node must do it.
    By(NodeId),
}
