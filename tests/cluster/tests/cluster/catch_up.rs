//! A replica that was away for longer than the log is kept.

use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, ensure};
use async_nats::jetstream::stream::State;
use futures::future::{join_all, try_join_all};
use headwater_cluster_tests::{Cluster, Stopwatch, noise};

use crate::{RECOVERED, run, sleep};

/// Payload bytes of a message.
const SIZE: usize = 512 << 10;
/// Two full blocks of 64 MiB and some of a third.
const BEFORE: usize = 290;
/// 900 MiB: more than the 8 segments of 64 MiB that the log is to have.
const MEANWHILE: usize = 1800;
/// More than the entries that a log keeps for followers that are behind: an emptied one gets blocks.
const BEYOND_THE_LOG: usize = 600;
/// These, the one being written and one being let go, and two spares.
const LOG_BYTES_MAX: u64 = 12 * (64 << 20);

/// 900 MiB are read, sent, written, synced and read again.
const COPIED: Duration = Duration::from_secs(60);

async fn publish(cluster: &mut Cluster, count: usize) -> anyhow::Result<()> {
    let context = cluster.jetstream().await?;
    let payload = noise(7, SIZE);
    for _ in 0..count / 10 {
        let acks = try_join_all((0..10).map(|n| context.publish(format!("AWAY.{n}"), payload.clone()))).await?;
        try_join_all(acks.into_iter().map(IntoFuture::into_future)).await?;
    }
    Ok(())
}

/// The figures of the last snapshot that came to a node: bytes received, bytes it had.
fn last_snapshot(log: &str) -> Option<(u64, u64)> {
    let line = log.lines().rfind(|line| line.contains("snapshot came"))?;
    let figure = |name: &str| line.split(name).nth(1)?.split_whitespace().next()?.parse().ok();
    Some((figure("received=")?, figure("reused=")?))
}

fn log_bytes(cluster: &Cluster, node: usize) -> anyhow::Result<u64> {
    let files = std::fs::read_dir(cluster.nodes()[node].store().join("wal"))?;
    files.map(|file| Ok(file?.metadata()?.len())).sum()
}

/// B51, B30, B45: while a follower is away the others' logs do not grow without end, and it comes back by what it
/// misses: blocks that it has are not sent again.
#[test]
fn b51_b30_log_is_bounded_and_only_the_missing_part_is_copied() {
    run(async |cluster| {
        cluster.create_stream(Cluster::stream_config("AWAY", 3)).await?;
        publish(cluster, BEFORE).await?;
        cluster.wait_replicas("AWAY").await?;
        let away = (cluster.leader_of("AWAY").await? + 1) % 3;
        cluster.stop(away)?;
        publish(cluster, MEANWHILE).await?;
        for node in (0..3).filter(|node| *node != away) {
            let wal = cluster
                .until(RECOVERED, "the log is let go of", async |cluster: &mut Cluster| {
                    let bytes = log_bytes(cluster, node)?;
                    ensure!(bytes <= LOG_BYTES_MAX, "n{} has {} MiB of log", node + 1, bytes >> 20);
                    Ok(bytes)
                })
                .await?;
            ensure!(wal > 0, "it has a log");
        }
        cluster.restart(away)?;
        cluster.wait_recovered(away, COPIED).await?;
        cluster.wait_replicas("AWAY").await?;
        let log = cluster.nodes()[away].log_text();
        let (received, reused) = last_snapshot(&log).context("it caught up without a snapshot")?;
        ensure!(reused >= 120 << 20, "{reused} bytes were there, {received} were sent");
        ensure!(received < (MEANWHILE * SIZE + (70 << 20)) as u64, "{received} bytes were sent, {reused} were there");
        // It stands on what it has taken over.
        cluster.lead("AWAY", away).await?;
        let info = cluster.stream_info("AWAY").await?;
        ensure!(info.state.messages as usize == BEFORE + MEANWHILE, "{:?}", info.state);
        let stream = cluster.jetstream().await?.get_stream("AWAY").await?;
        for seq in [1, 200, 1000, info.state.last_sequence] {
            ensure!(stream.get_raw_message(seq).await?.payload.len() == SIZE, "message {seq}");
        }
        cluster.kill9(away)?;
        cluster.restart(away)?;
        cluster.wait_recovered(away, RECOVERED).await?;
        cluster.wait_replicas("AWAY").await
    });
}

/// Clients that go on trying for `time`, whatever comes of it.
async fn insist(cluster: &mut Cluster, time: Duration) -> anyhow::Result<()> {
    let (context, began) = (cluster.jetstream().await?, Instant::now());
    let payload = noise(7, SIZE);
    let publishers = (0..4).map(|n| {
        let (context, payload) = (context.clone(), payload.clone());
        async move {
            while began.elapsed() < time {
                let sent = async { context.publish(format!("AWAY.{n}"), payload.clone()).await?.await };
                // Refused, or without an answer.
                let _tried = tokio::time::timeout(Duration::from_secs(1), sent).await;
            }
        }
    });
    join_all(publishers).await;
    Ok(())
}

/// B51: the log does not grow without end while no store is flushed, nor while there is no quorum, however long clients try.
#[test]
fn b51_log_is_bounded_without_a_flush_and_without_a_quorum() {
    const TRIED: Duration = Duration::from_secs(12);
    run(async |cluster| {
        cluster.create_stream(Cluster::stream_config("AWAY", 3)).await?;
        for node in 0..3 {
            cluster.set_faults(node, "any streams/ delay 3600000")?;
        }
        insist(cluster, TRIED).await?;
        let bounded = |cluster: &Cluster, nodes: &[usize]| {
            for node in nodes {
                let bytes = log_bytes(cluster, *node)?;
                ensure!(bytes <= LOG_BYTES_MAX, "n{} has {} MiB of log", node + 1, bytes >> 20);
            }
            anyhow::Ok(())
        };
        bounded(cluster, &[0, 1, 2]).context("no store is flushed")?;
        // Their jobs are still waiting for the disk.
        cluster.kill_all()?;
        for node in 0..3 {
            cluster.no_faults(node)?;
        }
        cluster.start_all().await?;
        cluster.wait_all_recovered(COPIED).await?;
        let left = cluster.leader_of("AWAY").await?;
        for node in (0..3).filter(|node| *node != left) {
            cluster.kill9(node)?;
        }
        insist(cluster, TRIED).await?;
        bounded(cluster, &[left]).context("no quorum")?;
        for node in (0..3).filter(|node| *node != left) {
            cluster.restart(node)?;
        }
        cluster.wait_all_recovered(COPIED).await?;
        // Leaders may still move.
        cluster.until(RECOVERED, "writes go on", async |cluster: &mut Cluster| publish(cluster, 10).await).await?;
        cluster.wait_replicas("AWAY").await
    });
}

/// How many blocks of a snapshot were written to since then.
fn blocks_since(cluster: &Cluster, node: usize, since: SystemTime) -> usize {
    let files = |folder: &Path| std::fs::read_dir(folder).into_iter().flatten().flatten().map(|file| file.path());
    files(&cluster.nodes()[node].store().join("streams"))
        .filter(|folder| folder.extension().is_some_and(|ext| ext == "incoming"))
        .flat_map(|folder| files(&folder.join("blocks")))
        .filter(|file| file.extension().is_some_and(|ext| ext == "blk"))
        .filter(|block| block.metadata().and_then(|block| block.modified()).is_ok_and(|at| at > since))
        .count()
}

/// Waits until so many blocks of a snapshot have been written to from now on.
async fn coming_in(cluster: &Cluster, node: usize, blocks: usize) -> anyhow::Result<()> {
    #[expect(clippy::disallowed_methods, reason = "compared with the times of files")]
    let (began, since) = (Stopwatch::start(), SystemTime::now());
    while blocks_since(cluster, node, since) < blocks {
        began.within(RECOVERED, "the beginning of the transfer")?;
        sleep(2).await;
    }
    Ok(())
}

/// B12, B23, B45: an emptied follower of a stream that nobody writes to; in the middle of its catch-up the node that sends is
/// killed, and then it is itself, twice: nothing half is taken for whole, and what had come whole is not sent again.
#[test]
fn b45_killed_in_the_middle_of_a_catch_up() {
    run(async |cluster| {
        cluster.create_stream(Cluster::stream_config("AWAY", 3)).await?;
        publish(cluster, BEYOND_THE_LOG).await?;
        cluster.wait_replicas("AWAY").await?;
        let before = cluster.stream_info("AWAY").await?.state;
        let leader = cluster.leader_of("AWAY").await?;
        let emptied = (leader + 1) % 3;
        cluster.kill9(emptied)?;
        cluster.wipe(emptied)?;
        cluster.restart(emptied)?;
        coming_in(cluster, emptied, 1).await?;
        cluster.kill9(leader)?;
        cluster.restart(leader)?;
        for blocks in [2, 1] {
            coming_in(cluster, emptied, blocks).await?;
            cluster.kill9(emptied)?;
            cluster.restart(emptied)?;
        }
        cluster.wait_recovered(emptied, COPIED).await?;
        cluster.wait_all_recovered(RECOVERED).await?;
        cluster.wait_replicas("AWAY").await?;
        cluster.lead("AWAY", emptied).await?;
        let log = cluster.nodes()[emptied].log_text();
        let (received, reused) = last_snapshot(&log).context("it caught up without a snapshot")?;
        ensure!(reused >= 60 << 20, "{received} bytes were sent at last, {reused} were there");
        let after = cluster.stream_info("AWAY").await?.state;
        let figures = |state: &State| (state.messages, state.bytes, state.last_sequence);
        ensure!(figures(&after) == figures(&before), "{before:?}, then {after:?}");
        let stream = cluster.jetstream().await?.get_stream("AWAY").await?;
        for seq in (1..=after.last_sequence).step_by(17) {
            ensure!(stream.get_raw_message(seq).await?.payload.len() == SIZE, "message {seq}");
        }
        Ok(())
    });
}
