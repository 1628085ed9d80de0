//! The disk space of removed messages is reclaimed, wherever they are in a stream.

use anyhow::{Context as _, anyhow, ensure};
use async_nats::jetstream::consumer::pull;
use async_nats::jetstream::stream::RetentionPolicy;
use futures::StreamExt as _;
use futures::future::try_join_all;
use headwater_cluster_tests::{Cluster, noise};

use crate::{RECOVERED, run};

/// Payload bytes of a message.
const SIZE: usize = 128 << 10;
/// Subjects that are written once.
const OLD: usize = 24;
/// Messages to other subjects after each of those: 300 MiB in all, in blocks of 64 MiB.
const BETWEEN: usize = 100;
/// Only a hundredth of the data is live. This allows for the newest block, one full block, and the old file of a
/// compacted block.
const BLOCKS_BYTES_MAX: u64 = 200 << 20;

/// The lengths of a node's blocks and their indexes.
fn block_files(cluster: &Cluster, node: usize) -> anyhow::Result<Vec<u64>> {
    let mut lens = Vec::new();
    for stream in std::fs::read_dir(cluster.nodes()[node].store().join("streams"))? {
        let Ok(blocks) = std::fs::read_dir(stream?.path().join("blocks")) else { continue };
        // Skips a file that is removed during the listing.
        lens.extend(blocks.filter_map(|file| Some(file.ok()?.metadata().ok()?.len())));
    }
    Ok(lens)
}

/// A live value among many overwritten ones must not keep its whole block on disk.
#[test]
fn the_space_of_overwritten_values_is_reclaimed() {
    run(async |cluster| {
        let mut config = Cluster::stream_config("KV", 3);
        config.max_messages_per_subject = 1;
        cluster.create_stream(config).await?;
        let context = cluster.jetstream().await?;
        let payload = noise(7, SIZE);
        for old in 0..OLD {
            context.publish(format!("KV.old.{old}"), noise(old as u64, SIZE)).await?.await?;
            for _ in 0..BETWEEN / 10 {
                let acks = try_join_all((0..10).map(|n| context.publish(format!("KV.{n}"), payload.clone()))).await?;
                try_join_all(acks.into_iter().map(IntoFuture::into_future)).await?;
            }
        }
        cluster
            .until(RECOVERED, "space is reclaimed", async |cluster: &mut Cluster| {
                for node in 0..3 {
                    let bytes: u64 = block_files(cluster, node)?.iter().sum();
                    ensure!(bytes <= BLOCKS_BYTES_MAX, "n{} has {} MiB of blocks", node + 1, bytes >> 20);
                }
                Ok(())
            })
            .await?;
        cluster.kill_all()?;
        (0..3).try_for_each(|node| cluster.restart(node))?;
        cluster.wait_all_recovered(RECOVERED).await?;
        for node in 0..3 {
            cluster.lead("KV", node).await?;
            let stream = cluster.jetstream().await?.get_stream("KV").await?;
            for old in 0..OLD {
                let message = stream.get_last_raw_message_by_subject(&format!("KV.old.{old}")).await;
                let message = message.with_context(|| format!("value {old} at n{}", node + 1))?;
                ensure!(message.payload == noise(old as u64, SIZE), "value {old} differs");
            }
            let state = cluster.stream_info("KV").await?.state;
            ensure!(state.messages == OLD as u64 + 10, "{state:?}");
        }
        Ok(())
    });
}

/// Each round leaves one job in a block of its own.
#[test]
fn an_idle_work_queue_keeps_only_its_unacknowledged_jobs_in_one_block() {
    const JOBS: usize = 20;
    run(async |cluster| {
        let mut config = Cluster::stream_config("JOBS", 3);
        config.retention = RetentionPolicy::WorkQueue;
        cluster.create_stream(config).await?;
        let context = cluster.jetstream().await?;
        let worker = pull::Config {
            durable_name: Some("W".into()),
            filter_subject: "JOBS.done".into(),
            ..pull::Config::default()
        };
        let worker = context.get_stream("JOBS").await?.create_consumer(worker).await?;
        for round in 0..2 {
            context.publish(format!("JOBS.stuck.{round}"), noise(round, 100)).await?.await?;
            for _ in 0..JOBS {
                context.publish("JOBS.done", noise(7, SIZE)).await?.await?;
            }
            let mut jobs = worker.fetch().max_messages(JOBS).messages().await?;
            while let Some(job) = jobs.next().await {
                job.map_err(|e| anyhow!(e))?.double_ack().await.map_err(|e| anyhow!(e))?;
            }
            cluster
                .until(
                    2 * RECOVERED,
                    "one block, its index and the open block remain",
                    async |cluster: &mut Cluster| {
                        for node in 0..3 {
                            let lens = block_files(cluster, node)?;
                            // An idle stream may keep up to 1 MiB of removed messages in a block.
                            ensure!(
                                lens.len() == 3 && lens.iter().all(|len| *len < 1100 << 10),
                                "n{}: {lens:?}",
                                node + 1
                            );
                        }
                        Ok(())
                    },
                )
                .await?;
        }
        cluster.kill_all()?;
        cluster.start_all().await?;
        cluster.wait_all_recovered(RECOVERED).await?;
        let state = cluster.stream_info("JOBS").await?.state;
        ensure!((state.messages, state.last_sequence) == (2, 2 * (JOBS as u64 + 1)), "{state:?}");
        let stream = cluster.jetstream().await?.get_stream("JOBS").await?;
        for round in 0..2 {
            let job = stream.get_last_raw_message_by_subject(&format!("JOBS.stuck.{round}")).await?;
            ensure!(job.payload == noise(round, 100), "job {round} has another payload");
        }
        Ok(())
    });
}
