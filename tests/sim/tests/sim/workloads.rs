//! Applications that use the cluster during a random run, each with its own streams and its own judge.

mod batches;
mod calm;
mod catalog;
mod copies;
mod durable;
mod keys;
mod kv;
mod letters;
mod memory;
mod messages;
mod modes;
mod operator;
mod queue;
mod sums;

use std::sync::Arc;

use anyhow::Result;
use futures::future::BoxFuture;
use headwater_sim::random;

use crate::world::World;

/// Ends a workload's load and judges what it saw. It runs once the cluster has healed.
pub(crate) type Check = BoxFuture<'static, Result<()>>;

#[derive(Clone, Copy)]
pub(crate) struct Workload {
    pub(crate) name: &'static str,
    /// Creates its streams and starts its clients, before any fault.
    pub(crate) start: fn(Arc<World>) -> BoxFuture<'static, Result<Check>>,
    /// What it counts in the journal. A full run fails if one of them is too rare.
    pub(crate) effects: &'static [&'static str],
}

pub(crate) const WORKLOADS: &[Workload] = &[
    messages::WORKLOAD,
    kv::WORKLOAD,
    batches::WORKLOAD,
    catalog::WORKLOAD,
    modes::WORKLOAD,
    copies::WORKLOAD,
    queue::WORKLOAD,
    sums::WORKLOAD,
    memory::WORKLOAD,
    keys::WORKLOAD,
    letters::WORKLOAD,
    // Its check runs after the others.
    operator::WORKLOAD,
];

/// Mostly three replicas.
fn random_replicas(world: &World) -> i64 {
    random::pick(&[1, 1, 3, 3, 3, 3, 5]).max(world.settings.replicas_min).min(world.hosts().len()) as i64
}
