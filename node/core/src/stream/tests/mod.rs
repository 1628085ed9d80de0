//! Tests of admission and `apply` together, through a leader and replicas that share one log.

mod admission;
mod apply;
mod batches;
mod cold;
mod copies;
mod dead_letters;
mod features;
mod growth;
mod invariants;
mod large;
mod model;
mod removal_count;
mod retention;
mod rewind;
mod slices;
mod sums;
mod superseded;
mod timer_model;
mod world;
