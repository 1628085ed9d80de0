//! One Headwater node.
//!
//! The modules are layers, and each uses only those listed before it. `tests/tidy/tests/layers.rs` enforces that.
//!
//! | Layer | Holds |
//! |---|---|
//! | `runtime` | The machine, shutdown signals, time slices, blocking work |
//! | `config` | Flags, file and validation |
//! | `peer` | Typed messages between nodes |
//! | `store` | The data directory: opening, free space, self-repair |
//! | `meta` | The catalog, the node directory, accounts, the format level |
//! | `shard` | The data threads, and the replicas, routes and queues that they serve |
//! | `cluster` | Joining, membership, admission, balancing, forced recovery |
//! | `jetstream` | Publishes, pulls and the JetStream API |
//! | `admin` | The HTTP API, and the tasks that act on its reports |
//! | `boot` | Wiring, and the order of start and stop |

mod admin;
pub mod boot;
mod cluster;
pub mod config;
pub mod jetstream;
mod meta;
mod peer;
mod runtime;
mod shard;
mod store;

pub use self::admin::monitoring::system::decode_any as decode_system_request;
pub use self::admin::streams::planner::now;
