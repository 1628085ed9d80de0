//! The reconciler that streams, buckets and consumers share, and the state and retry rules of every controller.

pub(crate) mod applied;
pub(crate) mod backoff;
pub(crate) mod claim;
pub(crate) mod context;
pub(crate) mod controller;
pub(crate) mod failure_condition;
mod finalizer;
pub(crate) mod hold;
pub(crate) mod inputs;
pub(crate) mod kind;
pub(crate) mod owner;
mod pacer;
mod pass;
pub(crate) mod pauses;
mod pending;
pub(crate) mod requeue;
mod sweep;
mod wave;
mod waves;
mod weakenings;
