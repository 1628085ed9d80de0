//! WAL size limits, and catch-up by snapshot for a replica that was down for longer than the Raft log is retained.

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
/// 900 MiB: more than the WAL's target of 8 segments of 64 MiB.
const MEANWHILE: usize = 1800;
/// More entries than the Raft log retains for lagging followers, so that a wiped follower needs a snapshot.
const BEYOND_THE_LOG: usize = 600;
/// The 8 segments of the target, one being written, one being released, and two spares.
const WAL_BYTES_MAX: u64 = 12 * (64 << 20);

/// Time to read, send, write, sync and reread 900 MiB.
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

/// The bytes that a node received and reused for its last snapshot, according to its log file.
fn last_snapshot(log: &str) -> Option<(u64, u64)> {
    let line = log.lines().rfind(|line| line.contains("snapshot received"))?;
    let figure = |name: &str| line.split(name).nth(1)?.split_whitespace().next()?.parse().ok();
    Some((figure("received=")?, figure("reused=")?))
}

fn wal_bytes(cluster: &Cluster, node: usize) -> anyhow::Result<u64> {
    let files = std::fs::read_dir(cluster.nodes()[node].store().join("wal"))?;
    files.map(|file| Ok(file?.metadata()?.len())).sum()
}

/// While a follower is down, the other nodes' WALs stay bounded. When it returns, it receives only the blocks it lacks.
#[test]
fn the_wal_is_bounded_while_a_follower_is_down_and_only_missing_blocks_are_sent() {
    run(async |cluster| {
        cluster.create_stream(Cluster::stream_config("AWAY", 3)).await?;
        publish(cluster, BEFORE).await?;
        cluster.wait_replicas("AWAY").await?;
        let away = (cluster.leader_of("AWAY").await? + 1) % 3;
        cluster.stop(away)?;
        publish(cluster, MEANWHILE).await?;
        for node in (0..3).filter(|node| *node != away) {
            let wal = cluster
                .until(RECOVERED, "the WAL is trimmed", async |cluster: &mut Cluster| {
                    let bytes = wal_bytes(cluster, node)?;
                    ensure!(bytes <= WAL_BYTES_MAX, "n{} has {} MiB of WAL", node + 1, bytes >> 20);
                    Ok(bytes)
                })
                .await?;
            ensure!(wal > 0, "it has no WAL");
        }
        cluster.restart(away)?;
        cluster.wait_recovered(away, COPIED).await?;
        cluster.wait_replicas("AWAY").await?;
        let log = cluster.nodes()[away].log_text();
        let (received, reused) = last_snapshot(&log).context("it caught up without a snapshot")?;
        ensure!(reused >= 120 << 20, "{reused} bytes were reused, {received} were sent");
        ensure!(received < (MEANWHILE * SIZE + (70 << 20)) as u64, "{received} bytes were sent, {reused} were reused");
        // The follower can lead, serve and restart from the snapshot it installed.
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

/// Publishes from four clients for `time`, ignoring errors.
async fn keep_publishing(cluster: &mut Cluster, time: Duration) -> anyhow::Result<()> {
    let (context, began) = (cluster.jetstream().await?, Instant::now());
    let payload = noise(7, SIZE);
    let publishers = (0..4).map(|n| {
        let (context, payload) = (context.clone(), payload.clone());
        async move {
            while began.elapsed() < time {
                let sent = async { context.publish(format!("AWAY.{n}"), payload.clone()).await?.await };
                // The publish may be rejected or time out.
                let _tried = tokio::time::timeout(Duration::from_secs(1), sent).await;
            }
        }
    });
    join_all(publishers).await;
    Ok(())
}

/// The WAL stays bounded while no store can flush and while there is no quorum, however long clients keep publishing.
#[test]
fn the_wal_is_bounded_without_a_flush_and_without_a_quorum() {
    const TRIED: Duration = Duration::from_secs(12);
    run(async |cluster| {
        cluster.create_stream(Cluster::stream_config("AWAY", 3)).await?;
        for node in 0..3 {
            cluster.set_faults(node, "any streams/ delay 3600000")?;
        }
        keep_publishing(cluster, TRIED).await?;
        let bounded = |cluster: &Cluster, nodes: &[usize]| {
            for node in nodes {
                let bytes = wal_bytes(cluster, *node)?;
                ensure!(bytes <= WAL_BYTES_MAX, "n{} has {} MiB of WAL", node + 1, bytes >> 20);
            }
            anyhow::Ok(())
        };
        bounded(cluster, &[0, 1, 2]).context("no store is flushed")?;
        // The flush jobs are still blocked on the disk, so the nodes must be killed.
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
        keep_publishing(cluster, TRIED).await?;
        bounded(cluster, &[left]).context("no quorum")?;
        for node in (0..3).filter(|node| *node != left) {
            cluster.restart(node)?;
        }
        cluster.wait_all_recovered(COPIED).await?;
        // Leaders may still move.
        cluster.until(RECOVERED, "writes continue", async |cluster: &mut Cluster| publish(cluster, 10).await).await?;
        cluster.wait_replicas("AWAY").await
    });
}

/// How many blocks of an incoming snapshot were modified after `since`.
fn blocks_since(cluster: &Cluster, node: usize, since: SystemTime) -> usize {
    let files = |dir: &Path| std::fs::read_dir(dir).into_iter().flatten().flatten().map(|file| file.path());
    files(&cluster.nodes()[node].store().join("streams"))
        .filter(|dir| dir.extension().is_some_and(|ext| ext == "incoming"))
        .flat_map(|dir| files(&dir.join("blocks")))
        .filter(|file| file.extension().is_some_and(|ext| ext == "blk"))
        .filter(|block| block.metadata().and_then(|block| block.modified()).is_ok_and(|at| at > since))
        .count()
}

/// Waits until `blocks` blocks of an incoming snapshot have been modified, counting from this call.
async fn wait_for_incoming_blocks(cluster: &Cluster, node: usize, blocks: usize) -> anyhow::Result<()> {
    #[expect(clippy::disallowed_methods, reason = "compared with the times of files")]
    let (began, since) = (Stopwatch::start(), SystemTime::now());
    while blocks_since(cluster, node, since) < blocks {
        began.within(RECOVERED, "the beginning of the transfer")?;
        sleep(2).await;
    }
    Ok(())
}

/// A wiped follower of an idle stream catches up by snapshot. The sender is killed during the transfer, and then the
/// follower is, twice. No partial block may count as complete, and complete blocks must not be sent again.
#[test]
fn a_snapshot_transfer_resumes_after_either_side_is_killed() {
    run(async |cluster| {
        cluster.create_stream(Cluster::stream_config("AWAY", 3)).await?;
        publish(cluster, BEYOND_THE_LOG).await?;
        cluster.wait_replicas("AWAY").await?;
        let before = cluster.stream_info("AWAY").await?.state;
        let leader = cluster.leader_of("AWAY").await?;
        let wiped = (leader + 1) % 3;
        cluster.kill9(wiped)?;
        cluster.wipe(wiped)?;
        cluster.restart(wiped)?;
        wait_for_incoming_blocks(cluster, wiped, 1).await?;
        cluster.kill9(leader)?;
        cluster.restart(leader)?;
        for blocks in [2, 1] {
            wait_for_incoming_blocks(cluster, wiped, blocks).await?;
            cluster.kill9(wiped)?;
            cluster.restart(wiped)?;
        }
        cluster.wait_recovered(wiped, COPIED).await?;
        cluster.wait_all_recovered(RECOVERED).await?;
        cluster.wait_replicas("AWAY").await?;
        cluster.lead("AWAY", wiped).await?;
        let log = cluster.nodes()[wiped].log_text();
        let (received, reused) = last_snapshot(&log).context("it caught up without a snapshot")?;
        ensure!(reused >= 60 << 20, "{received} bytes were sent in the last transfer, {reused} were reused");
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
