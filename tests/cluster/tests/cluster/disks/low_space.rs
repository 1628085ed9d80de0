//! A disk that is low on space but not full. Publishes are rejected while the node can still write.

use std::fs::File;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use headwater_audit::Ledger;
use headwater_cluster_tests::{Cluster, Load, LoadOptions, api};
use serde_json::json;

use crate::replication::answers::{json_of, next};
use crate::{RECOVERED, run_on, sleep};

const DISK_BYTES: u64 = 420 << 20;
/// The space left free: below the default minimum, a quarter of the file system, but enough for the next WAL segment.
const LEFT_BYTES: u64 = 80 << 20;

/// Fills the disk of node `i` up to [`LEFT_BYTES`].
fn fill_up(cluster: &Cluster, i: usize) -> anyhow::Result<()> {
    let store = cluster.nodes()[i].store();
    let seen = rustix::fs::statvfs(&store)?;
    let free = seen.f_bavail * seen.f_frsize;
    // `SmallDisk::free` removes the file of this name.
    let file = File::create(store.join("filler"))?;
    let bytes = free.checked_sub(LEFT_BYTES).context("the disk is too small for this test")?;
    rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, bytes)?;
    Ok(())
}

async fn metric(cluster: &Cluster, i: usize, name: &str) -> anyhow::Result<u64> {
    let text = reqwest::get(format!("{}/metrics", cluster.nodes()[i].http())).await?.text().await?;
    let value = text.lines().find_map(|line| line.strip_prefix(&format!("headwater_{name} ")));
    Ok(value.with_context(|| format!("no {name} in\n{text}"))?.parse()?)
}

async fn health(cluster: &Cluster, i: usize) -> anyhow::Result<(u16, String)> {
    let answer = reqwest::get(format!("{}/healthz", cluster.nodes()[i].http())).await?;
    Ok((answer.status().as_u16(), answer.text().await?))
}

/// The leader's disk is low on space, so it transfers leadership and writes continue. With two such disks, no majority
/// has space: publishes and new streams are rejected with JetStream's error codes, while deletes and reads work and no
/// replica fails. Writes resume by themselves once space is freed.
#[test]
fn writes_stop_before_the_disk_is_full() {
    run_on(Cluster::on_small_disks(DISK_BYTES), async |cluster| {
        if !cluster.is_headwater() {
            return Ok(());
        }
        cluster.create_stream(Cluster::stream_config("SPACE", 3)).await?;
        cluster.create_stream(Cluster::stream_config("DROP", 3)).await?;
        let ledger = Ledger::new();
        let load = Load::start(cluster, "SPACE", &ledger, LoadOptions::on("SPACE")).await?;
        let watcher = cluster.any_client().await?;
        let mut advisories = watcher.subscribe("$JS.EVENT.ADVISORY.SERVER.OUT_OF_STORAGE").await?;
        sleep(1000).await;
        let first = cluster.leader_of("SPACE").await?;
        fill_up(cluster, first)?;
        let advisory = json_of(&next(&mut advisories).await?);
        ensure!(advisory["server"] == cluster.nodes()[first].name(), "{advisory}");
        cluster
            .until(Duration::from_secs(10), "another node leads", async |cluster: &mut Cluster| {
                ensure!(cluster.leader_of("SPACE").await? != first, "n{} still leads", first + 1);
                Ok(())
            })
            .await?;
        let before = ledger.confirmed();
        cluster
            .until(RECOVERED, "writes continue", async |_: &mut Cluster| {
                ensure!(ledger.confirmed() > before + 200, "{} acknowledged since", ledger.confirmed() - before);
                Ok(())
            })
            .await?;
        ensure!(metric(cluster, first, "store_low").await? == 1, "n{} does not report low space", first + 1);
        let (status, said) = health(cluster, first).await?;
        ensure!(status == 503 && said.contains("bytes free"), "{status} {said}");

        // Leadership of the catalog also moves to a node with free space.
        let second = cluster.leader_of("SPACE").await?;
        fill_up(cluster, second)?;
        let third = 3 - first - second;
        let client = cluster.client(third).await?;
        let publish = async || -> anyhow::Result<serde_json::Value> {
            let answer = client.request("SPACE.x", "x".into()).await?;
            Ok(serde_json::from_slice(&answer.payload)?)
        };
        cluster
            .until(RECOVERED, "messages are refused", async |_: &mut Cluster| {
                let answer = publish().await?;
                ensure!(answer["error"]["err_code"] == 10023 && answer["error"]["code"] == 503, "{answer}");
                Ok(())
            })
            .await?;
        // Messages that were already admitted are still acknowledged.
        let stopped = cluster
            .until(RECOVERED, "nothing more is acknowledged", async |_: &mut Cluster| {
                let before = ledger.confirmed();
                sleep(1000).await;
                ensure!(ledger.confirmed() == before, "{} acknowledged in a second", ledger.confirmed() - before);
                Ok(before)
            })
            .await?;
        let new = json!({"name": "NEW", "subjects": ["new"], "num_replicas": 3});
        let answer = api(&client, "STREAM.CREATE.NEW", &new).await?;
        ensure!(answer["error"]["err_code"] == 10047, "{answer}");
        let answer = api(&client, "STREAM.DELETE.DROP", &json!({})).await?;
        ensure!(answer["success"] == true, "{answer}");
        let answer = api(&client, "STREAM.INFO.SPACE", &json!({})).await?;
        ensure!(answer["state"]["messages"].as_u64() >= Some(stopped), "{answer}");
        sleep(2000).await;
        ensure!(ledger.confirmed() == stopped, "acknowledged without free space");
        for i in 0..3 {
            let recovery = cluster.recovery(i).await?;
            ensure!(recovery.is_recovered(), "n{}: {:?}", i + 1, recovery.groups);
        }

        cluster.disk(first).free()?;
        cluster.disk(second).free()?;
        cluster
            .until(RECOVERED, "writes continue", async |_: &mut Cluster| {
                ensure!(ledger.confirmed() > stopped + 200, "{} acknowledged since", ledger.confirmed() - stopped);
                Ok(())
            })
            .await?;
        cluster
            .until(RECOVERED, "all nodes are healthy", async |cluster: &mut Cluster| {
                for i in 0..3 {
                    let (status, said) = health(cluster, i).await?;
                    ensure!(status == 200, "n{}: {status} {said}", i + 1);
                }
                Ok(())
            })
            .await?;
        load.finish().await?;
        cluster.wait_replicas("SPACE").await?;
        cluster.audit_each_leader("SPACE", &ledger).await
    });
}
