//! Full disks, lost WALs and stores restored from old copies. A node that cannot trust or write its data must not take
//! part in Raft.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::ensure;
use headwater_audit::{Ledger, Verifier};
use headwater_cluster_tests::{Cluster, DIRECT_VIEWS, Load, LoadOptions, Stopwatch};

use crate::{RECOVERED, run, run_on, sleep};

const DISK_BYTES: u64 = 420 << 20;

/// The leader's disk fills under load. Its replica fails and another leads. It recovers by itself once space is freed.
#[test]
fn a_leader_with_a_full_disk_steps_down_and_recovers_when_space_is_freed() {
    run_on(Cluster::on_small_disks(DISK_BYTES), async |cluster| {
        cluster.create_stream(Cluster::stream_config("FULL", 3)).await?;
        let ledger = Ledger::new();
        let load = Load::start(cluster, "FULL", &ledger, LoadOptions::on("FULL").size(1024)).await?;
        sleep(1000).await;
        let leader = cluster.leader_of("FULL").await?;
        cluster.disk(leader).fill()?;
        let watch = Stopwatch::start();
        cluster
            .until(Duration::from_secs(15), "another node leads", async |cluster: &mut Cluster| {
                ensure!(cluster.leader_of("FULL").await? != leader, "n{} still leads", leader + 1);
                Ok(())
            })
            .await?;
        let before = ledger.confirmed();
        cluster
            .until(Duration::from_secs(5), "writes continue", async |_: &mut Cluster| {
                ensure!(ledger.confirmed() > before + 200, "{} acknowledged since", ledger.confirmed() - before);
                Ok(())
            })
            .await?;
        watch.within(Duration::from_secs(20), "the failover")?;
        // The leader may have transferred leadership while space was only low. Its replica then fails a little later.
        cluster
            .until(Duration::from_secs(10), "the replica on the full disk fails", async |cluster: &mut Cluster| {
                let recovery = cluster.recovery(leader).await?;
                let phase = recovery.stream("FULL").map(|group| group.phase.clone());
                ensure!(phase.as_deref() == Some("Failed"), "it is {phase:?}");
                Ok(())
            })
            .await?;
        cluster.disk(leader).free()?;
        cluster.wait_recovered(leader, Duration::from_secs(20)).await?;
        sleep(500).await;
        load.finish().await?;
        cluster.wait_replicas("FULL").await?;
        cluster.audit_each_leader("FULL", &ledger).await
    });
}

/// Two of three disks fill, and a node is killed and restarted. Nothing is acknowledged that a majority cannot store,
/// nothing acknowledged is lost, and the cluster recovers by itself once space is freed. Then all three fill.
#[test]
fn a_majority_of_full_disks_stops_writes_until_space_is_freed_long() {
    run_on(Cluster::on_small_disks(DISK_BYTES), async |cluster| {
        cluster.create_stream(Cluster::stream_config("FULL", 3)).await?;
        let ledger = Ledger::new();
        let load = Load::start(cluster, "FULL", &ledger, LoadOptions::on("FULL").size(1024)).await?;
        sleep(1000).await;
        let leader = cluster.leader_of("FULL").await?;
        let [one, other] = [(leader + 1) % 3, (leader + 2) % 3];
        for full in [vec![leader, one], vec![leader, one, other]] {
            for node in &full {
                cluster.disk(*node).fill()?;
            }
            sleep(3000).await;
            let before = ledger.confirmed();
            sleep(2000).await;
            let since = ledger.confirmed() - before;
            // A failed replica reopens every five seconds, and may then acknowledge messages in flight, for which its
            // WAL still has space.
            ensure!(since < 100, "{since} of some 1600 messages were acknowledged with {} full disks", full.len());
            cluster.kill9(one)?;
            cluster.restart(one)?;
            sleep(1500).await;
            for node in &full {
                cluster.disk(*node).free()?;
            }
            // A node that cannot even record its boot waits for free space instead of exiting.
            cluster.check_alive()?;
            cluster.wait_all_recovered(Duration::from_secs(30)).await?;
            let before = ledger.confirmed();
            cluster
                .until(Duration::from_secs(10), "writes continue", async |_: &mut Cluster| {
                    ensure!(ledger.confirmed() > before + 200, "{} acknowledged since", ledger.confirmed() - before);
                    Ok(())
                })
                .await?;
        }
        load.finish().await?;
        cluster.wait_replicas("FULL").await?;
        cluster.audit_with(Verifier::new().ways(&DIRECT_VIEWS), "FULL", &ledger).await?;
        Ok(())
    });
}

/// A node whose WAL is missing or truncated, but whose other files exist, could vote for a peer that lacks entries it
/// has acknowledged. It refuses to start. Once wiped, it joins as a new member.
#[test]
fn a_node_with_a_missing_or_truncated_wal_refuses_to_start() {
    run(async |cluster| {
        cluster.create_stream(Cluster::stream_config("LOG", 3)).await?;
        let ledger = Ledger::new();
        let load = Load::start(cluster, "LOG", &ledger, LoadOptions::on("LOG").size(2048)).await?;
        sleep(3000).await;
        load.finish().await?;
        cluster.wait_replicas("LOG").await?;
        let node = (cluster.leader_of("LOG").await? + 1) % 3;
        let log = cluster.nodes()[node].store().join("wal");

        cluster.kill9(node)?;
        let first = fs::read_dir(&log)?.filter_map(Result::ok).map(|entry| entry.path()).min();
        let first = first.filter(|path| path.extension().is_some_and(|ext| ext == "wal"));
        let Some(first) = first else { anyhow::bail!("no segment in {}", log.display()) };
        let whole = cluster.nodes()[node].log().with_extension("wal");
        fs::copy(&first, &whole)?;
        fs::OpenOptions::new().write(true).open(&first)?.set_len(300_000)?;
        cluster.restart(node)?;
        let said = cluster.ended(node, RECOVERED).await?;
        ensure!(said.contains("expected a file of"), "a truncated WAL: {said}");

        fs::copy(&whole, &first)?;
        cluster.restart(node)?;
        cluster.wait_recovered(node, RECOVERED).await?;
        cluster.kill9(node)?;
        fs::remove_dir_all(&log)?;
        // A supervisor restarts the node repeatedly, so a refused start must not let the next one succeed.
        for _ in 0..2 {
            cluster.restart(node)?;
            let said = cluster.ended(node, RECOVERED).await?;
            ensure!(said.contains("the WAL is gone"), "no WAL: {said}");
        }
        ensure!(!log.exists(), "a refused start created a new WAL");

        cluster.wipe(node)?;
        cluster.restart(node)?;
        cluster.wait_recovered(node, Duration::from_secs(20)).await?;
        cluster.wait_replicas("LOG").await?;
        cluster.lead("LOG", node).await?;
        cluster.audit_with(Verifier::new().ways(&DIRECT_VIEWS), "LOG", &ledger).await?;
        Ok(())
    });
}

fn copy_tree(from: &Path, to: &Path) -> anyhow::Result<()> {
    let status = Command::new("cp").arg("-a").args([from, to]).status()?;
    ensure!(status.success(), "cp -a {} {}", from.display(), to.display());
    Ok(())
}

/// A node that runs out of file descriptors under load loses nothing, and recovers by itself once the limit is raised.
#[test]
fn a_node_recovers_from_running_out_of_file_descriptors() {
    run(async |cluster| {
        if !cluster.is_headwater() {
            return Ok(());
        }
        cluster.create_stream(Cluster::stream_config("FILES", 3)).await?;
        let ledger = Ledger::new();
        let load = Load::start(cluster, "FILES", &ledger, LoadOptions::on("FILES").rate(500.0).size(8192)).await?;
        sleep(1000).await;
        let node = cluster.leader_of("FILES").await?;
        let Some(pid) = cluster.nodes()[node].pid() else { anyhow::bail!("n{} is down", node + 1) };
        let allow = |files: &str| {
            let limit =
                Command::new("prlimit").args(["--pid", &pid.to_string(), &format!("--nofile={files}:")]).status()?;
            ensure!(limit.success(), "prlimit: {limit}");
            anyhow::Ok(())
        };
        allow("8")?;
        sleep(4000).await;
        allow("1024")?;
        cluster.wait_recovered(node, Duration::from_secs(20)).await?;
        let before = ledger.confirmed();
        cluster
            .until(Duration::from_secs(5), "writes continue", async |_: &mut Cluster| {
                ensure!(ledger.confirmed() > before + 200, "{} acknowledged since", ledger.confirmed() - before);
                Ok(())
            })
            .await?;
        load.finish().await?;
        cluster.wait_replicas("FILES").await?;
        cluster.audit_with(Verifier::new().ways(&DIRECT_VIEWS), "FILES", &ledger).await?;
        Ok(())
    });
}

/// A copy of a running node's store is restored before any other boot. The catalog has seen no newer boot, but the
/// peers know how far the node's WAL was synced.
#[test]
fn a_store_copied_while_its_node_ran_is_refused() {
    run(async |cluster| {
        cluster.create_stream(Cluster::stream_config("LIVE", 3)).await?;
        let ledger = Ledger::new();
        let load = Load::start(cluster, "LIVE", &ledger, LoadOptions::on("LIVE")).await?;
        sleep(1000).await;
        let node = cluster.leader_of("LIVE").await?;
        let (store, copy) = (cluster.nodes()[node].store(), cluster.nodes()[node].log().with_extension("copy"));
        // A copy with a checkpoint newer than its WAL would be repaired as corrupt instead.
        cluster.pause(node)?;
        copy_tree(&store, &copy)?;
        cluster.cont(node)?;
        sleep(1000).await;
        restore_and_expect_refusal(cluster, node, &copy, "or has lost records").await?;
        load.finish().await?;
        cluster.wait_replicas("LIVE").await?;
        cluster.audit_with(Verifier::new().ways(&DIRECT_VIEWS), "LIVE", &ledger).await?;
        Ok(())
    });
}

/// Replaces a node's store with `copy`. Checks that the node is quarantined, that its next start fails with `why`, and
/// that it joins as a new member once it is wiped.
async fn restore_and_expect_refusal(cluster: &mut Cluster, node: usize, copy: &Path, why: &str) -> anyhow::Result<()> {
    cluster.kill9(node)?;
    cluster.wipe(node)?;
    copy_tree(copy, &cluster.nodes()[node].store())?;
    cluster.restart(node)?;
    cluster
        .until(RECOVERED, "the copy is refused", async |cluster: &mut Cluster| {
            let recovery = cluster.recovery(node).await?;
            let phases: Vec<_> = recovery.groups.iter().map(|group| group.phase.clone()).collect();
            // The stream is not listed if the ban arrives before the catalog is replayed.
            ensure!(!phases.is_empty() && phases.iter().all(|phase| phase == "Quarantined"), "{phases:?}");
            Ok(())
        })
        .await?;
    cluster.kill9(node)?;
    cluster.restart(node)?;
    let said = cluster.ended(node, RECOVERED).await?;
    ensure!(said.contains(why), "{said}");
    cluster.wipe(node)?;
    cluster.restart(node)?;
    cluster.wait_recovered(node, Duration::from_secs(20)).await?;
    Ok(())
}

/// A store restored from an older copy has forgotten its votes and acknowledged entries. The cluster remembers a newer
/// boot of it, and refuses it permanently. Once wiped, the node joins as a new member.
#[test]
fn a_store_restored_from_an_older_boot_is_refused_permanently() {
    run(async |cluster| {
        cluster.create_stream(Cluster::stream_config("COPY", 3)).await?;
        let node = (cluster.leader_of("COPY").await? + 1) % 3;
        let (store, copy) = (cluster.nodes()[node].store(), cluster.nodes()[node].log().with_extension("copy"));
        cluster.stop(node)?;
        copy_tree(&store, &copy)?;
        cluster.restart(node)?;
        cluster.wait_recovered(node, RECOVERED).await?;
        let ledger = Ledger::new();
        let load = Load::start(cluster, "COPY", &ledger, LoadOptions::on("COPY")).await?;
        sleep(1000).await;
        load.finish().await?;
        restore_and_expect_refusal(cluster, node, &copy, "restored from an older copy").await?;
        cluster.wait_replicas("COPY").await?;
        cluster.audit_with(Verifier::new().ways(&DIRECT_VIEWS), "COPY", &ledger).await?;
        Ok(())
    });
}
