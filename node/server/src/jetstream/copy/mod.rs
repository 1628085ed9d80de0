//! Mirrors and sources (ADR 37). A stream's leader fetches batches from each origin, and logs them like publishes.

mod feed;
mod fetch;
mod last_copied;
mod origin;
mod remote_origin;
pub(crate) mod remotes;
pub(crate) mod requests;
mod retention;
mod slots;
pub(crate) mod supervisor;
