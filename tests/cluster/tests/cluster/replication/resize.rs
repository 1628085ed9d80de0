//! Changes of a stream's replica count under load, while nodes die. The simulator tries more permutations.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use async_nats::jetstream::stream::Config;
use headwater_audit::{Ledger, Verifier};
use headwater_cluster_tests::{Cluster, DIRECT_VIEWS, Load, LoadOptions, Node};

use super::transfers::Publishers;
use crate::{RECOVERED, permutations, run, run_on, sleep};

const STREAM: &str = "SIZE";

/// Time for new replicas to catch up, or for old ones to be removed, even on slow disks.
const RESIZED: Duration = Duration::from_secs(30);

async fn resize(cluster: &mut Cluster, replicas: usize) -> anyhow::Result<()> {
    let context = cluster.jetstream().await?;
    let config = Config { num_replicas: replicas, ..Cluster::stream_config(STREAM, 1) };
    cluster
        .until(RECOVERED, "the replica count is accepted", async |_: &mut Cluster| {
            let info = context.update_stream(&config).await?;
            ensure!(info.config.num_replicas == replicas, "{} replicas", info.config.num_replicas);
            Ok(())
        })
        .await
}

/// Waits until exactly `replicas` nodes have the stream, both in the Raft group and on disk.
async fn settled(cluster: &mut Cluster, replicas: usize) -> anyhow::Result<()> {
    let context = cluster.jetstream().await?;
    cluster
        .until(RESIZED, "all replicas are current", async |_: &mut Cluster| {
            let info = context.get_stream(STREAM).await?.get_info().await?;
            let others = info.cluster.map(|cluster| cluster.replicas).unwrap_or_default();
            // Followers always lag a little under load, so only `current` is checked.
            ensure!(others.len() + 1 == replicas && others.iter().all(|other| other.current), "{others:?}");
            Ok(())
        })
        .await?;
    cluster
        .until(RESIZED, "the other replicas are removed", async |cluster: &mut Cluster| {
            let mut have = Vec::new();
            for node in 0..cluster.nodes().len() {
                let recovery = cluster.recovery(node).await?;
                let is_there = recovery.groups.iter().any(|group| group.stream == STREAM);
                let dirs = std::fs::read_dir(cluster.nodes()[node].store().join("streams")).map_or(0, Iterator::count);
                ensure!(
                    dirs == usize::from(is_there),
                    "n{} has {dirs} directories, has a replica: {is_there}",
                    node + 1
                );
                have.extend(is_there.then_some(node));
                let leads = recovery.groups.iter().find(|group| group.stream == STREAM && group.role == "Leader");
                if let Some(group) = leads.filter(|_| replicas > 1) {
                    ensure!(group.voters.len() == replicas, "{} vote, of {replicas}", group.voters.len());
                }
            }
            ensure!(have.len() == replicas, "{have:?} have it, of {replicas}");
            Ok(())
        })
        .await
}

#[test]
fn publishers_do_not_notice_a_change_to_or_from_one_replica() {
    run(async |cluster| {
        if !cluster.is_headwater() {
            return Ok(());
        }
        let config = |replicas| Cluster::stream_config("S", replicas);
        cluster.create_stream(config(3)).await?;
        let (context, publishers) = (cluster.jetstream().await?, Publishers::start(cluster, &[0, 1, 2]).await?);
        let reopened = |cluster: &Cluster| -> usize {
            cluster.nodes().iter().map(|node| node.log_text().matches("reopening the replica").count()).sum()
        };
        context.update_stream(config(1)).await?;
        let has_no_group = async |cluster: &mut Cluster| {
            let logs = cluster.nodes().iter().map(Node::log_text);
            ensure!(logs.into_iter().any(|log| log.contains("needs no group")), "it is in its group");
            Ok(())
        };
        cluster.until(RESIZED, "the last replica leaves its group", has_no_group).await?;
        sleep(500).await;
        let before = reopened(cluster);
        context.update_stream(config(3)).await?;
        let has_group = async |cluster: &mut Cluster| {
            ensure!(reopened(cluster) > before, "it has not reopened");
            Ok(())
        };
        cluster.until(RESIZED, "the replica bootstraps a group", has_group).await?;
        sleep(500).await;
        let sent = publishers.finish().await?;
        let stored = async |cluster: &mut Cluster| {
            let stored = cluster.stream_info("S").await?.state.messages;
            ensure!(stored == sent, "{stored} of {sent} messages");
            Ok(())
        };
        cluster.until(RECOVERED, "every message is stored once", stored).await
    });
}

/// A stream goes from 1 to 3 replicas under load, and in the long form on to 5 and 3. During each change, the leader or
/// another node is killed. No acknowledged message is lost, and removed replicas leave no files.
#[test]
fn resizing_loses_nothing_while_nodes_die() {
    let five = async {
        let mut cluster = Cluster::prepare(5)?;
        cluster.start_all().await?;
        Ok(cluster)
    };
    run_on(five, async |cluster| {
        cluster.create_stream(Cluster::stream_config(STREAM, 1)).await?;
        let ledger = Ledger::new();
        let load = Load::start(cluster, STREAM, &ledger, LoadOptions::on(STREAM).rate(150.0)).await?;
        sleep(1000).await;
        for (round, replicas) in permutations(1, [3, 5, 3]).enumerate() {
            let change = async {
                resize(cluster, replicas).await?;
                sleep(300 * round as u64).await;
                let leader = cluster.leader_of(STREAM).await?;
                let killed = if round % 2 == 0 { leader } else { (leader + 1) % 5 };
                cluster.kill9(killed)?;
                sleep(500).await;
                cluster.restart(killed)?;
                cluster.wait_recovered(killed, RECOVERED).await?;
                settled(cluster, replicas).await?;
                let before = ledger.confirmed();
                cluster
                    .until(RECOVERED, "writes continue", async |_: &mut Cluster| {
                        ensure!(ledger.confirmed() > before + 50);
                        Ok(())
                    })
                    .await
            };
            change.await.with_context(|| format!("to {replicas} replicas"))?;
        }
        load.finish().await?;
        cluster.wait_replicas(STREAM).await?;
        cluster.audit_with(Verifier::new().ways(&DIRECT_VIEWS), STREAM, &ledger).await?;
        Ok(())
    });
}

/// All nodes are killed when the stream's new replicas have caught up but are still learners. The only voter resumes by
/// itself once it hears from them, and they recover too.
#[test]
fn a_stream_recovers_from_a_kill_of_all_nodes_before_its_learners_are_promoted_long() {
    run(async |cluster| {
        let mut config = Cluster::stream_config(STREAM, 1);
        config.metadata.insert("headwater.sync_mode".into(), "noWait".into());
        cluster.create_stream(config.clone()).await?;
        let context = cluster.jetstream().await?;
        context.publish(format!("{STREAM}.x"), "1".into()).await?.await?;
        let leader = cluster.leader_of(STREAM).await?;
        let new: Vec<usize> = (0..3).filter(|i| *i != leader).collect();
        config.num_replicas = 3;
        context.update_stream(&config).await?;
        cluster
            .until(RECOVERED, "the new replicas have everything", async |cluster: &mut Cluster| {
                for i in &new {
                    let recovery = cluster.recovery(*i).await?;
                    let phase = recovery.groups.iter().find(|group| group.stream == STREAM).map(|group| &*group.phase);
                    ensure!(phase == Some("Persisting"), "{phase:?}");
                }
                Ok(())
            })
            .await?;
        cluster.kill_all()?;
        for i in &new {
            cluster.restart(*i)?;
        }
        sleep(600).await;
        cluster.restart(leader)?;
        cluster.wait_all_recovered(Duration::from_secs(20)).await?;
        cluster.wait_replicas(STREAM).await?;
        ensure!(cluster.stream_info(STREAM).await?.state.messages <= 1);
        Ok(())
    });
}

/// Three replicas shrink to one, whose disk is slow. Its power is cut as soon as it is alone, and nothing is lost.
#[test]
fn the_last_replica_has_everything_on_disk_after_a_shrink_long() {
    run_on(Cluster::on_power_disks(3, 1 << 30), async |cluster| {
        cluster.create_stream(Cluster::stream_config(STREAM, 3)).await?;
        let ledger = Ledger::new();
        let load = Load::start(cluster, STREAM, &ledger, LoadOptions::on(STREAM).rate(200.0).size(4096)).await?;
        sleep(1500).await;
        let leader = cluster.leader_of(STREAM).await?;
        cluster.set_faults(leader, "sync streams/ delay 500")?;
        resize(cluster, 1).await?;
        settled(cluster, 1).await?;
        let holder = cluster.leader_of(STREAM).await?;
        cluster.cut_power(&[holder])?;
        cluster.no_faults(leader)?;
        cluster.restart(holder)?;
        cluster.wait_recovered(holder, RESIZED).await?;
        let before = ledger.confirmed();
        cluster
            .until(RECOVERED, "writes continue", async |_: &mut Cluster| {
                ensure!(ledger.confirmed() > before + 50);
                Ok(())
            })
            .await?;
        load.finish().await?;
        // The power cut may have come before the replica left its Raft group. Leaving restarts consumers without acks
        // from their last recorded position, as a leader change does, so the audit waits for it.
        let holder = cluster.leader_of(STREAM).await?;
        cluster
            .until(RESIZED, "it has left its group", async |cluster: &mut Cluster| {
                let recovery = cluster.recovery(holder).await?;
                let term = recovery.stream(STREAM).context("no replica")?.term;
                ensure!(term == 1, "its group is in term {term}");
                Ok(())
            })
            .await?;
        cluster.audit_with(Verifier::new().ways(&DIRECT_VIEWS), STREAM, &ledger).await?;
        Ok(())
    });
}
