//! `make floods`: three nodes, each in a memory cgroup, are flooded until they reject. None may be OOM-killed, and
//! everything acknowledged must survive a crash of all nodes and the loss of one node's store.
//!
//! `ONLY` selects parts and `LIMIT_MIB` sets the limit. `STREAMS` and `BUSY_KIB` size the part `idle`.

mod flood;
mod ledger;

use std::io::Write as _;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use async_nats::Request;
use bytes::Bytes;
use flood::{Item, create_stream};
use futures::future::try_join_all;
use headwater_cluster_tests::{Cgroup, CgroupParent, Cluster};
use ledger::{Ledger, STREAM, api, ask, read_batch};
use serde_json::json;

const PARTS: [&str; 6] = ["subjects", "ids", "streams", "consumers", "readers", "idle"];
const PART_TIMEOUT: Duration = Duration::from_secs(3600);
const STEP_TIMEOUT: Duration = Duration::from_secs(180);
/// High enough that only idleness, never pressure, shrinks the caches.
const IDLE_LIMIT: u64 = 4 << 30;
const IDLE_TIME: Duration = Duration::from_secs(30);
const SETTLED_BYTES_PER_STREAM: u64 = 4 << 10;
const IDLE_EXTRA_MAX: u64 = 128 << 20;

fn main() -> anyhow::Result<()> {
    std::env::var("HEADWATER_BIN").context("HEADWATER_BIN must name the binary")?;
    let only = std::env::var("ONLY").unwrap_or_default();
    let parts = if only.is_empty() { PARTS.to_vec() } else { only.split(',').collect() };
    ensure!(parts.iter().all(|part| PARTS.contains(part)), "ONLY={only}: the parts are {PARTS:?}");
    let (parent, limit) = (CgroupParent::open()?, number("LIMIT_MIB", 256)? << 20);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    for part in parts {
        runtime
            .block_on(run(&parent, part, if part == "idle" { IDLE_LIMIT } else { limit }))
            .context(part.to_owned())?;
    }
    Ok(())
}

async fn run(parent: &CgroupParent, part: &str, limit: u64) -> anyhow::Result<()> {
    say(&format!("{part}, {} MiB a node", limit >> 20))?;
    let cgroups = [parent.child("n1", limit)?, parent.child("n2", limit)?, parent.child("n3", limit)?];
    let mut cluster = Cluster::in_cgroups(&cgroups)?;
    cluster.start_all().await?;
    let work = Box::pin(async {
        if part == "idle" { idle(&cluster, &cgroups).await } else { survive(&mut cluster, &cgroups, part, limit).await }
    });
    let watch_kills = async {
        while cgroups.iter().all(|cgroup| cgroup.oom_kills() == 0) {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    let outcome = tokio::select! {
        outcome = work => outcome,
        _ = tokio::time::timeout(PART_TIMEOUT, watch_kills) => Err(anyhow::anyhow!("not finished")),
        _ = tokio::signal::ctrl_c() => Err(anyhow::anyhow!("interrupted")),
    };
    if outcome.is_err() {
        for node in cluster.nodes() {
            say(&format!("--- log of {} ends:\n{}", node.name(), node.log_tail()))?;
        }
        report(&cgroups, "failed")?;
    }
    let kills = cgroups.each_ref().map(Cgroup::oom_kills);
    ensure!(kills == [0; 3], "OOM kills by node: {kills:?}");
    outcome
}

async fn survive(cluster: &mut Cluster, cgroups: &[Cgroup; 3], part: &str, limit: u64) -> anyhow::Result<()> {
    let mut ledger = Ledger::default();
    start_stream(cluster, &mut ledger).await?;
    let summary = match part {
        "subjects" => Item::Subject.flood(cluster, &mut ledger).await?,
        "ids" => Item::MessageId.flood(cluster, &mut ledger).await?,
        "streams" => Item::Stream.flood(cluster, &mut ledger).await?,
        "consumers" => Item::Consumer.flood(cluster, &mut ledger).await?,
        _ => flood::slow_readers(cluster, &mut ledger, limit).await?,
    };
    report(cgroups, &summary)?;

    cluster.kill_all()?;
    (0..3).try_for_each(|i| cluster.restart(i))?;
    verify(cluster, &ledger, 0).await?;
    report(cgroups, "all nodes killed and restarted, nothing lost")?;

    cluster.kill9(2)?;
    cluster.wipe(2)?;
    cluster.restart(2)?;
    verify(cluster, &ledger, 2).await?;
    report(cgroups, "n3 caught up from an empty store, nothing lost")?;

    let client = cluster.client(0).await?;
    for name in &ledger.streams {
        let answer = api(&client, &format!("STREAM.DELETE.{name}"), json!({})).await?;
        ensure!(answer["success"] == true, "deleting {name}: {answer}");
    }
    start_stream(cluster, &mut Ledger::default()).await?;
    report(cgroups, "streams deleted, writes resumed")
}

/// Creates the stream and publishes to it, as soon as the cluster allows.
async fn start_stream(cluster: &mut Cluster, ledger: &mut Ledger) -> anyhow::Result<()> {
    let client = cluster.client(0).await?;
    let attempt = async |_: &mut Cluster| {
        let answer = create_stream(&client, STREAM).await?;
        ensure!(answer.get("error").is_none(), "{answer}");
        ledger.streams.insert(STREAM.to_owned());
        Item::Subject.record(ledger, 0, &Item::Subject.send(&client, 0).await?)
    };
    cluster.until(STEP_TIMEOUT, "a write succeeds", attempt).await
}

async fn verify(cluster: &mut Cluster, ledger: &Ledger, node: usize) -> anyhow::Result<()> {
    let has_replicas = async |cluster: &mut Cluster| {
        let groups = cluster.recovery(node).await?.groups.len();
        ensure!(groups > ledger.streams.len(), "it has {groups} groups");
        Ok(())
    };
    cluster.until(STEP_TIMEOUT, "the node has every replica", has_replicas).await?;
    cluster.wait_all_recovered(STEP_TIMEOUT).await?;
    let client = cluster.client(node).await?;
    // An election can interrupt the reads. What is lost fails every attempt.
    cluster.until(STEP_TIMEOUT, "the ledger matches", async |_: &mut Cluster| ledger.verify(&client).await).await
}

/// Compares idle streams before and after each was written to and read on every node.
async fn idle(cluster: &Cluster, cgroups: &[Cgroup; 3]) -> anyhow::Result<()> {
    let (streams, messages) = (number("STREAMS", 1000)?, number("BUSY_KIB", 1024)?.div_ceil(4));
    let clients = [cluster.client(0).await?, cluster.client(1).await?, cluster.client(2).await?];
    for i in 0..streams {
        let answer = create_stream(&clients[0], &format!("S{i}")).await?;
        ensure!(answer.get("error").is_none(), "{answer}");
    }
    // New streams take a while to settle. That is no effect of having been busy.
    let mut never_busy = [0; 3];
    loop {
        tokio::time::sleep(IDLE_TIME).await;
        let before = std::mem::replace(&mut never_busy, cgroups.each_ref().map(Cgroup::used));
        if (0..3).all(|i| never_busy[i] < before[i] + streams * SETTLED_BYTES_PER_STREAM) {
            break;
        }
    }
    report(cgroups, &format!("{streams} streams, never busy"))?;
    let incompressible: Bytes = (0..4096).map(|_| rand::random::<u8>()).collect();
    for i in 0..streams {
        let publish = |_| ask(&clients[0], format!("S{i}.x"), Request::new().payload(incompressible.clone()));
        for answer in try_join_all((0..messages).map(publish)).await? {
            ensure!(answer.get("error").is_none(), "{answer}");
        }
        for client in &clients {
            read_batch(client, &format!("S{i}"), 1).await?;
        }
    }
    tokio::time::sleep(IDLE_TIME).await;
    let extra = [0, 1, 2].map(|i| cgroups[i].used().saturating_sub(never_busy[i]));
    report(cgroups, &format!("once busy: {:?} MiB more", extra.map(|bytes| bytes >> 20)))?;
    ensure!(extra.iter().all(|bytes| *bytes <= IDLE_EXTRA_MAX), "more than {} MiB", IDLE_EXTRA_MAX >> 20);
    Ok(())
}

fn report(cgroups: &[Cgroup; 3], what: &str) -> anyhow::Result<()> {
    let mib = |measure: fn(&Cgroup) -> u64| cgroups.each_ref().map(|cgroup| measure(cgroup) >> 20);
    say(&format!("  {what}; peak {:?} MiB, now {:?} MiB", mib(Cgroup::take_peak), mib(Cgroup::used)))
}

fn say(line: &str) -> anyhow::Result<()> {
    Ok(writeln!(std::io::stdout(), "{line}")?)
}

fn number(name: &str, default: u64) -> anyhow::Result<u64> {
    std::env::var(name).map_or(Ok(default), |text| text.parse().with_context(|| format!("{name}={text}")))
}
