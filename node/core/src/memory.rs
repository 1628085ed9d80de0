//! The memory budget of a node.
//!
//! Caches and queues are bounded by their [`Pool`]'s share of the limit. Deliveries, look-ahead and large replies take
//! a [`Permit`] first. Everything else, such as indexes and consumers, is bounded by [`Pressure`]: the node measures
//! its use and rejects [`Growth`] near the limit.

mod budget;
mod capacity;
mod copies;
mod creation;
pub mod details;
mod first_use;
mod group;
mod limits;
mod log_pins;
mod peer;
mod pending;
mod permit;
mod pressure;
mod requests;
mod reserve;
mod spare;
#[cfg(test)]
mod tests;

pub use budget::{Charge, MemoryBudget, Pool};
#[doc(hidden)]
pub use capacity::{Capacity, Waiter};
#[doc(hidden)]
pub use copies::Headroom;
pub(crate) use copies::{
    CATALOG_COPIES, ORDINARY_CONSUMER_BYTES, ORDINARY_ID_BYTES, ORDINARY_STREAM_BYTES, STREAM_COPIES,
};
pub use creation::NO_MEMORY_FOR_STREAM;
pub(crate) use first_use::{FirstUse, Standing};
pub use group::GroupBudget;
pub use limits::{Limit, Limits};
#[doc(hidden)]
pub use log_pins::pinned_entries_max;
pub use peer::{PeerMemory, Reading};
pub(crate) use pending::{PENDING_RESERVED, PendingPermit};
#[doc(hidden)]
pub use permit::{Destination, Permit, Purpose};
pub use pressure::{Growth, Pressure};
pub use requests::RequestBytes;
#[doc(hidden)]
pub use reserve::raft_group_reserve;
pub(crate) use spare::trim;
