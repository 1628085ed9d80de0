//! Random runs. `make sim SEEDS=n FIRST=s` runs more of them, and a failure names its seed.

use std::sync::Arc;

use anyhow::Result;
use headwater_protocol::api::stream_config::Retention;
use headwater_sim::random;

use crate::faults::{KINDS, Nemesis, partition};
use crate::invariants::CONSUMERS;
use crate::journal::{Counts, Report};
use crate::stream::{ALWAYS, MODES, Stream, config, set_max_age};
use crate::world::{Crash, HEAL_MS, World};
use crate::{env_number, run};

const SEEDS: u64 = 100;
const FAULTS_MS: u64 = 30_000;

/// What a full run must have exercised, besides every kind of fault.
const EFFECTS: [&str; 21] = [
    "voter-struck",
    "seen-between-slices",
    "write-lost",
    "write-duplicated",
    "snapshot",
    "log-purged",
    "rejoined",
    "resumed",
    "suffix-lost",
    "replicas-changed",
    "became-r1",
    "durability-granted",
    "redelivered",
    "ack-confirmed",
    "removed-by-purge",
    "removed-by-delete",
    "removed-by-limit",
    "removed-by-subject-limit",
    "removed-by-age",
    "removed-from-work-queue",
    "removed-without-interest",
];

/// A stream with a random configuration, under load.
async fn loaded_stream(world: &Arc<World>) -> Result<Arc<Stream>> {
    let mut config = config(if random::one_in(4) { ALWAYS } else { random::pick(&MODES) });
    let [a, b, both] = CONSUMERS;
    let (retention, consumers) = match random::below(4) {
        0 => (Retention::Limits, vec![]),
        1 => (Retention::Limits, vec![both]),
        2 => (Retention::Interest, vec![a, both]),
        _ => (Retention::WorkQueue, vec![a, b]),
    };
    config.retention = retention;
    if random::one_in(5) {
        set_max_age(&mut config, 5000);
    }
    let stream = Stream::create(world, config, world.hosts());
    consumers.iter().for_each(|name| stream.start_consumer(name));
    (0..3).for_each(|_| stream.start_publisher(400));
    stream.start_remover();
    stream.until_progress(HEAL_MS).await?;
    Ok(stream)
}

fn cluster(seed: u64) -> Result<Report> {
    run(seed, if seed.is_multiple_of(3) { 5 } else { 3 }, async |world| {
        world.hosts().for_each(|host| world.set_clock(host, random::below(1500)));
        let stream = loaded_stream(world).await?;
        Nemesis::new(&stream).run_for(FAULTS_MS).await?;
        world.journal.count("write-lost", world.net.lost_count());
        world.journal.count("write-duplicated", world.net.duplicated_count());
        stream.stop_load();
        stream.start_publisher(400);
        world.heal();
        world.net.restore();
        world.synchronize_clocks();
        // A node that got a stop request while it was paused begins its shutdown here.
        world.run_for(10).await?;
        // Without a final crash, a replica that is stuck cannot hide behind a restart.
        let crashes_all = random::one_in(2);
        for host in world.hosts() {
            world.host(host).sync_ms = 0;
            if crashes_all || world.node(host).is_none_or(|node| node.is_stopping()) || world.host(host).is_faulty {
                world.crash(host, Crash::Power);
            }
        }
        world.start_all()?;
        world.until_healthy(HEAL_MS).await?;
        // A leader that is cut off briefly continues afterwards.
        partition(world, &[stream.leader()?], false);
        world.run_for(1500 + random::below(1000)).await?;
        world.heal();
        (0..2).for_each(|_| stream.start_publisher(100));
        stream.until_progress(12_000).await?;
        world.audit().await?;
        // The final audit then reads what the disks hold.
        world.crash_all(Crash::Power);
        world.start_all()
    })
}

/// An R1 stream whose node crashes often, including right after an answer (I-5).
fn r1(seed: u64) -> Result<Report> {
    run(seed, 1, async |world| {
        loaded_stream(world).await?;
        for _ in 0..20 {
            world.host(0).sync_ms = random::pick(&[0, 0, 100]);
            world.run_for(random::below(1200)).await?;
            world.crash(0, random::pick(&[Crash::Kill, Crash::Power]));
            world.start(0)?;
        }
        Ok(())
    })
}

/// Runs the seeds that the environment names, and checks that they exercised what is `expected`.
#[expect(clippy::print_stdout, reason = "the totals show what the seeds exercised")]
fn each_seed(run: fn(u64) -> Result<Report>, expected: impl IntoIterator<Item = &'static str>) {
    let (first, count) = (env_number("HEADWATER_SIM_FIRST", 1), env_number("HEADWATER_SIM_SEEDS", SEEDS));
    assert!(count > 0, "HEADWATER_SIM_SEEDS=0 would test nothing");
    let (mut total, mut failures) = (Counts::new(), Vec::new());
    for seed in first..first + count {
        match run(seed) {
            Ok(report) => report.counts.into_iter().for_each(|(kind, count)| *total.entry(kind).or_default() += count),
            Err(error) => failures.push(format!("seed {seed}: {error}again: make sim FIRST={seed} SEEDS=1")),
        }
    }
    println!("seeds {first} to {}: {total:?}", first + count - 1);
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
    // A replay of a few seeds need not meet every fault, nor need each of the many batches of `make sim`.
    if first == 1 && count >= SEEDS {
        let minimums = expected.into_iter().map(|kind| (kind, count / 10)).chain([("acknowledged", count * 10)]);
        let rare: Vec<_> =
            minimums.filter(|(kind, least)| total.get(kind).is_none_or(|n| (*n as u64) < *least)).collect();
        assert!(rare.is_empty(), "the seeds missed these minimums: {rare:?}");
    }
}

#[test]
fn invariants_hold_in_a_cluster() {
    each_seed(cluster, KINDS.map(|(kind, _)| kind).into_iter().chain(EFFECTS));
}

#[test]
fn invariants_hold_in_an_r1_stream() {
    each_seed(r1, ["suffix-lost", "ack-confirmed", "removed-by-purge", "removed-by-delete"]);
}

#[test]
fn a_seed_replays() {
    for seed in 1..=6 {
        assert_eq!(cluster(seed).unwrap(), cluster(seed).unwrap(), "seed {seed}");
    }
}
