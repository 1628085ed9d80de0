//! What a node takes from its machine: the wall clock, threads, memory, descriptors and configuration files that change.

pub mod clock;
pub mod data_thread;
pub mod descriptors;
pub mod memory;
pub mod shard_threads;
pub mod watched_files;
