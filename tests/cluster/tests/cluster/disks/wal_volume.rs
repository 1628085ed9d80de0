//! Nodes whose WAL is on a file system of its own.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};
use headwater_audit::Ledger;
use headwater_cluster_tests::{Cluster, Load, LoadOptions};

use crate::{RECOVERED, flip_bit, run, run_on};

const VOLUME_BYTES: u64 = 1 << 30;

fn entries(dir: &Path, prefix: &str) -> anyhow::Result<Vec<PathBuf>> {
    let all = fs::read_dir(dir)?.flatten().filter(|entry| entry.file_name().to_string_lossy().starts_with(prefix));
    Ok(all.map(|entry| entry.path()).collect())
}

fn wal_of(cluster: &Cluster, node: usize) -> anyhow::Result<PathBuf> {
    entries(&cluster.nodes()[node].wal_volume(), "wal-")?.pop().context("the volume has no WAL")
}

fn contents(dir: &Path) -> anyhow::Result<BTreeMap<PathBuf, Vec<u8>>> {
    entries(dir, "")?.into_iter().map(|path| Ok((path.clone(), fs::read(path)?))).collect()
}

fn move_dir(from: &Path, to: &Path) -> anyhow::Result<()> {
    ensure!(Command::new("mv").arg("-T").arg(from).arg(to).status()?.success());
    Ok(())
}

async fn expect_refusal(cluster: &mut Cluster, node: usize, why: &str) -> anyhow::Result<()> {
    cluster.restart(node)?;
    cluster.ended(node, RECOVERED).await?;
    let log = cluster.nodes()[node].log_text();
    let error = log.lines().last().unwrap_or_default();
    ensure!(error.contains(why), "{why:?} is missing from: {error}");
    Ok(())
}

async fn recover(cluster: &mut Cluster, node: usize) -> anyhow::Result<()> {
    cluster.restart(node)?;
    cluster.wait_recovered(node, 4 * RECOVERED).await?;
    cluster.wait_replicas_under_load("R3").await
}

#[test]
fn a_wal_volume_survives_a_kill_a_move_a_repair_and_a_replaced_store() {
    run_on(Cluster::with_wal_volumes(VOLUME_BYTES), async |cluster| {
        let ledger = Ledger::new();
        cluster.create_stream(Cluster::stream_config("R3", 3)).await?;
        let load = Load::start(cluster, "R3", &ledger, LoadOptions::on("R3").rate(20.0)).await?;
        cluster.wait_replicas_under_load("R3").await?;
        ensure!(!cluster.nodes()[0].store().join("wal").exists());
        cluster.kill_all()?;
        cluster.start_all().await?;
        cluster.wait_all_recovered(RECOVERED).await?;

        cluster.stop(0)?;
        let (wal, inside) = (wal_of(cluster, 0)?, cluster.nodes()[0].store().join("wal"));
        let away = inside.with_extension("away");
        move_dir(&wal, &away)?;
        expect_refusal(cluster, 0, "its WAL is not in").await?;
        move_dir(&away, &inside)?;
        expect_refusal(cluster, 0, &format!("mv -T {} {}", inside.display(), wal.display())).await?;
        move_dir(&inside, &wal)?;
        recover(cluster, 0).await?;

        cluster.stop(1)?;
        let segment =
            entries(&wal_of(cluster, 1)?, "")?.into_iter().filter(|path| path.extension() == Some("wal".as_ref()));
        fs::File::options()
            .write(true)
            .open(segment.min().context("no segment")?)?
            .write_all_at(b"corrupt", 4096 + 20)?;
        recover(cluster, 1).await?;
        ensure!(entries(&cluster.nodes()[1].wal_volume(), "wal.corrupt-")?.len() == 1);

        cluster.stop(2)?;
        cluster.wipe(2)?;
        expect_refusal(cluster, 2, "is the WAL of another store").await?;
        fs::remove_dir_all(wal_of(cluster, 2)?)?;
        recover(cluster, 2).await?;

        load.finish().await?;
        cluster.wait_replicas("R3").await?;
        cluster.audit_each_leader("R3", &ledger).await
    });
}

#[test]
fn an_older_copy_of_the_store_does_not_start_beside_the_current_wal() {
    run_on(Cluster::with_wal_volumes(VOLUME_BYTES), async |cluster| {
        let (store, wal) = (cluster.nodes()[0].store(), wal_of(cluster, 0)?);
        let copy = store.with_extension("copy");
        cluster.pause(0)?;
        ensure!(Command::new("cp").arg("-a").arg(&store).arg(&copy).status()?.success());
        cluster.cont(0)?;
        let mark = |dir: &Path| fs::read(dir.join("wal-mark")).ok().and_then(|bytes| bytes.try_into().ok());
        let is_ahead = async |_: &mut Cluster| {
            ensure!(mark(&wal).map(u64::from_le_bytes) > mark(&copy).map(u64::from_le_bytes));
            Ok(())
        };
        cluster.until(RECOVERED, "the node has moved on", is_ahead).await?;
        cluster.kill9(0)?;
        cluster.wipe(0)?;
        move_dir(&copy, &store)?;
        expect_refusal(cluster, 0, "the store is older than its WAL").await
    });
}

#[test]
fn a_node_does_not_start_with_the_wal_of_another_and_changes_neither() {
    run(async |cluster| {
        let ledger = Ledger::new();
        cluster.create_stream(Cluster::stream_config("R3", 3)).await?;
        let load = Load::start(cluster, "R3", &ledger, LoadOptions::on("R3").rate(20.0)).await?;
        cluster.wait_replicas_under_load("R3").await?;
        load.finish().await?;
        let [first, second] = [0, 1].map(|node| cluster.nodes()[node].store().join("wal"));
        let away = first.with_extension("away");
        let swap =
            || [(&first, &away), (&second, &first), (&away, &second)].iter().try_for_each(|(a, b)| move_dir(a, b));
        (0..2).try_for_each(|node| cluster.stop(node))?;
        swap()?;
        // This alone would make the node set its WAL aside.
        let checkpoint = cluster.nodes()[0].store().join("meta/checkpoint");
        flip_bit(&checkpoint, 70)?;
        for (node, wal) in [&first, &second].into_iter().enumerate() {
            let before = contents(wal)?;
            expect_refusal(cluster, node, "is the WAL of another store, that of node").await?;
            ensure!(contents(wal)? == before, "node {node} has changed the other's WAL");
        }
        flip_bit(&checkpoint, 70)?;
        swap()?;
        (0..2).try_for_each(|node| cluster.restart(node))?;
        cluster.wait_all_recovered(RECOVERED).await?;
        cluster.wait_replicas("R3").await?;
        for node in cluster.nodes() {
            ensure!(entries(&node.store(), "wal.corrupt-")?.is_empty());
        }
        cluster.audit_each_leader("R3", &ledger).await
    });
}

#[test]
fn a_repair_spares_the_wal_of_another_that_has_this_stores_name_on_the_volume() {
    run_on(Cluster::with_wal_volumes(VOLUME_BYTES), async |cluster| {
        (0..2).try_for_each(|node| cluster.stop(node))?;
        let wal = wal_of(cluster, 0)?;
        fs::remove_dir_all(&wal)?;
        move_dir(&wal_of(cluster, 1)?, &wal)?;
        flip_bit(&cluster.nodes()[0].store().join("meta/checkpoint"), 70)?;
        let before = contents(&wal)?;
        expect_refusal(cluster, 0, "is the WAL of another store, that of node").await?;
        ensure!(contents(&wal)? == before);
        Ok(())
    });
}

#[test]
fn a_corrupt_record_of_the_wals_owner_is_replaced_with_a_warning() {
    run(async |cluster| {
        cluster.stop(0)?;
        let path = cluster.nodes()[0].store().join("wal/owner");
        let intact = fs::read(&path)?;
        flip_bit(&path, 40)?;
        cluster.restart(0)?;
        cluster.wait_all_recovered(RECOVERED).await?;
        ensure!(cluster.nodes()[0].log_text().contains("the WAL's owner is unknown"));
        ensure!(fs::read(&path)? == intact);
        Ok(())
    });
}

#[test]
fn a_wal_is_not_moved_to_a_volume_on_which_the_node_would_reject_publishes() {
    run(async |cluster| {
        cluster.stop(0)?;
        cluster.add_wal_volumes(200 << 20)?;
        cluster.set_env("HEADWATER_EXISTING_WAL", "move");
        expect_refusal(cluster, 0, "less than 160 MiB would be free").await?;
        cluster.set_env("HEADWATER_EXISTING_WAL", "keep");
        cluster.restart(0)?;
        cluster.wait_all_recovered(RECOVERED).await?;
        ensure!(entries(&cluster.nodes()[0].wal_volume(), "wal")?.is_empty());
        Ok(())
    });
}

#[test]
fn full_wal_volumes_reject_publishes_until_they_have_space_again() {
    run_on(Cluster::with_wal_volumes(VOLUME_BYTES / 4), async |cluster| {
        cluster.create_stream(Cluster::stream_config("R3", 3)).await?;
        cluster.wait_replicas("R3").await?;
        let context = cluster.jetstream().await?;
        let publish = async || anyhow::Ok(context.publish("R3.x", "x".into()).await?.await?);
        (0..3).try_for_each(|node| cluster.disk(node).fill())?;
        let is_rejected = async |cluster: &mut Cluster| {
            ensure!(cluster.nodes().iter().all(|node| node.log_text().contains("the WAL's file system has")));
            ensure!(publish().await.is_err(), "it is accepted");
            Ok(())
        };
        cluster.until(RECOVERED, "publishes are rejected", is_rejected).await?;
        (0..3).try_for_each(|node| cluster.disk(node).free())?;
        cluster.until(RECOVERED, "publishes are accepted", async |_: &mut Cluster| publish().await).await?;
        cluster.check_alive()
    });
}
