//! Seeded floods against three nodes in memory cgroups of 256 MiB. Needs root.
//!
//! A seed combines two or three multipliers with a message size, a kind of stream and a kind of reader. No node may be
//! killed, a bystander is answered within a second, the nodes start again under the same limit, and writes resume.
//!
//! `HEADWATER_FLOOD_FIRST` and `HEADWATER_FLOOD_SEEDS` choose the seeds. `HEADWATER_FLOOD_ONLY` replaces their
//! multipliers, to find the one that matters, and then prints what holds the memory.

mod bystander;
mod client;
mod loads;
mod plan;

use std::io::Write as _;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use futures::future::join_all;
use headwater_cluster_tests::{Cgroup, CgroupParent, Cluster, api};
use serde_json::json;

use self::bystander::Bystander;
use self::plan::{Multiplier, Plan};

const ONLY: &str = "HEADWATER_FLOOD_ONLY";
const LIMIT: u64 = 256 << 20;
const ANSWER_TIME_MAX: Duration = Duration::from_secs(1);
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

fn number(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name}={text} is no number")))
}

#[test]
fn nodes_survive_floods_and_keep_answering() {
    let first = number("HEADWATER_FLOOD_FIRST", 1);
    let seeds = first..first + number("HEADWATER_FLOOD_SEEDS", 2);
    let (parent, mut failed) = (CgroupParent::open().unwrap(), Vec::new());
    for seed in seeds {
        let plan = Plan::of(seed, std::env::var(ONLY).ok().as_deref());
        let (started, mut report) = (Instant::now(), Vec::new());
        let outcome = run(&parent, &plan, &mut report);
        let verdict = outcome.as_ref().map_or_else(|error| format!("FAILED: {error:#}"), |()| "ok".to_owned());
        let report = report.join("\n  ");
        writeln!(std::io::stdout(), "seed {seed}, {:.0?}: {verdict}\n  {plan}\n  {report}", started.elapsed()).unwrap();
        failed.extend(outcome.is_err().then_some(seed));
    }
    assert!(failed.is_empty(), "seeds {failed:?} failed");
}

fn run(parent: &CgroupParent, plan: &Plan, report: &mut Vec<String>) -> anyhow::Result<()> {
    let cgroups = [parent.child("n1", LIMIT)?, parent.child("n2", LIMIT)?, parent.child("n3", LIMIT)?];
    let mut cluster = Cluster::in_cgroups(&cgroups)?;
    cluster.set_env("HEADWATER_MAX_PAYLOAD", &plan.size.max(1 << 20).to_string());
    cluster.set_env("HEADWATER_WEBSOCKET_LISTEN", "127.0.0.1:0");
    cluster.set_env("HEADWATER_WEBSOCKET_NO_TLS", "true");
    cluster.set_env("HEADWATER_WEBSOCKET_COMPRESSION", "true");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let first_kill = async {
        while cgroups.iter().all(|cgroup| cgroup.oom_kills() == 0) {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    let outcome = runtime.block_on(async {
        tokio::select! {
            outcome = survive(&mut cluster, &cgroups, plan, report) => outcome,
            () = first_kill => Ok(()),
        }
    });
    let kills = cgroups.each_ref().map(Cgroup::oom_kills);
    ensure!(kills == [0; 3], "OOM kills by node: {kills:?}");
    outcome.and_then(|()| crate::nobody_panicked(&cluster))
}

async fn survive(
    cluster: &mut Cluster,
    cgroups: &[Cgroup; 3],
    plan: &Plan,
    report: &mut Vec<String>,
) -> anyhow::Result<()> {
    let peaks = || cgroups.each_ref().map(|cgroup| cgroup.take_peak() >> 20);
    cluster.start_all().await?;
    cluster.create_stream(Cluster::stream_config(bystander::STREAM, 3)).await?;
    let scene = loads::prepare(cluster, plan).await.context("before the flood")?;

    let bystander = Bystander::start(cluster).await?;
    tokio::select! {
        lines = join_all(plan.multipliers.iter().map(|it| loads::run(*it, &scene, plan.time()))) => report.extend(lines),
        () = report_holders(cluster, report), if std::env::var_os(ONLY).is_some() => {}
    }
    let seen = bystander.stop()?;
    report.push(format!("peak {:?} MiB; the bystander's {seen}", peaks()));
    if !plan.multipliers.iter().any(|it| it.stores()) {
        until_writes_resume(cluster).await.context("after the flood")?;
    }

    cluster.kill_all()?;
    (0..3).try_for_each(|node| cluster.restart(node))?;
    cluster.wait_all_recovered(STEP_TIMEOUT).await?;
    let last_seq = cluster.stream_info(bystander::STREAM).await?.state.last_sequence;
    ensure!(last_seq >= seen.last_seq, "the bystander's stream ends at {last_seq}, before {}", seen.last_seq);
    let is_full = until_writes_resume_within(cluster, Duration::ZERO).await.is_err();
    // Mirrors still fill after the restart, so beside them one stored publish says nothing of the next.
    if plan.multipliers.iter().any(|it| *it == Multiplier::Mirrors || (is_full && it.stores())) {
        report.push(format!("its streams {} the nodes, and are deleted", if is_full { "fill" } else { "may fill" }));
        delete_what_is_stored(cluster).await?;
    }
    until_writes_resume(cluster).await.context("after the restart")?;
    report.push(format!("peak {:?} MiB in the restart", peaks()));
    cluster.check_alive()?;
    // Last, so that a slow answer hides no other failure.
    ensure!(seen.slowest() <= ANSWER_TIME_MAX, "the bystander waited {:.2?}", seen.slowest());
    Ok(())
}

/// Never returns.
async fn report_holders(cluster: &Cluster, report: &mut Vec<String>) {
    let http = reqwest::Client::new();
    for node in cluster.nodes().iter().cycle() {
        let page = async { http.get(format!("{}/metrics", node.http())).send().await?.text().await };
        let page = page.await.unwrap_or_default();
        let holders = page.lines().filter_map(|line| {
            let (name, bytes) = line.strip_prefix("headwater_memory_holder_bytes{holder=\"")?.split_once("\"} ")?;
            Some(format!(" {name} {}", bytes.parse::<u64>().ok().map(|bytes| bytes >> 20).filter(|mib| *mib >= 4)?))
        });
        report.push(format!("{}, in MiB:{}", node.name(), holders.collect::<String>()));
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn until_writes_resume(cluster: &mut Cluster) -> anyhow::Result<()> {
    until_writes_resume_within(cluster, STEP_TIMEOUT).await
}

async fn until_writes_resume_within(cluster: &mut Cluster, limit: Duration) -> anyhow::Result<()> {
    let jetstream = cluster.jetstream().await?;
    let publish = async |_: &mut Cluster| Ok(jetstream.publish(bystander::SUBJECT, "x".into()).await?.await?);
    cluster.until(limit, "a publish is stored", publish).await.map(drop)
}

/// What a flood has stored stays until its owner deletes it.
async fn delete_what_is_stored(cluster: &mut Cluster) -> anyhow::Result<()> {
    let client = cluster.client(0).await?;
    let delete_some = async |_: &mut Cluster| {
        let names = api(&client, "STREAM.NAMES", &json!({})).await?;
        let names = names["streams"].as_array().with_context(|| names.to_string())?.iter().filter_map(|it| it.as_str());
        let subjects: Vec<_> =
            names.filter(|it| *it != bystander::STREAM).map(|it| format!("STREAM.DELETE.{it}")).collect();
        let body = json!({});
        join_all(subjects.iter().take(64).map(|subject| api(&client, subject, &body))).await;
        ensure!(subjects.is_empty(), "{} streams are left", subjects.len());
        Ok(())
    };
    cluster.until(STEP_TIMEOUT, "the flood's streams are deleted", delete_some).await
}
