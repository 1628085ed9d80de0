//! Many streams through a rolling restart and a crash loop.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use headwater_audit::{Ledger, Verifier};
use headwater_cluster_tests::{Cluster, DIRECT_VIEWS, Load, LoadOptions};

use crate::{RECOVERED, run, sleep};

const STREAMS: usize = 40;
/// How many of the streams are under load.
const BUSY: usize = 4;

/// After a rolling restart, and a node that restarts faster than it recovers, every stream has a leader and all its
/// replicas, whether it is idle or busy.
#[test]
fn many_streams_survive_a_rolling_restart_and_a_crash_loop() {
    run(async |cluster| {
        let names: Vec<_> = (0..STREAMS).map(|n| format!("MANY{n}")).collect();
        for name in &names {
            cluster.create_stream(Cluster::stream_config(name, 3)).await?;
        }
        let (mut ledgers, mut loads) = (Vec::new(), Vec::new());
        for name in &names[..BUSY] {
            let ledger = Ledger::named(name);
            loads.push(Load::start(cluster, name, &ledger, LoadOptions::on(name).rate(50.0)).await?);
            ledgers.push(ledger);
        }
        for node in 0..3 {
            cluster.stop(node)?;
            cluster.restart(node)?;
            cluster.wait_recovered(node, RECOVERED).await?;
        }
        for round in 0..3 {
            sleep(150 * round).await;
            cluster.kill9(1)?;
            cluster.restart(1)?;
        }
        cluster.wait_all_recovered(RECOVERED).await?;
        for load in loads {
            let published = load.finish().await?;
            ensure!(published.iter().all(|run| run.unknown + run.refused == 0), "{published:?}");
        }
        for name in &names {
            cluster.wait_replicas(name).await.with_context(|| name.clone())?;
        }
        for (name, ledger) in names.iter().zip(&ledgers) {
            cluster.audit_with(Verifier::new().ways(&DIRECT_VIEWS), name, ledger).await?;
        }
        let recovery = cluster.recovery(1).await?;
        ensure!(recovery.groups.len() == STREAMS + 1, "n2 has {} groups", recovery.groups.len());
        let slow = Duration::from_secs(5);
        let context = cluster.jetstream().await?;
        for name in &names {
            let published =
                tokio::time::timeout(slow, async { context.publish(format!("{name}.x"), "x".into()).await?.await });
            published.await.with_context(|| format!("{name} does not take a message"))??;
        }
        Ok(())
    });
}
