//! The record of each replica's last recovery.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use headwater_cluster_tests::{Cluster, noise};
use serde_json::{Value, json};

use crate::{run, run_on};

const TIMEOUT: Duration = Duration::from_secs(60);
const SIZE: u64 = 64 << 10;
/// Enough for snapshot marks, and too few for a checkpoint.
const MESSAGES: u64 = 48;
const CATALOG: &str = "";

async fn publish(cluster: &mut Cluster, stream: &str, count: u64) -> anyhow::Result<()> {
    let context = cluster.jetstream().await?;
    for n in 0..count {
        context.publish(format!("{stream}.x"), noise(n, SIZE as usize)).await?.await?;
    }
    Ok(())
}

async fn get(cluster: &Cluster, node: usize, path: &str) -> anyhow::Result<String> {
    Ok(reqwest::get(format!("{}{path}", cluster.nodes()[node].http())).await?.text().await?)
}

/// The replica's entry in `/v1/recovery`, once it has recovered.
async fn recovered(cluster: &mut Cluster, node: usize, stream: &str) -> anyhow::Result<Value> {
    cluster
        .until(TIMEOUT, "the replica has recovered", async |cluster: &mut Cluster| {
            let report: Value = serde_json::from_str(&get(cluster, node, "/v1/recovery").await?)?;
            let groups = report["groups"].as_array().context("no groups")?;
            let group = groups.iter().find(|group| group["stream"] == stream).context("not open")?;
            ensure!(group["phase"] == "Recovered", "{group}");
            Ok(group.clone())
        })
        .await
}

/// The replica's record, which must have these values.
async fn record(cluster: &mut Cluster, node: usize, stream: &str, expected: Value) -> anyhow::Result<Value> {
    let record = recovered(cluster, node, stream).await?["last_recovery"].clone();
    let mut fields = expected.as_object().context("not an object")?.iter();
    ensure!(fields.all(|(key, value)| record[key] == *value), "{stream:?}: expected {expected}, found {record}");
    Ok(record)
}

fn number(value: &Value) -> u64 {
    value.as_u64().expect("a number")
}

/// Whether `headwater recovery` succeeds, and its output.
fn cli(cluster: &Cluster, flags: &[&str]) -> anyhow::Result<(bool, String)> {
    let node = &cluster.nodes()[0];
    let binary = format!("/proc/{}/exe", node.pid().context("n1 is not running")?);
    let output = Command::new(binary).args(["recovery", "--url", &node.http()]).args(flags).output()?;
    Ok((output.status.success(), String::from_utf8(output.stdout)?))
}

#[test]
fn a_crash_behind_an_async_snapshot_and_a_clean_stop_are_recorded() {
    run(async |cluster| {
        cluster.create_stream(Cluster::stream_config("S", 3)).await?;
        cluster.lead("S", 0).await?;
        for stream in ["S", CATALOG] {
            ensure!(recovered(cluster, 2, stream).await?["last_recovery"].is_null(), "creation is not a recovery");
        }
        publish(cluster, "S", MESSAGES).await?;
        cluster.wait_replicas("S").await?;
        let before = recovered(cluster, 2, "S").await?;
        cluster.kill9(2)?;
        ensure!(cli(cluster, &[])?.0 && !cli(cluster, &["--check"])?.0, "only --check fails while a node is down");
        publish(cluster, "S", 4).await?;
        cluster.restart(2)?;

        let marks = &before["watermarks"];
        let persisted = number(&marks["persisted"]);
        let expected =
            json!({"cause": "Crash", "snapshot_async": true, "digest_verified": true, "persisted_index": persisted});
        let crash = record(cluster, 2, "S", expected).await?;
        let (replayed, snapshot) = (number(&crash["entries_replayed"]), number(&crash["snapshot_index"]));
        let local = number(&marks["written"])..=number(&marks["accepted"]);
        ensure!(local.contains(&(persisted + replayed)), "{crash} after {marks}");
        ensure!(persisted < snapshot && snapshot <= persisted + replayed, "{crash}");
        let missed = 4 + local.end() - (persisted + replayed);
        ensure!(number(&crash["bytes_fetched"]) / SIZE == missed && number(&crash["duration_ms"]) > 0, "{crash}");
        record(cluster, 2, CATALOG, json!({"cause": "Crash"})).await?;

        publish(cluster, "S", 1).await?;
        cluster.wait_replicas("S").await?;
        record(cluster, 2, "S", crash).await?;
        let metrics = get(cluster, 2, "/metrics").await?;
        for series in [
            r#"info{stream="S",cause="Crash"} 1"#.to_owned(),
            format!(r#"replayed_entries{{stream="S"}} {replayed}"#),
            format!(r#"snapshot_index{{stream="S"}} {snapshot}"#),
        ] {
            ensure!(metrics.contains(&format!("headwater_replica_last_recovery_{series}")), "no {series}");
        }
        let (is_ok, text) = cli(cluster, &["--check", "--stream", "S"])?;
        ensure!(is_ok && text.contains("n3: S: recovered from a crash"), "{text}");
        ensure!(text.contains(&format!("async snapshot {snapshot} (digest verified)")), "{text}");

        cluster.stop(2)?;
        cluster.restart(2)?;
        let expected =
            json!({"cause": "CleanStop", "snapshot_async": false, "digest_verified": true, "entries_replayed": 0});
        record(cluster, 2, "S", expected).await.map(drop)
    });
}

#[test]
fn corruption_and_an_empty_store_are_recorded_as_repairs() {
    run(async |cluster| {
        cluster.create_stream(Cluster::stream_config("S", 3)).await?;
        publish(cluster, "S", MESSAGES).await?;
        cluster.wait_replicas("S").await?;
        for is_wiped in [false, true] {
            cluster.stop(2)?;
            if is_wiped {
                cluster.wipe(2)?;
            } else {
                for stream in std::fs::read_dir(cluster.nodes()[2].store().join("streams"))? {
                    std::fs::remove_dir_all(stream?.path().join("blocks"))?;
                }
            }
            cluster.restart(2)?;
            let expected = json!({"cause": "Repair", "persisted_index": 0, "entries_replayed": 0});
            let repair = record(cluster, 2, "S", expected).await?;
            ensure!(number(&repair["bytes_fetched"]) / SIZE == MESSAGES, "{repair}");
            record(cluster, 2, CATALOG, json!({"cause": if is_wiped { "Repair" } else { "CleanStop" }})).await?;
        }
        cluster.create_stream(Cluster::stream_config("LATER", 3)).await?;
        ensure!(recovered(cluster, 2, "LATER").await?["last_recovery"].is_null(), "creation is not a repair");
        Ok(())
    });
}

#[test]
fn r1_messages_that_survive_power_cut_are_recorded_as_replayed() {
    run_on(Cluster::on_power_disks(1, 1 << 30), async |cluster| {
        cluster.create_stream(Cluster::stream_config("S", 1)).await?;
        recovered(cluster, 0, "S").await?;
        publish(cluster, "S", 5).await?;
        let marks = recovered(cluster, 0, "S").await?["watermarks"].clone();
        let behind = number(&marks["applied"]) - number(&marks["persisted"]);
        ensure!(behind >= 5, "{marks}");
        cluster.cut_power(&[0])?;
        cluster.restart(0)?;
        let expected = json!({"cause": "PowerLoss", "entries_replayed": behind, "bytes_fetched": 0});
        record(cluster, 0, "S", expected).await.map(drop)
    });
}
