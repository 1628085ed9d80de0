//! The host's resources that a node uses: the wall clock, threads, memory, file descriptors, and configuration files
//! that are reloaded when they change.

pub mod clock;
pub mod data_thread;
pub mod descriptors;
pub mod memory;
pub mod shard_threads;
pub mod watched_files;
