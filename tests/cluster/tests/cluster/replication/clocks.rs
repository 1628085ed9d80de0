//! A node whose system clock is wrong.

use std::fs::File;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, ensure};
use headwater_cluster_tests::Cluster;

use crate::{RECOVERED, run_on};

const SHIM: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster/replication/clocks.c");

/// Starts nodes whose clocks can be set ahead through files in `dir`.
async fn start(dir: &Path, count: usize) -> anyhow::Result<Cluster> {
    let library = dir.join("clocks.so");
    ensure!(Command::new("cc").args(["-shared", "-fPIC", SHIM, "-o"]).arg(&library).status()?.success());
    let mut cluster = Cluster::prepare(count)?;
    cluster.set_env("LD_PRELOAD", &library.to_string_lossy());
    cluster.set_env("CLOCKS_AHEAD", &dir.to_string_lossy());
    cluster.start_all().await?;
    Ok(cluster)
}

#[test]
fn a_leader_whose_clock_jumps_ahead_keeps_the_streams_time() {
    let dir = tempfile::tempdir().unwrap();
    run_on(start(dir.path(), 1), async |cluster| {
        let mut config = Cluster::stream_config("S", 1);
        config.max_age = std::time::Duration::from_secs(1800);
        cluster.create_stream(config).await?;
        let context = cluster.jetstream().await?;
        context.publish("S.x", "before".into()).await?.await?;
        File::create(dir.path().join(cluster.nodes()[0].pid().context("it runs")?.to_string()))?;
        context.publish("S.x", "at once".into()).await?.await?;
        let state = cluster.stream_info("S").await?.state;
        ensure!((state.last_timestamp - state.first_timestamp).whole_minutes() < 10, "{state:?}");

        let has_warned = async |cluster: &mut Cluster| {
            ensure!(cluster.nodes()[0].log_text().contains("the system clock has jumped"));
            Ok(())
        };
        cluster.until(RECOVERED, "the node warns", has_warned).await?;
        context.publish("S.x", "later".into()).await?.await?;
        let state = cluster.stream_info("S").await?.state;
        ensure!(
            state.messages == 3 && (state.last_timestamp - state.first_timestamp).whole_minutes() < 10,
            "{state:?}"
        );
        Ok(())
    });
}

#[test]
fn peers_overrule_a_node_that_starts_with_a_wrong_clock() {
    let dir = tempfile::tempdir().unwrap();
    run_on(start(dir.path(), 3), async |cluster| {
        cluster.create_stream(Cluster::stream_config("S", 3)).await?;
        cluster.kill9(2)?;
        // Only a process that starts while this file exists sees it.
        File::create(dir.path().join("new"))?;
        cluster.restart(2)?;
        let has_warned = async |cluster: &mut Cluster| {
            ensure!(cluster.nodes()[2].log_text().contains("disagrees with the other nodes"));
            Ok(())
        };
        cluster.until(RECOVERED, "the node warns", has_warned).await?;
        cluster.wait_recovered(2, RECOVERED).await?;
        cluster.lead("S", 2).await?;
        cluster.jetstream().await?.publish("S.x", "x".into()).await?.await?;
        let info = cluster.stream_info("S").await?;
        ensure!((info.state.last_timestamp - info.created).whole_minutes() < 10, "{info:?}");
        Ok(())
    });
}
