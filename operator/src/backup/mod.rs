//! Runs Backups and Restores as Jobs.

pub(crate) mod controller;
mod pass;
mod restores;
