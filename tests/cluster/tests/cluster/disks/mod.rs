//! Disks that are corrupt, slow, failing or full, and the space that is reclaimed on them.

mod damage;
mod erasure;
mod io_faults;
mod low_space;
mod reclaim;
mod self_repair;
mod sideload;
mod slow_fsync;
mod storage_resources;
mod stores;
mod wal_tail;
mod wal_volume;
