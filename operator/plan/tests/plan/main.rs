//! Tests the stream planner against a model of a cluster, with golden transcripts and property tests.

mod access;
mod backup;
mod features;
mod floor;
mod in_memory;
mod kinds;
mod lint;
mod losses;
mod origins;
mod preview;
mod properties;
mod records;
mod removals;
mod replace;
mod room;
mod scaling;
mod status;
mod tenancy;
mod transcripts;
mod volumes;
mod wave;
mod wording;
mod workers;
mod world;
