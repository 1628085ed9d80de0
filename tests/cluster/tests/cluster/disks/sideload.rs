//! Busy streams, whose log entries the WAL writes straight to their blocks.

use std::collections::BTreeMap;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use headwater_audit::{Ledger, Verifier, Way};
use headwater_cluster_tests::{Cause, Cluster, Durable, Load, LoadOptions, Loss, Mode, Moment, noise, promise};

use super::storage_resources::metric;
use crate::{permutations, run, run_on};

/// One such message in flight is worth an additional fsync.
const SIZE: usize = 300 << 10;
const MIB: f64 = (1 << 20) as f64;
const TIMEOUT: Duration = Duration::from_secs(60);

fn bulk(stream: &str) -> LoadOptions {
    LoadOptions { ack_timeout: Duration::from_secs(2), ..LoadOptions::on(stream).publishers(3).rate(20.0).size(SIZE) }
}

/// Waits until a node has sideloaded this much more. Returns what it has written to the WAL's segments meanwhile.
async fn await_sideloads(cluster: &mut Cluster, node: usize, mebibytes: f64) -> anyhow::Result<f64> {
    let read =
        async |cluster: &Cluster, name| metric(cluster, node, &format!("headwater_wal_{name}_bytes_total")).await;
    let (sideloaded, written) = (read(cluster, "sideloaded").await?, read(cluster, "written").await?);
    cluster
        .until(TIMEOUT, "entries are sideloaded", async |cluster: &mut Cluster| {
            let bytes = read(cluster, "sideloaded").await? - sideloaded;
            ensure!(bytes >= mebibytes * MIB, "{bytes} bytes so far");
            Ok(read(cluster, "written").await? - written)
        })
        .await
}

/// The cut comes in the second block, which the WAL has created. The short form tries only `always`.
#[test]
fn a_power_cut_of_all_nodes_loses_no_more_of_a_busy_stream_than_its_mode_allows() {
    run_on(Cluster::on_power_disks(3, 1 << 30), async |cluster| {
        for mode in permutations(1, [Mode::Always, Mode::Interval, Mode::NoWait]) {
            let (name, durable) = (format!("BULK-{}", mode.name()), Durable { mode, async_flush: true, replicas: 3 });
            cluster.create_stream(Cluster::durable_config(&name, durable)).await?;
            let (ledger, allowed) = (Ledger::named(&name), promise(durable, Cause::Power, 3));
            let load = Load::start(cluster, &name, &ledger, bulk(&name).give_up(Duration::from_secs(3))).await?;
            await_sideloads(cluster, 0, 1.0).await?;
            let in_segments = await_sideloads(cluster, 0, 68.0).await?;
            ensure!(in_segments < 8.0 * MIB, "{in_segments} bytes were written twice");
            let cut = Moment::now();
            cluster.cut_power(&[0, 1, 2])?;
            load.finish().await?;
            cluster.start_all().await?;
            cluster.wait_all_recovered(TIMEOUT).await?;
            let lost = cluster.judge(Verifier::new().ways(&[Way::DirectBatch]), &name, &ledger, allowed, cut).await?;
            ensure!(lost == 0 || allowed != Loss::Nothing);
            cluster.jetstream().await?.delete_stream(&name).await?;
        }
        Ok(())
    });
}

#[test]
fn killed_nodes_move_their_wals_to_volumes_with_what_they_had_sideloaded() {
    run(async |cluster| {
        let ledger = Ledger::new();
        cluster.create_stream(Cluster::stream_config("R3", 3)).await?;
        let load = Load::start(cluster, "R3", &ledger, bulk("R3")).await?;
        await_sideloads(cluster, 0, 4.0).await?;
        cluster.kill_all()?;
        ensure!(!links(cluster, 0)?.is_empty());
        cluster.add_wal_volumes(1 << 30)?;
        cluster.set_env("HEADWATER_EXISTING_WAL", "move");
        cluster.start_all().await?;
        cluster.wait_all_recovered(TIMEOUT).await?;
        load.finish().await?;
        ensure!(cluster.nodes().iter().all(|node| !node.store().join("wal").exists()));
        cluster.wait_replicas("R3").await?;
        cluster.audit_each_leader("R3", &ledger).await
    });
}

#[test]
fn a_busy_stream_loses_nothing_to_a_failover_and_resizes_and_leaves_no_link() {
    run(async |cluster| {
        let mut config = Cluster::stream_config("BULK", 3);
        cluster.create_stream(config.clone()).await?;
        let ledger = Ledger::new();
        let load = Load::start(cluster, "BULK", &ledger, bulk("BULK").rate(6.0)).await?;
        let leader = cluster.leader_of("BULK").await?;
        await_sideloads(cluster, leader, 2.0).await?;
        cluster.kill9(leader)?;
        await_sideloads(cluster, (leader + 1) % 3, 2.0).await?;
        cluster.restart(leader)?;
        cluster.wait_recovered(leader, TIMEOUT).await?;
        await_sideloads(cluster, leader, 2.0).await?;
        for replicas in [1, 3] {
            config.num_replicas = replicas;
            cluster
                .until(TIMEOUT, "the stream is resized", async |cluster: &mut Cluster| {
                    cluster.jetstream().await?.update_stream(config.clone()).await?;
                    let info = cluster.stream_info("BULK").await?;
                    ensure!(cluster.members(&info).len() == replicas, "{:?}", info.cluster);
                    Ok(())
                })
                .await?;
        }
        await_sideloads(cluster, leader, 1.0).await?;
        load.finish().await?;
        cluster.wait_replicas("BULK").await?;
        cluster.audit_with(Verifier::new().ways(&[Way::DirectBatch]), "BULK", &ledger).await?;

        cluster.jetstream().await?.delete_stream("BULK").await?;
        cluster
            .until(TIMEOUT, "the links are removed", async |cluster: &mut Cluster| {
                (0..3)
                    .try_for_each(|node| links(cluster, node)?.first().map_or(Ok(()), |link| anyhow::bail!("{link:?}")))
            })
            .await
    });
}

fn links(cluster: &Cluster, node: usize) -> anyhow::Result<Vec<std::path::PathBuf>> {
    let paths = std::fs::read_dir(cluster.nodes()[node].store().join("wal"))?.flatten().map(|entry| entry.path());
    Ok(paths.filter(|path| path.extension().is_some_and(|extension| extension == "link")).collect())
}

/// The space that the node's links and blocks have beyond their ends.
fn unused_mebibytes(cluster: &Cluster, node: usize) -> anyhow::Result<Vec<u64>> {
    let mut paths = links(cluster, node)?;
    for stream in std::fs::read_dir(cluster.nodes()[node].store().join("streams"))? {
        paths.extend(std::fs::read_dir(stream?.path().join("blocks"))?.flatten().map(|entry| entry.path()));
    }
    let files = paths.iter().filter_map(|path| path.metadata().ok()).map(|file| (file.ino(), file));
    let unused = BTreeMap::from_iter(files).into_values().map(|file| (file.blocks() * 512).saturating_sub(file.len()));
    Ok(unused.map(|bytes| bytes >> 20).filter(|mebibytes| *mebibytes > 0).collect())
}

#[test]
fn a_busy_interval_stream_gets_preallocated_blocks_and_keeps_no_unused_space_once_it_is_idle() {
    run(async |cluster| {
        let durable = Durable { mode: Mode::Interval, async_flush: true, replicas: 3 };
        cluster.create_stream(Cluster::durable_config("BULK", durable)).await?;
        let ledger = Ledger::new();
        let load = Load::start(cluster, "BULK", &ledger, bulk("BULK")).await?;
        let is_preallocated = async |cluster: &mut Cluster| {
            let unused = unused_mebibytes(cluster, 0)?;
            ensure!(unused.contains(&64) && unused.iter().any(|mebibytes| (32..63).contains(mebibytes)), "{unused:?}");
            Ok(())
        };
        cluster.until(TIMEOUT, "one spare block is in use, and another is ready", is_preallocated).await?;
        load.finish().await?;
        let is_freed = async |cluster: &mut Cluster| {
            let unused = (0..3).map(|node| unused_mebibytes(cluster, node)).collect::<Result<Vec<_>, _>>()?;
            ensure!(unused.iter().all(Vec::is_empty), "{unused:?}");
            Ok(())
        };
        cluster.until(TIMEOUT, "the space is freed", is_freed).await?;
        cluster.audit_with(Verifier::new().ways(&[Way::DirectBatch]), "BULK", &ledger).await.map(drop)
    });
}

/// No checkpoint covers the entry, so the replica needs it for its replay.
#[test]
fn a_replica_with_a_corrupt_sideloaded_entry_is_repaired_and_its_node_keeps_running() {
    const MESSAGES: u64 = 20;
    run(async |cluster| {
        for node in 0..3 {
            let is_level_four = async |cluster: &mut Cluster| {
                ensure!(cluster.format_level(node).await? >= 4);
                Ok(())
            };
            cluster.until(TIMEOUT, "the format level has risen", is_level_four).await?;
        }
        cluster.create_stream(Cluster::stream_config("BULK", 3)).await?;
        let context = cluster.jetstream().await?;
        for seq in 1..=MESSAGES {
            context.publish("BULK.x", noise(seq, SIZE)).await?.await?;
            cluster.wait_replicas("BULK").await?;
        }
        let victim = (cluster.leader_of("BULK").await? + 1) % 3;
        cluster.kill9(victim)?;
        let link = std::fs::File::options().write(true).open(links(cluster, victim)?.first().context("no link")?)?;
        link.write_all_at(b"corrupt", link.metadata()?.len() - 3 * SIZE as u64 / 2)?;
        cluster.restart(victim)?;
        cluster
            .until(TIMEOUT, "the replica rejoins", async |cluster: &mut Cluster| {
                let log = cluster.nodes()[victim].log_text();
                ensure!(log.contains(".link is damaged at offset") && log.contains("rejoining as a new member"));
                Ok(())
            })
            .await?;
        cluster.wait_recovered(victim, TIMEOUT).await?;
        cluster.lead("BULK", victim).await?;
        let stream = cluster.jetstream().await?.get_stream("BULK").await?;
        for seq in 1..=MESSAGES {
            ensure!(stream.get_raw_message(seq).await?.payload == noise(seq, SIZE), "message {seq}");
        }
        Ok(())
    });
}
