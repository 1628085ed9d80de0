//! Acknowledgements in sync mode `interval` do not wait for the fsync of a block, unless their promise depends on it.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use headwater_cluster_tests::{Cluster, Durable, Mode, SYNC_INTERVAL, noise};

use crate::{RECOVERED, one_node, run, run_on};

const MESSAGE_BYTES: usize = 1_000_000;
/// More than one block holds.
const MESSAGES: u64 = 72;

/// Two streams acknowledge only what is written to a block, and one with async flush gets more than it may keep in
/// memory. The fourth needs the fsync, and must not hold them up.
#[test]
fn streams_fill_a_block_while_fsync_hangs_and_a_kill_loses_nothing() {
    run(async |cluster| {
        let streams = [("ONE", 1), ("THREE", 3), ("ASYNC", 3)];
        for (name, replicas) in streams {
            let durable = Durable { mode: Mode::Interval, async_flush: name == "ASYNC", replicas };
            let mut config = Cluster::durable_config(name, durable);
            config.metadata.insert("headwater.sync_interval".into(), "2m".into());
            cluster.create_stream(config).await?;
        }
        let durable = Durable { mode: Mode::Always, async_flush: false, replicas: 3 };
        cluster.create_stream(Cluster::durable_config("STRICT", durable)).await?;
        let home = cluster.leader_of("ONE").await?;
        for name in ["THREE", "ASYNC", "STRICT"] {
            cluster.wait_replicas(name).await?;
        }
        cluster.lead("STRICT", home).await?;
        let mut context = cluster.jetstream().await?;
        context.set_timeout(Duration::from_secs(20));
        let publish = async |name: &str, seq: u64| {
            let ack = context.publish(format!("{name}.x"), noise(seq, MESSAGE_BYTES)).await?.await;
            ensure!(ack.with_context(|| format!("message {seq} of {name}"))?.sequence == seq);
            Ok(())
        };
        for name in ["ONE", "STRICT"] {
            publish(name, 1).await?;
        }
        for node in 0..3 {
            let is_level_four = async |cluster: &mut Cluster| {
                ensure!(cluster.format_level(node).await? >= 4);
                Ok(())
            };
            cluster.until(RECOVERED, "the format level has risen", is_level_four).await?;
            cluster.set_faults(node, "sync streams/ hang\nsyncdir streams/ hang\n")?;
        }
        let _unanswered = context.publish("STRICT.x", "waits".into()).await?;
        for name in ["THREE", "ASYNC"] {
            publish(name, 1).await?;
        }
        for (name, _) in streams {
            for seq in 2..=MESSAGES {
                publish(name, seq).await?;
            }
        }

        cluster.kill_all()?;
        for node in 0..3 {
            cluster.no_faults(node)?;
        }
        cluster.start_all().await?;
        cluster.wait_all_recovered(RECOVERED).await?;
        for (name, _) in streams {
            ensure!(cluster.stream_info(name).await?.state.messages == MESSAGES, "{name}");
            let stream = cluster.jetstream().await?.get_stream(name).await?;
            for seq in [1].into_iter().chain(MESSAGES - 8..=MESSAGES) {
                // A direct get has no JSON around the payload, which would exceed the largest message.
                ensure!(stream.direct_get(seq).await?.payload == noise(seq, MESSAGE_BYTES), "message {seq} of {name}");
            }
        }
        Ok(())
    });
}

#[test]
fn an_r1_stream_acknowledges_no_more_than_one_interval_beyond_its_last_fsync() {
    run_on(one_node(), async |cluster| {
        let durable = Durable { mode: Mode::Interval, async_flush: true, replicas: 1 };
        cluster.create_stream(Cluster::durable_config("S", durable)).await?;
        let mut context = cluster.jetstream().await?;
        context.set_timeout(Duration::from_secs(20));
        context.publish("S.x", "creates the block".into()).await?.await?;
        cluster.set_faults(0, "sync streams/ hang")?;
        let _acked_or_held = context.publish("S.x", "is not synced".into()).await?;
        tokio::time::sleep(2 * SYNC_INTERVAL).await;
        let mut ack = context.publish("S.x", "would be lost with it".into()).await?.into_future();
        ensure!(tokio::time::timeout(Duration::from_millis(500), &mut ack).await.is_err(), "acknowledged too early");
        cluster.no_faults(0)?;
        ensure!(ack.await?.sequence == 3);
        Ok(())
    });
}
