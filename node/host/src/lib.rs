//! What a node reads from its machine: the wall clock, and configuration files that change while it runs.

pub mod clock;
pub mod watched_files;
