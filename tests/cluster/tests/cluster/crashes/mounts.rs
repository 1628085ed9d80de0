//! After a crash, a node must tell a volume that was attached again from one that stayed mounted. Both keep the boot id
//! and the device number, and in a container both have a new mount id.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use headwater_audit::{Ledger, Verifier};
use headwater_cluster_tests::{Cluster, DIRECT_VIEWS, Load, LoadOptions};

use crate::run_on;

const DISK_BYTES: u64 = 1 << 30;
const RECOVERED: Duration = Duration::from_secs(30);

/// Creates a stream that does not fsync during the test.
async fn create(cluster: &mut Cluster, name: &str, replicas: usize) -> anyhow::Result<()> {
    let mut config = Cluster::stream_config(name, replicas);
    config.metadata.insert("headwater.sync_mode".into(), "interval".into());
    config.metadata.insert("headwater.sync_interval".into(), "5m".into());
    cluster.create_stream(config).await?;
    cluster.wait_replicas(name).await
}

async fn publish(cluster: &mut Cluster, name: &str, ledger: &Ledger) -> anyhow::Result<()> {
    let wanted = ledger.confirmed() + 100;
    let load = Load::start(cluster, name, ledger, LoadOptions::on(name)).await?;
    cluster
        .until(RECOVERED, "messages are acknowledged", async |_: &mut Cluster| {
            ensure!(ledger.confirmed() >= wanted, "{} of {wanted}", ledger.confirmed());
            Ok(())
        })
        .await?;
    load.finish().await.map(drop)
}

/// Only n1 and n2 hold the newest messages. n1 loses them, and must not form a quorum with n3 while n2 is paused.
fn reattached_volume_loses_nothing(file_system: &str) {
    run_on(Cluster::in_containers(file_system, DISK_BYTES), async |cluster| {
        let ledger = Ledger::new();
        create(cluster, "R3", 3).await?;
        cluster.lead("R3", 0).await?;
        cluster.stop(2)?;
        publish(cluster, "R3", &ledger).await?;
        cluster.pause(1)?;
        cluster.cut_power(&[0])?;
        cluster.restart(0)?;
        cluster.restart(2)?;
        cluster
            .until(RECOVERED, "n1 waits for n2", async |cluster: &mut Cluster| {
                let recovery = cluster.recovery(0).await?;
                let replica = recovery.stream("R3").context("not open")?;
                let names_n2 = replica.phase_why.as_ref().is_some_and(|why| why.contains("n2"));
                ensure!(replica.phase == "Quarantined" && names_n2, "{replica:?}");
                Ok(())
            })
            .await?;
        cluster.cont(1)?;
        cluster.wait_all_recovered(RECOVERED).await?;
        publish(cluster, "R3", &ledger).await?;
        cluster.wait_replicas("R3").await?;
        cluster.audit_with(Verifier::new().ways(&DIRECT_VIEWS), "R3", &ledger).await.map(drop)
    });
}

/// If the restart counted as an unclean boot that may have lost written data, the R3 replica would need both peers to
/// rejoin, and the R1 stream would report a possible loss.
fn container_restart_keeps_the_replicas(file_system: &str) {
    run_on(Cluster::in_containers(file_system, DISK_BYTES), async |cluster| {
        let streams = [("R1", 1, Ledger::new()), ("R3", 3, Ledger::new())];
        for (name, replicas, ledger) in &streams {
            create(cluster, name, *replicas).await?;
            publish(cluster, name, ledger).await?;
        }
        let victim = cluster.leader_of("R1").await?;
        cluster.stop((victim + 1) % 3)?;
        cluster.kill9(victim)?;
        cluster.restart(victim)?;
        cluster.wait_recovered(victim, RECOVERED).await?;
        publish(cluster, "R3", &streams[1].2).await?;
        cluster.start_all().await?;
        cluster.wait_all_recovered(RECOVERED).await?;
        for (name, _, ledger) in &streams {
            let recovery = cluster.recovery(victim).await?;
            let losses = &recovery.stream(name).context("not open")?.losses;
            ensure!(losses.is_empty(), "{name} reports {losses:?}");
            cluster.wait_replicas(name).await?;
            cluster.audit_with(Verifier::new().ways(&DIRECT_VIEWS), name, ledger).await?;
        }
        Ok(())
    });
}

#[test]
fn a_reattached_ext4_volume_loses_nothing() {
    reattached_volume_loses_nothing("ext4");
}

#[test]
fn a_container_restart_on_ext4_keeps_the_replicas() {
    container_restart_keeps_the_replicas("ext4");
}

#[test]
fn a_reattached_xfs_volume_loses_nothing() {
    reattached_volume_loses_nothing("xfs");
}

#[test]
fn a_container_restart_on_xfs_keeps_the_replicas() {
    container_restart_keeps_the_replicas("xfs");
}

#[test]
fn a_reattached_btrfs_volume_loses_nothing() {
    reattached_volume_loses_nothing("btrfs");
}

#[test]
fn a_container_restart_on_btrfs_keeps_the_replicas() {
    container_restart_keeps_the_replicas("btrfs");
}
