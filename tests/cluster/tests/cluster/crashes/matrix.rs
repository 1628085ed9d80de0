//! Every kind of stream under a fault: {always, interval, noWait} × {async flush on, off} × {R1, R3, R5}, all at once
//! on five nodes. Losses are checked against `promise`, which is the table of `docs/durability.md`.

use std::io::Write as _;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use async_nats::jetstream;
use headwater_audit::{Ledger, Verifier, Way};
use headwater_cluster_tests::{Cause, Cluster, Durable, Load, LoadOptions, Loss, Mode, Moment, promise};

use crate::{permutations, run_on, sleep};

const NODES: usize = 5;
const DISK_BYTES: u64 = 1 << 30;
/// Time for eighteen streams to recover on five nodes that share two cores. Some replicas rejoin as new members.
const RECOVERED: Duration = Duration::from_secs(45);
/// Longer than the sync interval plus the check's slack, so that some messages are too old to be lost.
const UNDER_LOAD_MS: u64 = 4000;
/// Publishers of a stream that may lose messages stop retrying after this long, before its nodes restart.
const GIVE_UP: Duration = Duration::from_millis(1500);

/// One column of the matrix.
#[derive(Debug, Clone, Copy)]
struct Fault {
    name: &'static str,
    cause: Cause,
    victims: &'static [usize],
    /// A node that is paused halfway through the load, and restarts first. Publishing to `always` streams stops at that
    /// point, because their fsyncs of the shared WAL would protect the other streams.
    laggard: Option<usize>,
}

/// How many of a stream's `replicas` must be among the `victims` for the fault to mean the same to the stream as to the
/// cluster: a majority if a majority of the nodes fails, and otherwise one.
fn hits(replicas: usize, victims: usize) -> usize {
    if 2 * victims > NODES { replicas / 2 + 1 } else { 1 }
}

struct Cell {
    name: String,
    durable: Durable,
    promised: Loss,
    ledger: Ledger,
    load: Option<Load>,
}

fn cells() -> impl Iterator<Item = Durable> {
    Mode::ALL.into_iter().flat_map(|mode| {
        [true, false]
            .into_iter()
            .flat_map(move |async_flush| [1, 3, 5].map(|replicas| Durable { mode, async_flush, replicas }))
    })
}

/// Creates a stream whose replicas the fault hits, and returns its name and how many it hits. The server places
/// replicas on the least loaded nodes, so wrongly placed streams are kept, in `elsewhere`, until all are created.
async fn create(
    cluster: &mut Cluster,
    name: &str,
    durable: Durable,
    fault: Fault,
    elsewhere: &mut Vec<String>,
) -> anyhow::Result<(String, usize)> {
    let wanted = hits(durable.replicas, fault.victims.len());
    for attempt in 0..4 * NODES {
        let name = format!("{name}-{attempt}");
        cluster.create_stream(Cluster::durable_config(&name, durable)).await?;
        let info = cluster.stream_info(&name).await?;
        let members = cluster.members(&info);
        ensure!(members.len() == durable.replicas, "{name} is on {members:?}");
        let hit = members.iter().filter(|node| fault.victims.contains(node)).count();
        // An R1 stream on the paused node could acknowledge nothing. A replicated stream must have a replica there.
        let asleep = durable.replicas == 1 && fault.laggard.is_some_and(|laggard| members.contains(&laggard));
        let behind = fault.laggard.is_none_or(|laggard| members.contains(&laggard)) || durable.replicas == 1;
        if hit >= wanted && !asleep && behind {
            return Ok((name, hit));
        }
        elsewhere.push(name);
    }
    anyhow::bail!("{name}: never placed on {wanted} of {:?}", fault.victims)
}

/// Injects one fault under all streams. Each must lose no more than its settings allow, and then take new messages.
async fn inject(cluster: &mut Cluster, fault: Fault) -> anyhow::Result<String> {
    let began = Instant::now();
    let (mut all, mut elsewhere) = (Vec::new(), Vec::new());
    for durable in cells() {
        let flush = if durable.async_flush { "async" } else { "sync" };
        let name = format!("{}-{flush}-R{}", durable.mode.name(), durable.replicas);
        let (name, hit) = create(cluster, &name, durable, fault, &mut elsewhere).await?;
        let promised = promise(durable, fault.cause, hit);
        all.push(Cell { ledger: Ledger::named(&name), name, durable, promised, load: None });
    }
    let context = cluster.jetstream().await?;
    for name in elsewhere {
        context.delete_stream(name).await?;
    }
    for cell in &mut all {
        let mut options = LoadOptions::on(&cell.name).publishers(1).rate(40.0);
        if cell.promised != Loss::Nothing {
            options = options.give_up(GIVE_UP);
        }
        cell.load = Some(Load::start(cluster, &cell.name, &cell.ledger, options).await?);
    }
    let created = began.elapsed();
    sleep(UNDER_LOAD_MS / 2).await;
    if let Some(laggard) = fault.laggard {
        for cell in all.iter_mut().filter(|cell| cell.durable.mode == Mode::Always) {
            finish(cell).await?;
        }
        cluster.pause(laggard)?;
    }
    sleep(UNDER_LOAD_MS / 2).await;
    let (cut, injected) = (Moment::now(), Instant::now());
    match fault.cause {
        Cause::Kill => fault.victims.iter().try_for_each(|node| cluster.kill9(*node))?,
        Cause::Power => cluster.cut_power(fault.victims)?,
    }
    for cell in all.iter_mut().filter(|cell| cell.promised != Loss::Nothing) {
        finish(cell).await?;
    }
    // The lagging node restarts first.
    if let Some(laggard) = fault.laggard {
        cluster.restart(laggard)?;
        sleep(500).await;
    }
    cluster.start_all().await?;
    cluster.wait_all_recovered(RECOVERED).await?;
    let recovered = injected.elapsed();
    for cell in &mut all {
        finish(cell).await?;
    }
    let (mut acknowledged, mut lost) = (0, 0);
    let (judged, ways) = (Instant::now(), [Way::DirectBatch]);
    for cell in &all {
        let Cell { name, durable, promised, ledger, .. } = cell;
        // The threshold is low, because a paused leader or an election stalls part of the load.
        ensure!(ledger.confirmed() > UNDER_LOAD_MS / 200, "{name}: only {} acknowledged", ledger.confirmed());
        acknowledged += ledger.confirmed();
        let verdict = cluster.judge(Verifier::new().ways(&ways), name, ledger, *promised, cut).await;
        lost += verdict.with_context(|| format!("{}, {durable:?}", fault.name))?;
        check_next_sequence(cluster, &context, name).await?;
        context.delete_stream(name).await?;
    }
    Ok(format!(
        "{}: 18 streams, {acknowledged} acknowledged, {lost} lost as promised; created in {:.1} s, \
         recovered {:.1} s after the fault, read in {:.1} s",
        fault.name,
        created.as_secs_f64(),
        recovered.as_secs_f64(),
        judged.elapsed().as_secs_f64()
    ))
}

async fn finish(cell: &mut Cell) -> anyhow::Result<()> {
    if let Some(load) = cell.load.take() {
        load.finish().await?;
    }
    Ok(())
}

/// Checks that one more message gets the next sequence.
async fn check_next_sequence(cluster: &mut Cluster, context: &jetstream::Context, name: &str) -> anyhow::Result<()> {
    let last = cluster.stream_info(name).await?.state.last_sequence;
    let ack = context.publish(format!("{name}.again"), "x".into()).await?.await?;
    ensure!(ack.sequence == last + 1, "{name}: sequence {} after {last}", ack.sequence);
    Ok(())
}

/// `make sweep` runs all of them, as the simulator does.
const FAULTS: [Fault; 6] = [
    Fault { name: "power of all, one behind", cause: Cause::Power, victims: &[0, 1, 2, 3, 4], laggard: Some(4) },
    Fault { name: "power of one", cause: Cause::Power, victims: &[1], laggard: None },
    Fault { name: "power of all", cause: Cause::Power, victims: &[0, 1, 2, 3, 4], laggard: None },
    Fault { name: "power of a majority", cause: Cause::Power, victims: &[1, 2, 3], laggard: None },
    Fault { name: "kill one", cause: Cause::Kill, victims: &[0], laggard: None },
    Fault { name: "kill all", cause: Cause::Kill, victims: &[0, 1, 2, 3, 4], laggard: None },
];

#[test]
fn every_mode_loses_no_more_than_its_promise_allows() {
    for fault in permutations(1, FAULTS) {
        run_on(Cluster::on_power_disks(NODES, DISK_BYTES), async |cluster| {
            let summary = inject(cluster, fault).await.context(fault.name)?;
            let _shown_or_not = writeln!(std::io::stderr(), "{summary}");
            Ok(())
        });
    }
}
