//! Tests the roll planner against a model of a cluster's pods, with golden transcripts, property tests and an
//! exhaustive search of a small cluster.

mod canaries;
mod interleavings;
mod lost;
mod pods;
mod properties;
mod security;
mod table;
mod transcripts;
mod world;
