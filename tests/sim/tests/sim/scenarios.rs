//! Scripted faults in every permutation. `tests/cluster` runs one of each kind against real processes.
//!
//! The invariants hold throughout each scenario, and every stream is audited at its end.

mod crashes;
mod creation;
mod damage;
mod durability;
mod finished_changes;
mod partitions;
mod reads;
mod rejoins;
mod removals;
mod resize;
mod sleep;
mod slow_disks;
mod wal_tail;

use std::fmt::Debug;
use std::sync::Arc;

use anyhow::Result;

use crate::stream::{Mode, Stream, config};
use crate::world::{Crash, World};

/// A restarted node must have recovered within this time.
const RECOVERED_MS: u64 = 10_000;
/// The same for a replica that rejoins as a new member.
const REJOINED_MS: u64 = 30_000;
/// Writes must resume within this time of a leader's failure.
const RESUMED_MS: u64 = 5_000;

/// Runs `test` on a new cluster for each case. `HEADWATER_SIM_FIRST` varies the timing.
fn each<C: Copy + Debug>(
    hosts: usize,
    cases: impl IntoIterator<Item = C>,
    test: impl AsyncFn(&Arc<World>, C) -> Result<()>,
) {
    let mut failures = Vec::new();
    for (seed, case) in (crate::env_number("HEADWATER_SIM_FIRST", 1)..).zip(cases) {
        if let Err(error) = crate::run(seed, hosts, async |world| test(world, case).await) {
            failures.push(format!("case {case:?}: {error}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

fn pairs<A: Copy, B>(
    a: impl IntoIterator<Item = A>,
    b: impl IntoIterator<Item = B> + Clone,
) -> impl Iterator<Item = (A, B)> {
    a.into_iter().flat_map(move |a| b.clone().into_iter().map(move |b| (a, b)))
}

/// A healthy stream on the first hosts, with a publisher.
async fn loaded(world: &Arc<World>, mode: Mode, replicas: usize) -> Result<Arc<Stream>> {
    let stream = Stream::create(world, config(mode), 0..replicas);
    stream.start_publisher(100);
    world.until_healthy(RECOVERED_MS).await?;
    stream.until_progress(RESUMED_MS).await?;
    Ok(stream)
}

async fn crash_and_restart(world: &Arc<World>, host: usize, how: Crash) -> Result<()> {
    world.crash(host, how);
    world.run_for(500).await?;
    world.start(host)
}

/// Waits until the replica on `host` has stopped and reports `cause`.
async fn until_failed(stream: &Stream, host: usize, cause: &str) -> Result<()> {
    let reason = || stream.replica(host).filter(|replica| replica.is_stopped())?.report().phase_why;
    stream
        .world
        .until(15_000, "the replica reports its failure", || reason().is_some_and(|why| why.contains(cause)))
        .await
}
