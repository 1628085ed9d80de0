//! Work queues, push groups, dead letters, KV watchers, counters, TTLs and schedules under `kill -9` and power cuts.
//!
//! Each test runs all the applications at once in several durability settings, and checks them against ledgers that
//! the clients keep. Where `docs/durability.md` allows the fault to lose messages, the checks cover only what was
//! published after it. Replicas must end with equal digests in every setting.

mod counter;
mod dead_letters;
mod job_ledger;
mod kv;
mod queues;
mod replicas;
mod timers;
mod workers;
mod workload;

use std::collections::BTreeSet;
use std::io::Write as _;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use futures::future::try_join_all;
use headwater_cluster_tests::{Cause, Cluster, Durable, Loss, Mode, promise};

use self::workload::{Setup, Workload};
use crate::{is_long, run, run_on, sleep};

const NODES: usize = 3;
const DISK_BYTES: u64 = 1 << 30;
/// For every wait. About thirty streams recover at once, and a KV watcher may first have to miss two heartbeats.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Rounds of faults in the long form.
const LONG_ROUNDS: usize = 20;
/// Messages that each application must publish and consume before and after each fault.
const PROGRESS: usize = 5;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Victims {
    /// One node at a time, until every application has lost its leader.
    Leaders,
    All,
}

fn async_r3(mode: Mode) -> Durable {
    Durable { mode, async_flush: true, replicas: 3 }
}

fn sync_r3(mode: Mode) -> Durable {
    Durable { mode, async_flush: false, replicas: 3 }
}

fn r1(mode: Mode) -> Durable {
    Durable { mode, async_flush: false, replicas: 1 }
}

#[test]
fn survive_kill_of_each_leader() {
    let settings = [sync_r3(Mode::Always), async_r3(Mode::NoWait), r1(Mode::Always)];
    run(async |cluster| survive(cluster, Cause::Kill, Victims::Leaders, &settings).await);
}

#[test]
fn survive_kill_of_all_nodes_long() {
    let settings = [sync_r3(Mode::Interval), async_r3(Mode::NoWait), r1(Mode::Interval)];
    run(async |cluster| survive(cluster, Cause::Kill, Victims::All, &settings).await);
}

/// No stream here is in `always`, because its fsyncs of the shared WAL would protect the others.
#[test]
fn survive_power_cut_of_each_leader_long() {
    let settings = [async_r3(Mode::Interval), async_r3(Mode::NoWait)];
    run_on(Cluster::on_power_disks(NODES, DISK_BYTES), async |cluster| {
        survive(cluster, Cause::Power, Victims::Leaders, &settings).await
    });
}

#[test]
fn survive_power_cut_of_all_nodes() {
    let settings = [async_r3(Mode::Always), sync_r3(Mode::Always), r1(Mode::Always), r1(Mode::Interval)];
    run_on(Cluster::on_power_disks(NODES, DISK_BYTES), async |cluster| {
        survive(cluster, Cause::Power, Victims::All, &settings).await
    });
}

/// Snapshot marks are not fsynced, so only `kill -9` is sure to leave them.
#[test]
fn survive_replay_from_async_snapshots() {
    run(async |cluster| {
        let mut workloads = Box::pin(start(cluster, &[async_r3(Mode::Always)])).await?;
        // A checkpoint can overtake a snapshot just before the kill, which leaves nothing to verify.
        for kills in 0.. {
            let Some(replica) = replicas::not_yet_replayed(cluster, &workloads) else { break };
            ensure!(kills < 4, "{replica} has verified no snapshot in {kills} restarts");
            replicas::take_async_snapshots(cluster, &workloads).await?;
            Box::pin(round(cluster, &mut workloads, Cause::Kill, Victims::All)).await?;
        }
        finish(cluster, &workloads).await
    });
}

async fn survive(cluster: &mut Cluster, cause: Cause, victims: Victims, settings: &[Durable]) -> anyhow::Result<()> {
    let mut workloads = Box::pin(start(cluster, settings)).await?;
    for _ in 0..if is_long() { LONG_ROUNDS } else { 1 } {
        Box::pin(round(cluster, &mut workloads, cause, victims)).await?;
    }
    finish(cluster, &workloads).await
}

async fn finish(cluster: &mut Cluster, workloads: &[Workload]) -> anyhow::Result<()> {
    workloads.iter().for_each(Workload::stop);
    let (context, stopped) = (cluster.jetstream().await?, Instant::now());
    try_join_all(workloads.iter().map(|workload| workload.verify(&context))).await?;
    let published: usize = workloads.iter().map(Workload::published).sum();
    let _ = writeln!(std::io::stderr(), "{published} messages verified in {:.1?}", stopped.elapsed());
    if cluster.is_headwater() {
        Box::pin(replicas::stop_and_compare_digests(cluster)).await?;
    }
    Ok(())
}

async fn start(cluster: &mut Cluster, settings: &[Durable]) -> anyhow::Result<Vec<Workload>> {
    let mut workloads = Vec::new();
    for &durable in settings {
        let mut setup = Setup::new(cluster, durable).await?;
        workloads.push(queues::work_queue(&mut setup).await?);
        workloads.push(queues::interest(&mut setup).await?);
        workloads.push(dead_letters::start(&mut setup).await?);
        workloads.push(kv::start(&mut setup).await?);
        workloads.push(counter::start(&mut setup).await?);
        workloads.push(timers::ttls(&mut setup).await?);
        workloads.push(timers::schedules(&mut setup).await?);
    }
    workloads.iter().for_each(Workload::start);
    progress(cluster, &workloads).await?;
    Ok(workloads)
}

/// Injects faults until every application has lost its leader under load.
async fn round(
    cluster: &mut Cluster,
    workloads: &mut [Workload],
    cause: Cause,
    victims: Victims,
) -> anyhow::Result<()> {
    let retries = |workloads: &[Workload]| workloads.iter().map(Workload::retries).sum::<usize>();
    let retries_before = retries(workloads);
    let mut spared: BTreeSet<usize> = (0..workloads.len()).collect();
    while let Some(&next) = spared.first() {
        let mut leaders = Vec::new();
        for workload in workloads.iter() {
            leaders.push(cluster.leader_of(&workload.stream).await?);
        }
        let nodes = if victims == Victims::All { (0..NODES).collect() } else { vec![leaders[next]] };
        if victims == Victims::Leaders {
            // Frozen first, so that requests are sure to be in flight to it, however fast the failover is.
            cluster.pause(leaders[next])?;
            sleep(200).await;
        }
        match cause {
            Cause::Kill => nodes.iter().try_for_each(|&node| cluster.kill9(node))?,
            Cause::Power => cluster.cut_power(&nodes)?,
        }
        let died = Instant::now();
        workloads.iter().for_each(|workload| workload.set_padded(false));
        // Lets the clients read what the dead nodes had already sent.
        sleep(300).await;
        for (i, workload) in workloads.iter().enumerate().filter(|(i, _)| nodes.contains(&leaders[*i])) {
            workload.application.leader_died(died).with_context(|| workload.stream.clone())?;
            spared.remove(&i);
        }
        let interrupted = async |_: &mut Cluster| {
            ensure!(retries(workloads) > retries_before, "every publish succeeded at once");
            Ok(())
        };
        cluster.until(TIMEOUT, "a fault interrupts a publish", interrupted).await?;
        cluster.start_all().await?;
        cluster.wait_all_recovered(TIMEOUT).await?;
        progress(cluster, workloads).await?;
        for workload in workloads.iter_mut().filter(|w| promise(w.durable, cause, nodes.len()) != Loss::Nothing) {
            workload.allow_loss_so_far();
        }
    }
    progress(cluster, workloads).await
}

async fn progress(cluster: &mut Cluster, workloads: &[Workload]) -> anyhow::Result<()> {
    let before: Vec<_> = workloads.iter().map(|w| (w.published(), w.application.consumed())).collect();
    let advanced = async |_: &mut Cluster| {
        for (workload, &(published, consumed)) in workloads.iter().zip(&before) {
            let name = &workload.stream;
            ensure!(
                workload.published() >= published + PROGRESS,
                "{name} takes no publishes: {}",
                workload.last_error()
            );
            ensure!(workload.application.consumed() >= consumed.map(|n| n + PROGRESS), "{name} delivers nothing");
        }
        Ok(())
    };
    cluster.until(TIMEOUT, "every application makes progress", advanced).await
}
