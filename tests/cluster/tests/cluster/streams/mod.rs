//! What clients use: streams, consumers and core NATS, across nodes and failovers.

mod applications;
mod basics;
mod consumers;
mod events;
mod failovers;
mod features;
mod floor;
mod large_requests;
mod memory;
mod push;
mod rules;
mod shards;
