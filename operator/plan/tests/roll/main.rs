//! The roll against a model of a cluster's pods: transcripts to read, properties to try to break, and every order of events
//! of a small cluster.

mod canaries;
mod interleavings;
mod lost;
mod pods;
mod properties;
mod security;
mod table;
mod transcripts;
mod world;
