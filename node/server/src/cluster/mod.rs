//! This node as a member of its cluster. The decisions are in [`headwater_core::cluster`].

pub(crate) mod account_watch;
pub(crate) mod admission;
pub(crate) mod balance;
pub(crate) mod clock_watch;
pub(crate) mod discovery;
pub(crate) mod fitness_watch;
pub(crate) mod follow;
pub(crate) mod in_sync;
pub(crate) mod join;
pub(crate) mod level_raiser;
pub(crate) mod members;
pub(crate) mod memory_watch;
pub(crate) mod meta_member;
pub(crate) mod quarantine;
pub(crate) mod register;
pub(crate) mod regroup;
pub(crate) mod space_watch;
pub(crate) mod websocket_urls;
