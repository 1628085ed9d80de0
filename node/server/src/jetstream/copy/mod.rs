//! Mirrors and sources (ADR 37). A stream's leader fetches batches from each origin, and logs them like publishes.

mod feed;
mod fetch;
mod origin;
pub(crate) mod requests;
mod retention;
pub(crate) mod supervisor;
