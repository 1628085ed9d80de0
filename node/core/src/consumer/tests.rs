//! Whole-consumer tests: a small stream, the replicated set, a pump, and a log between them.

mod acks;
mod carried;
mod delivery;
mod filters;
mod image;
mod leader;
mod many;
mod model;
mod no_wait;
mod order;
mod pending;
mod pressure;
mod pulls;
mod pump_rules;
mod state_rules;
mod world;
