//! Recovery after a durability change is complete. The simulator tries every pair of settings.

use anyhow::{Context as _, ensure};
use headwater_cluster_tests::{Build, Cluster, Durable, Mode};

use super::durability::{change, in_force};
use crate::{RECOVERED, run_on};

/// Nodes of the build `before` change a stream from `noWait` to `always`, and are killed. Two nodes of the tested build
/// must then serve it.
pub(crate) fn change_and_lose_a_node(before: &Build) {
    run_on(async { Cluster::prepare(3) }, async |cluster| {
        cluster.set_build(&[0, 1, 2], before);
        cluster.start_all().await?;
        let durable = Durable { mode: Mode::NoWait, async_flush: true, replicas: 3 };
        cluster.create_stream(Cluster::durable_config("WAS", durable)).await?;
        let publish = async |cluster: &mut Cluster| {
            anyhow::Ok(cluster.jetstream().await?.publish("WAS.x", "x".into()).await?.await?.sequence)
        };
        publish(cluster).await?;
        change(cluster, "WAS", (Mode::Always, true)).await?;
        in_force(cluster, "WAS", (Mode::Always, true)).await?;
        let last = publish(cluster).await?;
        cluster.wait_replicas("WAS").await?;

        cluster.kill_all()?;
        cluster.set_build(&[0, 1, 2], &Build::default());
        for node in 0..2 {
            cluster.restart(node)?;
        }
        for node in 0..2 {
            cluster.wait_recovered(node, RECOVERED).await?;
            let recovery = cluster.recovery(node).await?;
            let group = recovery.stream("WAS").context("no replica")?;
            ensure!(group.losses.is_empty(), "{group:?}");
        }
        cluster
            .until(RECOVERED, "two nodes serve the stream", async |cluster: &mut Cluster| {
                ensure!(cluster.stream_info("WAS").await?.state.messages == last);
                Ok(())
            })
            .await?;
        ensure!(publish(cluster).await? == last + 1);
        Ok(())
    });
}

#[test]
fn two_of_three_nodes_serve_a_stream_that_was_changed_to_always() {
    change_and_lose_a_node(&Build::default());
}
