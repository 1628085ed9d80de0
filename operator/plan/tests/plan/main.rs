//! The planner against a model of a cluster: transcripts to read, properties to try to break.

mod access;
mod backup;
mod features;
mod kinds;
mod lint;
mod origins;
mod properties;
mod records;
mod replace;
mod room;
mod status;
mod transcripts;
mod world;
