//! Routes about the node that serves them, and its part in self-repair.

pub(super) mod config;
pub(super) mod control;
pub(super) mod history;
pub(crate) mod maintenance;
pub(super) mod memory;
pub(crate) mod memory_holders;
pub(crate) mod recovery;
pub(crate) mod repairs;
pub(super) mod restart_check;
