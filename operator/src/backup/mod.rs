//! Runs Backups and Restores as Jobs.

pub(crate) mod controller;
pub(crate) mod hold;
mod pass;
