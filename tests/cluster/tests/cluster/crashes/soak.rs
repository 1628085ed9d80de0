//! Random kills and power cuts under load. `make soak` does as many as requested.

use std::io::Write as _;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use headwater_audit::{Ledger, Verifier, Way};
use headwater_cluster_tests::{Cause, Cluster, DIRECT_VIEWS, Durable, Load, LoadOptions, Mode, Moment, promise};

use crate::{run_on, sleep};

const DISK_BYTES: u64 = 1 << 30;
/// After each fault, all nodes must recover within this time of the last restart.
const RECOVERED: Duration = Duration::from_secs(30);
/// Publishers of a stream that may lose messages stop retrying after this long.
const GIVE_UP: Duration = Duration::from_millis(1500);
/// Faults between two audits. Each audit has its own stream and ledger.
const CYCLES_PER_AUDIT: u32 = 10;

/// SplitMix64. A seed reproduces the faults, but not their exact timing.
struct Rng(u64);

impl Rng {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) % bound
    }

    /// `count` distinct nodes, in random order.
    fn nodes(&mut self, count: u64) -> Vec<usize> {
        let mut all = vec![0, 1, 2];
        let mut taken = Vec::new();
        for _ in 0..count {
            taken.push(all.remove(self.below(all.len() as u64) as usize));
        }
        taken
    }
}

fn number(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

fn cycles() -> u64 {
    number("HEADWATER_SOAK_CYCLES", 4)
}

/// The number of rounds of [`CYCLES_PER_AUDIT`] cycles.
pub(crate) fn rounds() -> u32 {
    u32::try_from(cycles()).unwrap_or(u32::MAX) / CYCLES_PER_AUDIT
}

/// Running totals.
#[derive(Default)]
struct Totals {
    cycles: u64,
    kills: u64,
    power_cuts: u64,
    acknowledged: u64,
    /// Acknowledged by streams in `interval` and `noWait`.
    weak_acknowledged: u64,
    weak_lost: u64,
}

/// A fault that has happened. Its nodes are down.
struct Fault {
    what: String,
    cause: Cause,
    nodes: Vec<usize>,
    at: Moment,
}

async fn inject(cluster: &mut Cluster, rng: &mut Rng, totals: &mut Totals) -> anyhow::Result<Fault> {
    let count = 1 + rng.below(3);
    let nodes = rng.nodes(count);
    let (mut at, mut cause) = (Moment::now(), Cause::Kill);
    let what = match rng.below(3) {
        0 => {
            cluster.cut_power(&nodes)?;
            cause = Cause::Power;
            totals.power_cuts += count;
            "power of"
        }
        1 => {
            for node in &nodes {
                cluster.kill9(*node)?;
            }
            totals.kills += count;
            "kill -9"
        }
        _ => {
            for node in &nodes {
                cluster.pause(*node)?;
            }
            // Longer than an election takes.
            sleep(1500 + rng.below(1000)).await;
            at = Moment::now();
            for node in &nodes {
                cluster.kill9(*node)?;
            }
            totals.kills += count;
            "pause and kill -9"
        }
    };
    let names: Vec<_> = nodes.iter().map(|node| format!("n{}", node + 1)).collect();
    Ok(Fault { what: format!("{what} {}", names.join(",")), cause, nodes, at })
}

async fn start_again(cluster: &mut Cluster, rng: &mut Rng, nodes: &[usize]) -> anyhow::Result<()> {
    sleep(rng.below(800)).await;
    for node in rng.nodes(3).into_iter().filter(|node| nodes.contains(node)) {
        cluster.restart(node)?;
        sleep(rng.below(200)).await;
    }
    Ok(())
}

/// A stream that may lose messages, used for a single fault. Its loss can be measured only if publishing stops at the
/// fault.
struct Weak {
    name: String,
    durable: Durable,
    ledger: Ledger,
    load: Option<Load>,
}

impl Weak {
    /// The settings rotate with the cycle number.
    async fn start(cluster: &mut Cluster, cycle: u64) -> anyhow::Result<Weak> {
        let mode = if cycle.is_multiple_of(2) { Mode::Interval } else { Mode::NoWait };
        let durable = Durable { mode, async_flush: (cycle / 2).is_multiple_of(2), replicas: 3 };
        let name = format!("WEAK{cycle}");
        cluster.create_stream(Cluster::durable_config(&name, durable)).await?;
        let ledger = Ledger::named(&name);
        let options = LoadOptions::on(&name).rate(250.0).size(8192).give_up(GIVE_UP);
        let load = Some(Load::start(cluster, &name, &ledger, options).await?);
        Ok(Weak { name, durable, ledger, load })
    }

    async fn end_load(&mut self) -> anyhow::Result<()> {
        match self.load.take() {
            Some(load) => load.finish().await.map(drop),
            None => Ok(()),
        }
    }

    async fn judge(self, cluster: &mut Cluster, fault: &Fault, totals: &mut Totals) -> anyhow::Result<()> {
        let Weak { name, durable, ledger, .. } = self;
        let allowed = promise(durable, fault.cause, fault.nodes.len());
        let verifier = Verifier::new().ways(&[Way::DirectBatch]);
        let lost = cluster.judge(verifier, &name, &ledger, allowed, fault.at).await;
        totals.weak_lost += lost.with_context(|| format!("{}, {durable:?}", fault.what))?;
        totals.weak_acknowledged += ledger.confirmed();
        Ok(cluster.jetstream().await?.delete_stream(&name).await.map(drop)?)
    }
}

/// Injects one fault under load, waits until every node has recovered, and returns the fault.
async fn cycle(
    cluster: &mut Cluster,
    rng: &mut Rng,
    totals: &mut Totals,
    weak: Option<&mut Weak>,
) -> anyhow::Result<Fault> {
    totals.cycles += 1;
    // Time for a checkpoint or two between faults.
    sleep(if weak.is_some() { 2000 } else { 500 } + rng.below(1500)).await;
    let fault = inject(cluster, rng, totals).await?;
    if let Some(weak) = weak {
        weak.end_load().await?;
    }
    start_again(cluster, rng, &fault.nodes).await?;
    let again = Instant::now();
    let (nth, what) = (totals.cycles, &fault.what);
    cluster.wait_all_recovered(RECOVERED).await.with_context(|| format!("cycle {nth}: {what}"))?;
    let seconds = again.elapsed().as_secs_f64();
    let _shown_or_not = writeln!(std::io::stderr(), "cycle {nth}: {what}; recovered {seconds:.1} s later");
    Ok(fault)
}

/// While the Raft log is purged repeatedly, `always` loses no acknowledged message, whichever nodes are killed or lose
/// power and in whatever order they return. Streams in `interval` and `noWait`, a new one for each fault, lose no more
/// than their mode allows. The two kinds alternate, because fsyncs of the shared WAL for `always` would protect the
/// others.
#[test]
fn soak() {
    let (cycles, seed) = (cycles(), number("HEADWATER_SOAK_SEED", 1));
    run_on(Cluster::on_power_disks(3, DISK_BYTES), async |cluster| {
        let (mut rng, mut totals, started) = (Rng(seed), Totals::default(), Instant::now());
        let turn = u64::from(CYCLES_PER_AUDIT).min(cycles.div_ceil(2));
        while totals.cycles < cycles {
            let name = format!("SOAK{}", totals.cycles);
            cluster.create_stream(Cluster::stream_config(&name, 3)).await?;
            let ledger = Ledger::named(&name);
            // 4 MiB a second and replica: a checkpoint every two seconds.
            let options = LoadOptions::on(&name).rate(250.0).size(8192);
            let load = Load::start(cluster, &name, &ledger, options).await?;
            for _ in 0..turn.min(cycles - totals.cycles) {
                cycle(cluster, &mut rng, &mut totals, None).await?;
            }
            load.finish().await?;
            cluster.wait_replicas(&name).await?;
            cluster.audit_with(Verifier::new().ways(&DIRECT_VIEWS), &name, &ledger).await.context("the audit")?;
            totals.acknowledged += ledger.confirmed();
            cluster.jetstream().await?.delete_stream(&name).await?;
            for _ in 0..turn.min(cycles - totals.cycles) {
                let mut weak = Weak::start(cluster, totals.cycles).await?;
                let fault = cycle(cluster, &mut rng, &mut totals, Some(&mut weak)).await?;
                weak.judge(cluster, &fault, &mut totals).await?;
            }
        }
        let _shown_or_not = writeln!(
            std::io::stderr(),
            "soak: seed {seed}, {cycles} cycles, {} kill -9, {} power cuts, {} acknowledged in always, 0 lost; \
             {} in interval and noWait, {} lost as promised; {:.0} s",
            totals.kills,
            totals.power_cuts,
            totals.acknowledged,
            totals.weak_acknowledged,
            totals.weak_lost,
            started.elapsed().as_secs_f64()
        );
        Ok(())
    });
}
