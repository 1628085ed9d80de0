//! Replay from an async snapshot reproduces its digest, and all replicas of a stream end with the same digest.

use std::collections::BTreeMap;

use anyhow::{Context as _, ensure};
use futures::TryStreamExt as _;
use headwater_cluster_tests::{Cluster, Mode};

use super::workload::Workload;
use super::{NODES, TIMEOUT, async_r3, progress};

/// Pads the messages of the `always` streams with async flush until each replica has an async snapshot.
/// Returns those streams.
pub(super) async fn take_async_snapshots(cluster: &mut Cluster, all: &[Workload]) -> anyhow::Result<Vec<String>> {
    let workloads: Vec<_> = all.iter().filter(|workload| workload.durable == async_r3(Mode::Always)).collect();
    ensure!(!workloads.is_empty(), "no stream takes async snapshots");
    let taken = async |cluster: &mut Cluster| {
        let reports = futures::future::try_join_all((0..NODES).map(|node| cluster.recovery(node))).await?;
        let mut missing = Vec::new();
        for Workload { stream, publisher, .. } in &workloads {
            let mut snapshots = reports.iter().map(|report| report.stream(stream)?.snapshot.as_ref());
            let needs_more = !snapshots.all(|snapshot| snapshot.is_some_and(|snapshot| snapshot.r#async));
            publisher.lock().padded = needs_more;
            missing.extend(needs_more.then_some(stream));
        }
        ensure!(missing.is_empty(), "{missing:?} have none");
        Ok(())
    };
    cluster.until(TIMEOUT, "every replica has an async snapshot", taken).await?;
    progress(cluster, all).await?;
    Ok(workloads.iter().map(|workload| workload.stream.clone()).collect())
}

pub(super) fn check_replayed(cluster: &Cluster, streams: &[String]) -> anyhow::Result<()> {
    for node in cluster.nodes() {
        let log = node.log_text();
        for stream in streams {
            let verified = log.lines().any(|line| line.contains("replay proved the snapshot") && line.contains(stream));
            ensure!(verified, "{} did not verify the snapshot of {stream}", node.name());
        }
    }
    Ok(())
}

/// Compares the checkpoints that a clean shutdown writes.
pub(super) async fn stop_and_compare_digests(cluster: &mut Cluster) -> anyhow::Result<()> {
    let streams: Vec<_> = cluster.jetstream().await?.streams().try_collect().await?;
    for stream in &streams {
        cluster.wait_replicas(&stream.config.name).await?;
    }
    (0..NODES).try_for_each(|node| cluster.stop(node))?;
    let mut by_stream = BTreeMap::<_, Vec<String>>::new();
    for node in cluster.nodes() {
        for directory in std::fs::read_dir(node.store().join("streams"))? {
            let directory = directory?;
            let checkpoint = cluster.inspect(&directory.path().join("checkpoint"))?;
            by_stream.entry(directory.file_name()).or_default().push(checkpoint);
        }
    }
    let found: usize = by_stream.values().map(Vec::len).sum();
    let replicas: usize = streams.iter().map(|stream| stream.config.num_replicas).sum();
    ensure!((by_stream.len(), found) == (streams.len(), replicas), "{found} checkpoints for {replicas} replicas");
    for checkpoints in by_stream.values() {
        for other in &checkpoints[1..] {
            ensure!(digest(other)? == digest(&checkpoints[0])?, "replicas differ:\n{}", checkpoints.join("\n"));
        }
    }
    Ok(())
}

fn digest(checkpoint: &str) -> anyhow::Result<&str> {
    let digest = checkpoint.lines().find_map(|line| line.trim().strip_prefix("digest "));
    digest.with_context(|| format!("no digest in {checkpoint}"))
}
