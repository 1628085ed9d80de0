//! Scripted faults in their permutations. `tests/cluster` runs one of each kind against real processes.
//!
//! The invariants hold throughout each scenario, and every stream is audited at its end.

mod carried_pulls;
mod catch_up;
mod cold_history;
mod crashes;
mod creation;
mod damage;
mod deletions;
mod drains;
mod durability;
mod evacuation;
mod failover;
mod finished_changes;
mod gray_failures;
mod keys;
mod letters;
mod loss_records;
mod loss_reports;
mod lost_answers;
mod memory;
mod memory_status;
mod partitions;
mod puller;
mod reads;
mod refills;
mod rejoins;
mod relays;
mod removals;
mod renewed_pulls;
mod requests_in_doubt;
mod resize;
mod restores;
mod salvage;
mod sleep;
mod slow_disks;
mod slow_streams;
mod steady_load;
mod stops;
mod transfers;
mod unreadable_config;
mod wal_tail;

use std::fmt::Debug;
use std::sync::Arc;

use anyhow::Result;
use headwater_core::durability::SyncMode;
use headwater_core::ids::RaftNodeId;
use headwater_sim::random;
use serde_json::json;

use crate::stream::{Mode, Stream, config};
use crate::world::{Crash, Settings, World, name_of};

/// A restarted node must have recovered within this time.
const RECOVERED_MS: u64 = 10_000;
/// The same for a replica that rejoins as a new member.
const REJOINED_MS: u64 = 30_000;
/// Writes must resume within this time of a leader's failure.
const RESUMED_MS: u64 = 5_000;

/// Runs `test` on a new cluster for each case. `HEADWATER_SIM_FIRST` varies the timing.
fn each<C: Copy + Debug + Sync>(
    hosts: usize,
    cases: impl IntoIterator<Item = C>,
    test: impl AsyncFn(&Arc<World>, C) -> Result<()> + Sync,
) {
    each_with(|| Settings::quiet(hosts), cases, test);
}

fn each_with<C: Copy + Debug + Sync>(
    settings: impl Fn() -> Settings + Sync,
    cases: impl IntoIterator<Item = C>,
    test: impl AsyncFn(&Arc<World>, C) -> Result<()> + Sync,
) {
    let mut failures = Vec::new();
    for (seed, case) in (crate::env_number("HEADWATER_SIM_FIRST", 1)..).zip(cases) {
        if let Err(error) = crate::run(seed, &settings, async |world| test(world, case).await) {
            failures.push(format!("case {case:?}: {error}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// Every `step`th case of a slow scenario, or all of them with `HEADWATER_LONG=1`.
fn sample<C>(step: usize, cases: impl IntoIterator<Item = C>) -> impl Iterator<Item = C> {
    cases.into_iter().step_by(if std::env::var_os("HEADWATER_LONG").is_some() { 1 } else { step })
}

fn pairs<A: Copy, B>(
    a: impl IntoIterator<Item = A>,
    b: impl IntoIterator<Item = B> + Clone,
) -> impl Iterator<Item = (A, B)> {
    a.into_iter().flat_map(move |a| b.clone().into_iter().map(move |b| (a, b)))
}

fn can_lose((sync, _): Mode, how: Crash) -> bool {
    sync == SyncMode::NoWait || (sync, how) == (SyncMode::Interval, Crash::Power)
}

fn reports_loss(stream: &Stream) -> bool {
    stream.replicas().any(|(_, replica)| !replica.report().losses.is_empty())
}

fn random_id() -> RaftNodeId {
    RaftNodeId::new(random::next() >> 12 | 1)
}

/// A healthy stream on the first hosts, with a publisher.
async fn loaded(world: &Arc<World>, mode: Mode, replicas: usize) -> Result<Arc<Stream>> {
    let stream = Stream::create(world, config(mode), 0..replicas).await?;
    stream.start_publisher(100);
    world.until_healthy(RECOVERED_MS).await?;
    stream.until_progress(RESUMED_MS).await?;
    Ok(stream)
}

async fn crash_and_restart(world: &Arc<World>, host: usize, how: Crash) -> Result<()> {
    world.crash(host, how);
    world.run_for(500).await?;
    world.start(host);
    Ok(())
}

/// Makes the replica on `host` the leader, as an administrator does.
async fn transfer(stream: &Stream, host: usize) -> Result<()> {
    let leads = || stream.leader().is_ok_and(|leader| leader == host);
    if !leads() {
        let request = json!({"placement": {"preferred": name_of(host)}});
        stream.client.api_until_done(&format!("STREAM.LEADER.STEPDOWN.{}", stream.name), &request).await?;
    }
    stream.world.until(RESUMED_MS, "the preferred replica leads", leads).await
}

/// Waits until the replica on `host` has stopped and reports `cause`.
async fn until_failed(stream: &Stream, host: usize, cause: &str) -> Result<()> {
    let reason = || stream.replica(host).filter(|replica| replica.is_stopped())?.report().phase_why;
    stream
        .world
        .until(15_000, "the replica reports its failure", || reason().is_some_and(|why| why.contains(cause)))
        .await
}
