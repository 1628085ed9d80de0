//! A harness for real `headwater node` processes on loopback. Tests kill, pause and wipe them from outside, and observe
//! them through NATS clients and the admin API.
//!
//! The binary is `HEADWATER_BIN`, or `target/{debug,release}/headwater` beside the test. If it is a `nats-server`, the
//! same tests run against that instead, which validates the tests for the guarantees that both servers give. Checks
//! that need Headwater's admin API are skipped there ([`Cluster::is_headwater`]).
//!
//! Every process is killed when its [`Cluster`] is dropped. If the test failed, its directory with
//! logs and stores is kept, and its path printed.

mod admin;
mod cgroup;
mod client;
mod cluster;
mod judge;
mod load;
mod networks;
mod node;
mod payload;
mod ports;
mod power_disk;
mod promise;
mod sampler;
mod server;
mod small_disk;
mod views;

pub use admin::{Durability, Group, Recovery, Snapshot, Watermarks};
pub use cgroup::{Cgroup, CgroupParent};
pub use client::api;
pub use cluster::{Cluster, DIRECT_VIEWS, Stopwatch};
pub use judge::Moment;
pub use load::{Load, LoadOptions, longest_gap};
pub use node::{Build, Node};
pub use payload::noise;
pub use power_disk::PowerDisk;
pub use promise::{Cause, Durable, Loss, Mode, SYNC_INTERVAL, promise};
pub use sampler::{Sampler, Samples};
pub use server::Server;
pub use small_disk::SmallDisk;

/// Whether tests run their long form, as `make soak` and `make sweep` request.
pub fn is_long() -> bool {
    std::env::var_os("HEADWATER_LONG").is_some()
}
