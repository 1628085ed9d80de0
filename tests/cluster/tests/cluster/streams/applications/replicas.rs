//! Replay from an async snapshot reproduces its digest, and all replicas of a stream end with the same digest.

use std::collections::BTreeMap;

use anyhow::{Context as _, ensure};
use futures::TryStreamExt as _;
use headwater_cluster_tests::Cluster;

use super::workload::Workload;
use super::{NODES, TIMEOUT};

/// Pads the messages, because a replica takes a snapshot every MiB. They stay padded, because an idle stream may
/// checkpoint to free disk space.
pub(super) async fn take_async_snapshots(cluster: &mut Cluster, workloads: &[Workload]) -> anyhow::Result<()> {
    workloads.iter().for_each(|workload| workload.set_padded(true));
    let taken = async |cluster: &mut Cluster| {
        for node in 0..NODES {
            let report = cluster.recovery(node).await?;
            for Workload { stream, .. } in workloads {
                let group = report.stream(stream).context("no replica")?;
                let is_ahead =
                    group.snapshot.as_ref().is_some_and(|s| s.r#async && s.index > group.watermarks.persisted);
                ensure!(is_ahead, "{stream} on {} has none", report.node);
            }
        }
        Ok(())
    };
    cluster.until(TIMEOUT, "every replica has an async snapshot", taken).await
}

/// Names a replica that has never checked a replay against its snapshot's digest.
pub(super) fn not_yet_replayed(cluster: &Cluster, workloads: &[Workload]) -> Option<String> {
    cluster.nodes().iter().find_map(|node| {
        let log = node.log_text();
        let verified: String = log.lines().filter(|line| line.contains("replay verified the snapshot")).collect();
        let workload = workloads.iter().find(|workload| !verified.contains(&workload.stream))?;
        Some(format!("{} on {}", workload.stream, node.name()))
    })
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
