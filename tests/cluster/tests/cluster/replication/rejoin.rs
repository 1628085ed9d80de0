//! Replicas that may have lost acknowledged entries, or whose files are corrupt. They must not vote under their old
//! Raft ids. If their peers have the data, they rejoin by themselves as new members.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use headwater_audit::{Ledger, Verifier};
use headwater_cluster_tests::{Cluster, DIRECT_VIEWS, Load, LoadOptions};

use crate::{RECOVERED, flip_bit, run, sleep};

/// Time for a replica to refetch the stream, or for a group to hear from all its members before it resumes.
const REJOINED: Duration = Duration::from_secs(30);

fn relaxed(name: &str, mode: &str) -> async_nats::jetstream::stream::Config {
    let mut config = Cluster::stream_config(name, 3);
    config.metadata.insert("headwater.sync_mode".into(), mode.into());
    config
}

/// The newest file below `dir` with this ending.
fn newest(dir: &Path, ending: &str) -> anyhow::Result<PathBuf> {
    let names = fs::read_dir(dir).with_context(|| dir.display().to_string())?;
    let files = names.filter_map(Result::ok).map(|entry| entry.path());
    files.filter(|path| path.to_string_lossy().ends_with(ending)).max().with_context(|| format!("no {ending} file"))
}

#[expect(clippy::disallowed_methods, reason = "the node is down, and nothing here survives a crash")]
fn rename(from: &Path, to: &Path) -> anyhow::Result<()> {
    Ok(fs::rename(from, to)?)
}

/// The directory of the only stream in a node's store.
fn stream_dir(store: &Path) -> anyhow::Result<PathBuf> {
    newest(&store.join("streams"), "")
}

/// In `noWait`, a killed node may have lost acknowledged entries, and must not help elect a leader that lacks them. It
/// rejoins as a new member, and nothing is lost.
#[test]
fn a_replica_that_may_have_lost_entries_rejoins_as_a_new_member_long() {
    run(async |cluster| {
        if !cluster.is_headwater() {
            return Ok(());
        }
        cluster.create_stream(relaxed("LOOSE", "noWait")).await?;
        let ledger = Ledger::new();
        let load = Load::start(cluster, "LOOSE", &ledger, LoadOptions::on("LOOSE")).await?;
        sleep(1000).await;
        let victim = cluster.leader_of("LOOSE").await?;
        cluster.kill9(victim)?;
        sleep(500).await;
        cluster.restart(victim)?;
        cluster.wait_recovered(victim, REJOINED).await?;
        let role = cluster.recovery(victim).await?.stream("LOOSE").map(|group| group.role.clone());
        ensure!(role.as_deref().is_some_and(|role| role != "Learner"), "recovered, its role is {role:?}");
        load.finish().await?;
        cluster.wait_replicas("LOOSE").await?;
        cluster.audit_each_leader("LOOSE", &ledger).await
    });
}

/// A quarantined replica still may lack acknowledged entries after a clean stop, so it must keep waiting for its peers.
#[test]
fn a_clean_stop_does_not_end_a_quarantine() {
    run(async |cluster| {
        if !cluster.is_headwater() {
            return Ok(());
        }
        cluster.create_stream(relaxed("WAIT", "noWait")).await?;
        cluster.wait_replicas("WAIT").await?;
        cluster.kill_all()?;
        let is_quarantined = async |cluster: &mut Cluster| {
            let recovery = cluster.recovery(0).await?;
            let phase = recovery.stream("WAIT").map(|group| group.phase.clone());
            ensure!(phase.as_deref() == Some("Quarantined"), "it is {phase:?}");
            Ok(())
        };
        cluster.restart(0)?;
        cluster.until(REJOINED, "it is quarantined", is_quarantined).await?;
        cluster.stop(0)?;
        cluster.restart(0)?;
        cluster.until(REJOINED, "it is quarantined again", is_quarantined).await?;
        cluster.start_all().await?;
        cluster.wait_all_recovered(REJOINED).await
    });
}

/// One replica's checkpoint is corrupt. The replica serves no wrong data, and is repaired from its peers. The simulator
/// tries every file and kind of damage.
#[test]
fn a_replica_with_a_corrupt_checkpoint_is_repaired_from_its_peers_long() {
    run(async |cluster| {
        if !cluster.is_headwater() {
            return Ok(());
        }
        cluster.create_stream(Cluster::stream_config("HEAL", 3)).await?;
        let ledger = Ledger::new();
        let load = Load::start(cluster, "HEAL", &ledger, LoadOptions::on("HEAL").rate(500.0).size(4096)).await?;
        sleep(2000).await;
        let node = (cluster.leader_of("HEAL").await? + 1) % 3;
        // A clean stop leaves a checkpoint of everything.
        cluster.stop(node)?;
        flip_bit(&newest(&stream_dir(&cluster.nodes()[node].store())?, "checkpoint")?, 40)?;
        cluster.restart(node)?;
        cluster.wait_recovered(node, REJOINED).await?;
        load.finish().await?;
        cluster.wait_replicas("HEAL").await?;
        cluster.audit_each_leader("HEAL", &ledger).await
    });
}

/// A replica reports `Recovered` only once it votes, so another may fail as soon as it does. Wipes and corruption
/// alternate without a pause.
#[test]
fn another_replica_may_fail_as_soon_as_the_previous_one_has_recovered_long() {
    run(async |cluster| {
        if !cluster.is_headwater() {
            return Ok(());
        }
        cluster.create_stream(Cluster::stream_config("TURNS", 3)).await?;
        let ledger = Ledger::new();
        let load = Load::start(cluster, "TURNS", &ledger, LoadOptions::on("TURNS").rate(300.0)).await?;
        sleep(1000).await;
        for turn in 0..4 {
            let node = (cluster.leader_of("TURNS").await? + 1 + turn % 2) % 3;
            cluster.kill9(node)?;
            if turn % 2 == 0 {
                cluster.wipe(node)?;
            } else {
                flip_bit(&newest(&stream_dir(&cluster.nodes()[node].store())?.join("blocks"), ".blk")?, 300)?;
            }
            cluster.restart(node)?;
            cluster.wait_recovered(node, REJOINED).await?;
        }
        load.finish().await?;
        cluster.wait_replicas("TURNS").await?;
        cluster.audit_each_leader("TURNS", &ledger).await
    });
}

/// The node of an R1 stream returns with an empty disk. The recovery report and `/healthz` show the loss, and requests
/// for the stream fail instead of hanging.
#[test]
fn an_r1_stream_on_a_wiped_node_is_reported_as_lost() {
    run(async |cluster| {
        if !cluster.is_headwater() {
            return Ok(());
        }
        cluster.create_stream(Cluster::stream_config("ALONE", 1)).await?;
        let node = cluster.leader_of("ALONE").await?;
        cluster.kill9(node)?;
        cluster.wipe(node)?;
        cluster.restart(node)?;
        cluster
            .until(REJOINED, "the loss is reported", async |cluster: &mut Cluster| {
                let recovery = cluster.recovery(node).await?;
                let group = recovery.stream("ALONE").context("no such stream")?;
                ensure!(group.phase == "Failed", "it is {}", group.phase);
                let why = group.phase_why.clone().unwrap_or_default();
                ensure!(why.contains("held the only copy of ALONE"), "{why}");
                Ok(())
            })
            .await?;
        let health = reqwest::get(format!("{}/healthz", cluster.nodes()[node].http())).await?;
        ensure!(health.status() == 503, "healthz says {}", health.status());
        let client = cluster.client((node + 1) % 3).await?;
        let watch = headwater_cluster_tests::Stopwatch::start();
        let info = headwater_cluster_tests::api(&client, "STREAM.INFO.ALONE", &serde_json::json!({})).await;
        watch.within(RECOVERED, "an answer")?;
        ensure!(info.is_err(), "{info:?}");
        Ok(())
    });
}

/// The directory of an R1 stream is missing. The node reports that, and does not restart the stream at sequence 1.
#[test]
fn an_r1_stream_with_a_missing_directory_fails_instead_of_starting_empty() {
    run(async |cluster| {
        if !cluster.is_headwater() {
            return Ok(());
        }
        cluster.create_stream(Cluster::stream_config("ONE", 1)).await?;
        let ledger = Ledger::new();
        let load = Load::start(cluster, "ONE", &ledger, LoadOptions::on("ONE")).await?;
        sleep(500).await;
        load.finish().await?;
        let node = cluster.leader_of("ONE").await?;
        let dir = stream_dir(&cluster.nodes()[node].store())?;
        let away = cluster.nodes()[node].log().with_extension("away");
        cluster.kill9(node)?;
        rename(&dir, &away)?;
        cluster.restart(node)?;
        cluster
            .until(RECOVERED, "the loss is reported", async |cluster: &mut Cluster| {
                let recovery = cluster.recovery(node).await?;
                let group = recovery.stream("ONE").context("no such stream")?;
                ensure!(group.phase == "Failed", "it is {}", group.phase);
                let why = group.phase_why.clone().unwrap_or_default();
                ensure!(why.contains("is gone"), "{why}");
                Ok(())
            })
            .await?;
        rename(&away, &dir)?;
        cluster.wait_recovered(node, REJOINED).await?;
        cluster.audit_with(Verifier::new().ways(&DIRECT_VIEWS), "ONE", &ledger).await?;

        // If its identity is missing too, the node must not adopt the remaining stream files into a new cluster.
        cluster.kill9(node)?;
        for gone in ["hard-state", "wal", "meta", "replicas"] {
            let path = cluster.nodes()[node].store().join(gone);
            if path.is_dir() { fs::remove_dir_all(path)? } else { fs::remove_file(path)? }
        }
        cluster.restart(node)?;
        let said = cluster.ended(node, RECOVERED).await?;
        ensure!(said.contains("there is a streams directory but no hard state"), "{said}");
        Ok(())
    });
}
