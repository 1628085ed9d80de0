//! What a node reads from its machine: the wall clock, memory, and configuration files that change while it runs.

pub mod clock;
pub mod memory;
pub mod watched_files;
