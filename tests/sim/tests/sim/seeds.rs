//! Random runs. `make sim SEEDS=n FIRST=s` runs more of them, and a failure names its seed.

use std::ops::Range;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use futures::future::try_join_all;
use headwater_sim::random;

use crate::faults::{FAULTS, FAULTS_VARIABLE, Nemesis, partition};
use crate::journal::{Counts, Report};
use crate::status::{self, Status};
use crate::workloads::{WORKLOADS, Workload};
use crate::world::{Crash, HEAL_MS, Settings};
use crate::{env_number, run};

const SEEDS: u64 = 100;
const WORKLOADS_VARIABLE: &str = "HEADWATER_SIM_WORKLOADS";
/// How long a run injects faults. Later faults can repair what earlier ones broke, so many runs are short.
const FAULTS_MS: [u64; 4] = [6000, 12_000, 12_000, 30_000];

/// What a full run must have exercised, besides every kind of fault and the effects of every workload.
const EFFECTS: &[&str] = &[
    "bootstrap-disturbed",
    "voter-struck",
    "seen-between-slices",
    "write-lost",
    "write-duplicated",
    "written-during-fsync",
    "log-purged",
    "snapshot",
    "rejoined",
    "resumed",
    "durability-granted",
    "suffix-lost",
    "interval-at-risk",
    "interval-lost",
    "replicas-changed",
    "became-r1",
    "node-added",
    "node-left",
    "node-left-under-faults",
    "r1-drained",
    "in-memory-drained",
    "drain-cancelled",
    "disk-failed",
    "rival-struck",
    "outage-swapped",
];
/// What fewer than 6 seeds of 100 have, so that only a long run is sure to exercise it. `tests/sim/run` checks that.
const RARE: &[&str] = &[
    "batch-incomplete",
    "block-bit-flipped",
    "in-memory-drained",
    "interval-lost",
    "kv-deposed-leader-asked",
    "letter-expired",
    "letter-max-bytes",
    "letter-max-msgs",
    "letter-max-msgs-per-subject",
    "letters-stopped-publish",
    "loss-reported",
    "memory-regrouped",
    "outage-swapped",
    "removed-by-subject-limit",
    "retention-change",
    "stale-step-refused",
];

fn settings() -> Settings {
    let hosts = random::pick(&[1, 3, 3, 3, 3, 3, 5, 5]);
    Settings {
        replicas_min: random::pick(&[1, 1, 3]),
        balances: random::one_in(2),
        disturbs_bootstrap: random::one_in(3),
        scrub_every_s: 10,
        // A node follows a clock that is up to a second ahead of its peers'.
        skew_ms: 1500,
        ..Settings::quiet(hosts)
    }
}

/// The workloads in a list such as `kv,queue`.
fn named(names: &str) -> Vec<Workload> {
    let all = Vec::from_iter(WORKLOADS.iter().map(|workload| workload.name)).join(", ");
    let find = |name: &str| {
        let found = WORKLOADS.iter().find(|workload| workload.name == name);
        *found.unwrap_or_else(|| panic!("{WORKLOADS_VARIABLE}: no workload is named {name:?}; choose from {all}"))
    };
    names.split(',').map(find).collect()
}

/// The seeds take the pairs of workloads in turn, so that each gets its share of any hundred. The third one is random,
/// and often `messages`.
fn workloads_of(seed: u64) -> Vec<Workload> {
    let count = WORKLOADS.len() as u64;
    let pair = [seed % count, (seed % count + seed / count) % count];
    let mut names = Vec::from(pair.map(|at| WORKLOADS[at as usize].name));
    names.push(if random::one_in(2) { "messages" } else { random::pick(WORKLOADS).name });
    WORKLOADS.iter().copied().filter(|workload| names.contains(&workload.name)).collect()
}

/// One run, of the workloads in `names` or else of the seed's own.
fn cluster(seed: u64, names: Option<&str>) -> Result<Report> {
    run(seed, settings, async |world| {
        world.hosts().for_each(|host| world.set_clock(host, random::below(500) as i64));
        let mut checks = Vec::new();
        for workload in names.map_or_else(|| workloads_of(seed), named) {
            world.journal.event("workload", workload.name);
            checks.push((workload.name, (workload.start)(Arc::clone(world)).await.context(workload.name)?));
        }
        let status = Status::start(world);
        let mut nemesis = Nemesis::new(world);
        nemesis.run_for(random::pick(&FAULTS_MS)).await?;
        nemesis.heal().await?;
        // Recovery must also have left the nodes able to survive an ordinary fault.
        partition(world, &[world.random_host()], false);
        world.run_for(1500 + random::below(1000)).await?;
        world.heal();
        world.until_healthy(HEAL_MS).await?;
        status.check_serving().await?;
        // The operator's check restarts every node, and the others need them up.
        let last = checks.pop_if(|(name, _)| *name == "operator");
        for checks in [checks, Vec::from_iter(last)] {
            try_join_all(checks.into_iter().map(async |(name, check)| check.await.context(name))).await?;
        }
        status.finish().await.context("status")?;
        world.audit().await?;
        // The final audit then reads what the disks hold.
        world.crash_all(Crash::Power);
        world.start_all();
        Ok(())
    })
}

/// Returns in how many of the runs each thing happened, and their failures.
fn run_seeds(seeds: Range<u64>, names: Option<&str>) -> (Counts, Vec<String>) {
    let (mut total, mut failures) = (Counts::new(), Vec::new());
    let assignment = |name| Some(format!("{name}={} ", std::env::var(name).ok()?));
    let variables = String::from_iter([WORKLOADS_VARIABLE, FAULTS_VARIABLE].into_iter().filter_map(assignment));
    for seed in seeds {
        match cluster(seed, names) {
            Ok(report) => report.counts.into_iter().for_each(|(kind, n)| *total.entry(kind).or_default() += n.min(1)),
            Err(error) => failures.push(format!("seed {seed}: {error}again: {variables}make sim FIRST={seed} SEEDS=1")),
        }
    }
    (total, failures)
}

fn assert_exercised(total: &Counts, kinds: &[&'static str]) {
    let missing = Vec::from_iter(kinds.iter().filter(|kind| total.get(**kind).is_none_or(|seeds| *seeds == 0)));
    assert!(missing.is_empty(), "no seed had these: {missing:?}");
}

#[test]
fn invariants_hold_under_random_faults() {
    let (first, count) = (env_number("HEADWATER_SIM_FIRST", 1), env_number("HEADWATER_SIM_SEEDS", SEEDS));
    assert!(count > 0, "HEADWATER_SIM_SEEDS=0 would test nothing");
    let names = std::env::var(WORKLOADS_VARIABLE).ok();
    let (total, failures) = run_seeds(first..first + count, names.as_deref());
    let workloads = names.as_deref().map_or_else(|| WORKLOADS.to_vec(), named);
    let mut expected = Vec::from_iter(workloads.iter().flat_map(|workload| workload.effects).copied());
    if names.is_none() {
        expected.extend(FAULTS.iter().map(|fault| fault.name));
        expected.extend(EFFECTS.iter().chain(status::EFFECTS).copied());
    }
    for kind in &expected {
        println!("seeds with {kind} {}", total.get(*kind).unwrap_or(&0));
    }
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
    // Only the first batch is held to this, because among hundreds of batches one would be unlucky.
    if first == 1 && count >= SEEDS && std::env::var_os(FAULTS_VARIABLE).is_none() {
        expected.retain(|kind| !RARE.contains(kind));
        assert_exercised(&total, &expected);
    }
}

#[test]
fn a_seed_replays() {
    let names = std::env::var(WORKLOADS_VARIABLE).ok();
    // Between them, these have every workload.
    let count = WORKLOADS.len() as u64;
    for seed in (count..2 * count).step_by(2) {
        assert_eq!(cluster(seed, names.as_deref()).unwrap(), cluster(seed, names.as_deref()).unwrap(), "seed {seed}");
    }
}
