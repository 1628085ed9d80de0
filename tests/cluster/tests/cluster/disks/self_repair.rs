//! A node with a corrupt WAL or catalog checkpoint repairs itself, unless that could cost data.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use async_nats::jetstream::stream::{Config, StorageType};
use headwater_audit::Ledger;
use headwater_cluster_tests::{Cluster, Load, LoadOptions};

use crate::{flip_bit, run, run_on};

const LIMIT: Duration = Duration::from_secs(60);

fn first_segment(cluster: &Cluster, node: usize) -> anyhow::Result<PathBuf> {
    let files = fs::read_dir(cluster.nodes()[node].store().join("wal"))?.flatten().map(|entry| entry.path());
    files.filter(|path| path.extension().is_some_and(|ext| ext == "wal")).min().context("no WAL segment")
}

/// Flips a bit in the first record of a WAL segment, or in a checkpoint. A second call undoes it.
fn flip(path: &Path) -> anyhow::Result<()> {
    flip_bit(path, if path.ends_with("checkpoint") { 70 } else { 4096 + 20 })
}

/// How many copies of a part of the store have been set aside.
fn set_aside(cluster: &Cluster, node: usize, part: &str) -> anyhow::Result<usize> {
    let entries = fs::read_dir(cluster.nodes()[node].store())?.flatten();
    Ok(entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(&format!("{part}.corrupt-"))).count())
}

async fn start_load(cluster: &mut Cluster, ledger: &Ledger) -> anyhow::Result<Load> {
    cluster.create_stream(Cluster::stream_config("R3", 3)).await?;
    let load = Load::start(cluster, "R3", ledger, LoadOptions::on("R3").rate(20.0)).await?;
    cluster
        .until(LIMIT, "messages are acknowledged", async |_: &mut Cluster| {
            ensure!(ledger.confirmed() > 20, "too few");
            Ok(())
        })
        .await?;
    cluster.wait_all_recovered(LIMIT).await?;
    Ok(load)
}

async fn restart_and_recover(cluster: &mut Cluster, node: usize) -> anyhow::Result<()> {
    cluster.restart(node)?;
    cluster
        .until(LIMIT, "the node has recovered its replica", async |cluster: &mut Cluster| {
            let recovery = cluster.recovery(node).await?;
            ensure!(
                ["", "R3"].into_iter().all(|name| recovery.stream(name).is_some_and(|g| g.phase == "Recovered")),
                "not yet"
            );
            Ok(())
        })
        .await
}

async fn expect_refusal(cluster: &mut Cluster, node: usize, why: &str) -> anyhow::Result<()> {
    cluster.ended(node, LIMIT).await?;
    let log = cluster.nodes()[node].log_text();
    let error = log.lines().last().unwrap_or_default();
    for part in ["is damaged at offset", why, "kubectl headwater replace"] {
        ensure!(error.contains(part), "{part:?} is missing from: {error}");
    }
    ensure!(set_aside(cluster, node, "wal")? == 0, "the store was set aside");
    Ok(())
}

#[test]
fn a_corrupt_store_is_set_aside_and_the_node_rejoins_even_after_a_crash_halfway() {
    run(async |cluster| {
        let ledger = Ledger::new();
        let load = start_load(cluster, &ledger).await?;

        cluster.stop(0)?;
        flip(&first_segment(cluster, 0)?)?;
        restart_and_recover(cluster, 0).await?;

        cluster.stop(1)?;
        flip(&cluster.nodes()[1].store().join("meta/checkpoint"))?;
        cluster.set_faults(1, "name streams kill 1")?;
        cluster.restart(1)?;
        cluster.ended(1, LIMIT).await?;
        ensure!((set_aside(cluster, 1, "wal")?, set_aside(cluster, 1, "streams")?) == (1, 0), "not halfway");
        cluster.no_faults(1)?;
        restart_and_recover(cluster, 1).await?;

        cluster.stop(2)?;
        fs::File::options().write(true).open(first_segment(cluster, 2)?)?.set_len(5_000)?;
        cluster.restart(2)?;
        cluster.ended(2, LIMIT).await?;
        ensure!(cluster.nodes()[2].log_text().contains("If the store is being copied"), "no advice");
        restart_and_recover(cluster, 2).await?;

        for node in 0..3 {
            let report = reqwest::get(format!("{}/v1/recovery", cluster.nodes()[node].http())).await?.text().await?;
            ensure!(report.contains(r#""cause":"Repair""#), "the repair is not on record: {report}");
            for part in ["wal", "meta", "streams", "hard-state"] {
                ensure!(set_aside(cluster, node, part)? == 1, "n{} did not keep its {part}", node + 1);
            }
        }
        load.finish().await?;
        cluster.wait_replicas("R3").await?;
        cluster.audit_each_leader("R3", &ledger).await
    });
}

#[test]
fn a_corrupt_store_is_kept_while_a_stream_depends_on_it() {
    run(async |cluster| {
        for (replicas, why) in [(1, "stream FEW has its only replica on"), (2, "stream FEW has two replicas")] {
            cluster.create_stream(Cluster::stream_config("FEW", replicas)).await?;
            cluster.wait_all_recovered(LIMIT).await?;
            let node = cluster.leader_of("FEW").await?;
            cluster.jetstream().await?.publish("FEW.x", "kept".into()).await?.await?;
            cluster.stop(node)?;
            let segment = first_segment(cluster, node)?;
            flip(&segment)?;
            cluster.restart(node)?;
            expect_refusal(cluster, node, why).await?;
            flip(&segment)?;
            cluster.restart(node)?;
            cluster.wait_all_recovered(LIMIT).await?;
            ensure!(cluster.stream_info("FEW").await?.state.messages == 1, "the message is gone");
            cluster.jetstream().await?.delete_stream("FEW").await?;
        }
        Ok(())
    });
}

#[test]
fn two_corrupt_nodes_of_three_both_keep_their_stores() {
    run(async |cluster| {
        let ledger = Ledger::new();
        start_load(cluster, &ledger).await?.finish().await?;
        for node in [0, 1] {
            cluster.stop(node)?;
            flip(&first_segment(cluster, node)?)?;
        }
        cluster.restart(0)?;
        cluster.restart(1)?;
        for node in [0, 1] {
            expect_refusal(cluster, node, "the catalog").await?;
        }
        flip(&first_segment(cluster, 0)?)?;
        restart_and_recover(cluster, 0).await?;
        restart_and_recover(cluster, 1).await?;
        cluster.wait_replicas("R3").await?;
        cluster.audit_each_leader("R3", &ledger).await
    });
}

/// An R1 memory stream ended with the process, so it holds up neither the repair nor the cleanup.
#[test]
fn a_corrupt_store_is_deleted_to_free_space_on_a_full_disk() {
    run_on(Cluster::on_small_disks(420 << 20), async |cluster| {
        let ledger = Ledger::new();
        start_load(cluster, &ledger).await?.finish().await?;
        cluster.create_stream(Config { storage: StorageType::Memory, ..Cluster::stream_config("MEMORY", 1) }).await?;
        let node = cluster.leader_of("MEMORY").await?;
        cluster.stop(node)?;
        flip(&first_segment(cluster, node)?)?;
        let spare = cluster.nodes()[node].store().join("spare");
        fs::File::create(&spare)?.write_all_at(&vec![1; 8 << 20], 0)?;
        cluster.disk(node).fill()?;
        fs::remove_file(spare)?;
        restart_and_recover(cluster, node).await?;
        ensure!(cluster.nodes()[node].log_text().contains("cannot hold two copies"), "nothing was deleted");
        cluster
            .until(LIMIT, "the rest is deleted too", async |cluster: &mut Cluster| {
                ensure!(set_aside(cluster, node, "meta")? == 0, "still there");
                Ok(())
            })
            .await?;
        cluster.disk(node).free()?;
        cluster.jetstream().await?.delete_stream("MEMORY").await?;
        cluster.wait_replicas("R3").await?;
        cluster.audit_each_leader("R3", &ledger).await
    });
}
