//! Killed processes and power cuts, in every sync mode.

mod disk_operations;
pub(crate) mod durability;
pub(crate) mod finished_changes;
mod kills;
mod matrix;
mod mounts;
pub(crate) mod power;
mod removals;
mod sequences;
pub(crate) mod soak;
