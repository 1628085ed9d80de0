//! One Headwater node: its catalog, streams, JetStream API and admin API.

mod admin;
mod advisory;
mod balance;
pub mod config;
mod format_level;
mod handover;
mod identity;
pub mod jetstream;
mod join;
mod log_check;
mod meta;
mod mount;
mod no_sync_mutex;
pub mod node;
pub mod panics;
pub mod planner;
mod regroup;
mod repair;
mod space;
pub mod stream;
mod watchdog;
