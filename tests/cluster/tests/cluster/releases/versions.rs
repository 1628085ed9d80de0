//! Nodes at different format levels in one cluster. `upgrade.rs` runs the same with the released binary.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use async_nats::jetstream;
use headwater_audit::{Ledger, Verifier};
use headwater_cluster_tests::{Build, Cluster, DIRECT_VIEWS, Load, LoadOptions, api};
use serde_json::{Value, json};

use crate::replication::answers::call;
use crate::{RECOVERED, run_on, sleep};

/// The newest format level of the build under test.
pub(crate) const NEWEST: u16 = 5;
/// Time for the format level to rise. The catalog's leader first makes two requests to every node.
const RISEN: Duration = Duration::from_secs(15);

pub(crate) async fn change_build(cluster: &mut Cluster, node: usize, build: &Build) -> anyhow::Result<()> {
    cluster.stop(node)?;
    cluster.set_build(&[node], build);
    cluster.restart(node)?;
    cluster.wait_recovered(node, RECOVERED).await?;
    Ok(())
}

/// A text that gets much shorter if it is compressed.
fn text(number: usize) -> String {
    format!("this is text {number}, ").repeat(256)
}

/// Publishes a compressible text, and returns whether any node stores it uncompressed.
async fn is_stored_uncompressed(cluster: &Cluster, number: usize) -> anyhow::Result<bool> {
    cluster.jetstream().await?.publish("TEXT.x", text(number).into()).await?.await?;
    let piece: String = text(number).chars().take(100).collect();
    for node in cluster.nodes() {
        let found = Command::new("grep").args(["-rqaF", &piece]).arg(node.store()).status()?;
        if found.success() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Waits long enough for the level to rise, and checks that it has not.
async fn stays_at_one(cluster: &Cluster, number: usize, when: &str) -> anyhow::Result<()> {
    sleep(3000).await;
    ensure!(is_stored_uncompressed(cluster, number).await?, "a text is stored compressed {when}");
    for node in 0..3 {
        let level = cluster.format_level(node).await?;
        ensure!(level == 1, "n{} is at {level} {when}", node + 1);
    }
    Ok(())
}

#[test]
fn newer_formats_wait_for_the_last_node() {
    roll_from_level_one(None);
}

/// Upgrades a cluster under load, without loss. Newer formats are used only once the last node supports them, and until
/// then each node can roll back. Afterwards the former build is refused with an error that names the level, both with
/// its disk and with an empty one.
pub(crate) fn roll_from_level_one(old_binary: Option<PathBuf>) {
    let (old, new) = (&Build { binary: old_binary, format_level: Some(1) }, &Build::default());
    run_on(async { Cluster::prepare(3) }, async |cluster| {
        cluster.set_build(&[0, 1, 2], old);
        cluster.start_all().await?;
        cluster.create_stream(Cluster::stream_config("MIXED", 3)).await?;
        cluster.create_stream(Cluster::stream_config("TEXT", 3)).await?;
        cluster.wait_all_recovered(RECOVERED).await?;
        let ledger = Ledger::new();
        let load = Load::start(cluster, "MIXED", &ledger, LoadOptions::on("MIXED").rate(200.0)).await?;
        stays_at_one(cluster, 1, "with no new node").await?;
        change_build(cluster, 0, new).await?;
        change_build(cluster, 1, new).await?;
        stays_at_one(cluster, 2, "with one old node").await?;
        change_build(cluster, 0, old).await?;
        cluster.lead("MIXED", 0).await?;
        stays_at_one(cluster, 3, "with one that went back").await?;
        change_build(cluster, 0, new).await?;
        change_build(cluster, 2, new).await?;
        cluster
            .until(RISEN, "the level rises", async |cluster: &mut Cluster| {
                for node in 0..3 {
                    ensure!(cluster.format_level(node).await? == NEWEST, "not on n{}", node + 1);
                }
                Ok(())
            })
            .await?;
        ensure!(!is_stored_uncompressed(cluster, 4).await?, "newer formats are not used");
        let before = ledger.confirmed();
        cluster
            .until(RECOVERED, "writes continue", async |_: &mut Cluster| {
                ensure!(ledger.confirmed() > before + 500);
                Ok(())
            })
            .await?;

        cluster.stop(1)?;
        cluster.set_build(&[1], old);
        cluster.restart(1)?;
        let said = cluster.ended(1, RECOVERED).await?;
        let last = said.lines().last().context("its log is empty")?;
        ensure!(last.contains(&format!("format level {NEWEST}")) || last.contains("`format_level`"), "{said}");
        cluster.wipe(1)?;
        cluster.restart(1)?;
        cluster
            .until(RECOVERED, "it is refused", async |cluster: &mut Cluster| {
                let members = cluster.known_nodes(0).await?;
                let refused = members.into_iter().find(|member| member.name == "n2").and_then(|member| member.refused);
                ensure!(refused.as_ref().is_some_and(|why| why.contains("n2 supports at most level 1")), "{refused:?}");
                Ok(())
            })
            .await?;
        cluster.stop(1)?;
        cluster.set_build(&[1], new);
        cluster.restart(1)?;
        cluster.wait_recovered(1, Duration::from_secs(20)).await?;
        let published = load.finish().await?;
        ensure!(published.iter().all(|run| run.refused == 0), "{published:?}");
        cluster.wait_replicas("MIXED").await?;
        cluster.audit_with(Verifier::new().ways(&DIRECT_VIEWS), "MIXED", &ledger).await?;
        cluster.wait_replicas("TEXT").await?;
        for node in 0..3 {
            let stream = jetstream::new(cluster.client(node).await?).get_stream("TEXT").await?;
            for number in 1..=4 {
                let message = stream.direct_get(number as u64).await?;
                ensure!(message.payload == text(number), "n{} returns a different text {number}", node + 1);
            }
        }
        Ok(())
    });
}

#[test]
fn level_three_features_are_rejected_until_the_cluster_reaches_it() {
    run_on(async { Cluster::prepare(1) }, async |cluster| {
        cluster.set_build(&[0], &Build { binary: None, format_level: Some(2) });
        cluster.start_all().await?;
        let client = cluster.client(0).await?;
        let before = call(&client, "STREAM.CREATE.S", json!({ "name": "S" })).await?;
        let push = json!({ "stream_name": "S", "config": { "durable_name": "P", "deliver_subject": "out" } });
        let requests = [
            ("STREAM.CREATE.JOBS", json!({ "name": "JOBS", "retention": "workqueue" })),
            ("STREAM.UPDATE.S", json!({ "name": "S", "allow_msg_ttl": true })),
            ("CONSUMER.CREATE.S.P", push),
        ];
        for (subject, body) in &requests {
            let answer = api(&client, subject, body).await?;
            ensure!(answer["error"]["description"].to_string().contains("needs format level 3"), "{subject}: {answer}");
        }
        let list = call(&client, "STREAM.LIST", Value::Null).await?;
        let after = &list["streams"][0];
        ensure!(
            list["total"] == 1 && after["config"] == before["config"] && after["state"] == before["state"],
            "{list}"
        );

        change_build(cluster, 0, &Build::default()).await?;
        let client = cluster.client(0).await?;
        for (subject, body) in requests {
            call(&client, subject, body).await?;
        }
        cluster.kill9(0)?;
        cluster.restart(0)?;
        cluster.client(0).await?;
        ensure!(cluster.format_level(0).await? == NEWEST, "the node accepts clients before it knows its level");
        Ok(())
    });
}

#[test]
fn a_new_cluster_reaches_level_three_without_waiting_for_recovery() {
    run_on(async { Cluster::prepare(3) }, async |cluster| {
        std::fs::create_dir_all(cluster.nodes()[2].store())?;
        // A catalog counts as recovered only once it has a checkpoint.
        cluster.set_faults(2, "write meta/ fail ENOSPC")?;
        cluster.start_all().await?;
        let config = json!({ "name": "JOBS", "retention": "workqueue" });
        call(&cluster.any_client().await?, "STREAM.CREATE.JOBS", config).await.map(drop)
    });
}
