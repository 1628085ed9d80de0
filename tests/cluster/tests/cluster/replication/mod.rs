//! Membership, leadership and catch-up, with faults in links and clocks.

pub(crate) mod answers;
mod catch_up;
mod clocks;
pub(crate) mod links;
mod membership;
mod partitions;
mod rejoin;
mod resize;
mod transfers;
