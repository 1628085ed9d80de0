//! Rolling upgrades from a released binary, `HEADWATER_FORMER_BIN`, to the one under test. `make upgrade` runs these.

use std::fs;
use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use headwater_audit::{Ledger, Verifier};
use headwater_cluster_tests::{Build, Cluster, DIRECT_VIEWS, Durable, Load, LoadOptions, Mode, Server};

use super::versions::{NEWEST, change_build, roll_from_level_one};
use crate::run_on;

mod async_persist;
mod commands;
mod level_five;
mod loss_reports;

const RECOVERED: Duration = Duration::from_secs(30);

fn released() -> PathBuf {
    let released = std::env::var_os("HEADWATER_FORMER_BIN").expect("HEADWATER_FORMER_BIN is unset: use make upgrade");
    let (Server::Headwater(tested) | Server::NatsServer(tested)) = Server::find().unwrap();
    assert!(fs::read(&released).unwrap() != fs::read(tested).unwrap(), "both binaries are the same build");
    released.into()
}

/// Waits until a cluster with nodes of the release uses the release's newest format level, and returns that level. The
/// version number does not tell, because two releases share one.
async fn released_level(cluster: &mut Cluster) -> anyhow::Result<u16> {
    cluster
        .until(RECOVERED, "the release is at its newest format level", async |cluster: &mut Cluster| {
            let supported = cluster.known_nodes(0).await?.iter().filter_map(|node| node.format_level).min();
            let newest = supported.context("no node reports a level")?;
            ensure!(cluster.format_level(0).await? == newest);
            Ok(newest)
        })
        .await
}

/// Waits until every stream has acknowledged more messages.
async fn writes_continue(cluster: &mut Cluster, streams: &[(String, Ledger)]) -> anyhow::Result<()> {
    for (name, ledger) in streams {
        let wanted = ledger.confirmed() + 50;
        cluster
            .until(RECOVERED, "writes continue", async |_: &mut Cluster| {
                ensure!(ledger.confirmed() >= wanted, "{name} stalls at {}", ledger.confirmed());
                Ok(())
            })
            .await?;
    }
    Ok(())
}

#[test]
fn a_release_at_format_level_one_rolls_forward_and_back() {
    roll_from_level_one(Some(released()));
}

/// Every sync mode at R1 and R3. Each build leads the other, and one node goes back on the way.
#[test]
fn a_loaded_release_rolls_to_this_build_without_loss() {
    let (old, new) = (&Build { binary: Some(released()), format_level: None }, &Build::default());
    run_on(async { Cluster::prepare(3) }, async |cluster| {
        // Release 0.1.0 (level 2) reads a byte order mark differently, and must still be accepted.
        let mut secret = tempfile::NamedTempFile::new()?;
        writeln!(secret, "\u{feff}a-secret-of-this-test")?;
        cluster.set_env("HEADWATER_CLUSTER_SECRET_FILE", &secret.path().to_string_lossy());
        cluster.set_build(&[0, 1, 2], old);
        cluster.start_all().await?;
        let (mut streams, mut loads) = (Vec::new(), Vec::new());
        for (mode, replicas) in Mode::ALL.into_iter().flat_map(|mode| [(mode, 1), (mode, 3)]) {
            let name = format!("{}-R{replicas}", mode.name());
            let ledger = Ledger::named(&name);
            cluster
                .create_stream(Cluster::durable_config(&name, Durable { mode, async_flush: true, replicas }))
                .await?;
            loads.push(Load::start(cluster, &name, &ledger, LoadOptions::on(&name).rate(200.0).size(2048)).await?);
            streams.push((name, ledger));
        }
        // With every node upgraded, only the pin keeps the rollback possible.
        let pinned = &Build { binary: None, format_level: Some(released_level(cluster).await?) };
        for (node, build) in [(0, new), (1, new), (2, pinned), (0, old), (0, new), (2, new)] {
            change_build(cluster, node, build).await?;
            for (name, _) in streams.iter().filter(|(name, _)| name.ends_with("R3")) {
                cluster.lead(name, node).await?;
            }
            writes_continue(cluster, &streams).await?;
        }
        cluster
            .until(RECOVERED, "the cluster is at the newest format level", async |cluster: &mut Cluster| {
                ensure!(cluster.format_level(0).await? == NEWEST);
                Ok(())
            })
            .await?;
        writes_continue(cluster, &streams).await?;
        for load in loads {
            load.finish().await?;
        }
        for (name, ledger) in &streams {
            cluster.wait_replicas(name).await?;
            let report = cluster.audit_with(Verifier::new().ways(&DIRECT_VIEWS), name, ledger).await?;
            println!("{name}: {} acknowledged, {} lost", report.confirmed, report.lost);
        }
        Ok(())
    });
}

/// Each build reads the mount identity that the other left at a crash. The one that release 0.1.0 (level 2) writes
/// proves nothing, so neither build trusts it.
#[test]
fn a_crashed_node_comes_back_as_the_other_build() {
    let (old, new) = (&Build { binary: Some(released()), format_level: None }, &Build::default());
    run_on(async { Cluster::prepare(3) }, async |cluster| {
        cluster.set_build(&[0, 1, 2], old);
        cluster.start_all().await?;
        let durable = Durable { mode: Mode::Interval, async_flush: true, replicas: 3 };
        cluster.create_stream(Cluster::durable_config("CRASH", durable)).await?;
        let has_mount_identity = released_level(cluster).await? > 2;
        let ledger = Ledger::new();
        let load = Load::start(cluster, "CRASH", &ledger, LoadOptions::on("CRASH").size(8192)).await?;
        for (node, build) in [(0, new), (1, new), (0, old)] {
            writes_continue(cluster, &[("CRASH".to_owned(), ledger.clone())]).await?;
            let rejoins = |cluster: &Cluster| cluster.nodes()[node].log_text().matches("rejoining as a new").count();
            let before = rejoins(cluster);
            cluster.kill9(node)?;
            cluster.set_build(&[node], build);
            cluster.restart(node)?;
            cluster.wait_recovered(node, RECOVERED).await?;
            let has_rejoined = rejoins(cluster) > before;
            ensure!(has_rejoined != has_mount_identity, "n{} has rejoined: {has_rejoined}", node + 1);
        }
        load.finish().await?;
        cluster.wait_replicas("CRASH").await?;
        cluster.audit_with(Verifier::new().ways(&DIRECT_VIEWS), "CRASH", &ledger).await.map(drop)
    });
}

/// Release 0.1.0 leaves `noWait` in its replica files.
#[test]
fn a_stream_that_the_release_changed_to_always_recovers_as_always() {
    crate::crashes::finished_changes::change_and_lose_a_node(&Build { binary: Some(released()), format_level: None });
}
