//! The state that format level 5 stores differently, through a roll, a rollback and the rise of the level.

use anyhow::ensure;
use async_nats::HeaderMap;
use headwater_cluster_tests::{Build, Cluster};
use serde_json::{Value, json};

use super::{RECOVERED, released, released_level};
use crate::releases::versions::{NEWEST, change_build};
use crate::replication::answers::call;
use crate::run_on;

/// Each keeps one message, and turns the one before into a dead letter. The target of the first is missing until the
/// end.
const SOURCES: [&str; 2] = ["HELD", "SENT"];
/// Its last message is deleted again and again, ahead of a `last_per_subject` consumer.
const LAST: &str = "LAST";

/// Retries a request that is safe to repeat.
pub(super) async fn request(cluster: &mut Cluster, subject: &str, body: Value) -> anyhow::Result<()> {
    Box::pin(cluster.until(RECOVERED, subject, async |cluster: &mut Cluster| {
        call(&cluster.any_client().await?, subject, body.clone()).await.map(drop)
    }))
    .await
}

pub(super) async fn create_target(cluster: &mut Cluster, source: &str) -> anyhow::Result<()> {
    let (name, metadata) = (format!("{source}_DEAD"), json!({"headwater.dead_letters_from": source}));
    let config = json!({"name": name, "num_replicas": 3, "metadata": metadata});
    request(cluster, &format!("STREAM.CREATE.{name}"), config).await
}

pub(super) async fn create_consumer(
    cluster: &mut Cluster,
    stream: &str,
    name: &str,
    mut config: Value,
) -> anyhow::Result<()> {
    config["durable_name"] = name.into();
    config["ack_policy"] = "explicit".into();
    let body = json!({"stream_name": stream, "config": config});
    request(cluster, &format!("CONSUMER.CREATE.{stream}.{name}"), body).await
}

/// Stores message `seq`, whose payload is that number.
pub(super) async fn publish(cluster: &mut Cluster, stream: &'static str, seq: u64) -> anyhow::Result<()> {
    Box::pin(cluster.until(RECOVERED, "a publish is acknowledged", async |cluster: &mut Cluster| {
        let (jetstream, mut headers) = (cluster.jetstream().await?, HeaderMap::new());
        headers.insert("Nats-Msg-Id", seq.to_string().as_str());
        let ack = jetstream.publish_with_headers(stream, headers, seq.to_string().into()).await?.await?;
        ensure!(ack.sequence == seq, "{stream} stores message {seq} as {}", ack.sequence);
        Ok(())
    }))
    .await
}

/// Makes dead letters and a superseded message with `node` as the leader. `last` is every stream's last sequence.
async fn work(cluster: &mut Cluster, node: usize, last: &mut u64) -> anyhow::Result<()> {
    for stream in SOURCES.into_iter().chain([LAST]) {
        cluster.lead(stream, node).await?;
        publish(cluster, stream, *last + 1).await?;
        publish(cluster, stream, *last + 2).await?;
    }
    *last += 2;
    let config = json!({"deliver_policy": "last_per_subject", "filter_subject": LAST});
    create_consumer(cluster, LAST, &format!("c{last}"), config).await?;
    let delete = json!({"seq": *last, "no_erase": true});
    call(&cluster.any_client().await?, &format!("STREAM.MSG.DELETE.{LAST}"), delete).await.map(drop)
}

/// Waits until the target has each of the source's messages before `last`, once and in order.
pub(super) async fn expect_letters(cluster: &mut Cluster, source: &str, last: u64) -> anyhow::Result<()> {
    Box::pin(cluster.until(RECOVERED, &format!("the letters of {source} arrive"), async |cluster: &mut Cluster| {
        let target = cluster.jetstream().await?.get_stream(format!("{source}_DEAD")).await?;
        let stored = target.cached_info().state.messages;
        ensure!(stored == last - 1, "the target has {stored} of {}", last - 1);
        for seq in 1..last {
            let letter = target.get_raw_message(seq).await?;
            ensure!(letter.payload == seq.to_string(), "letter {seq} is {:?}", letter.payload);
        }
        Ok(())
    }))
    .await
}

#[test]
fn held_letters_survive_a_roll_a_rollback_and_the_rise_of_the_level() {
    let (old, new) = (&Build { binary: Some(released()), format_level: None }, &Build::default());
    run_on(async { Cluster::prepare(3) }, async |cluster| {
        cluster.set_build(&[0, 1, 2], old);
        cluster.start_all().await?;
        let level = released_level(cluster).await?;
        // Earlier releases have no dead letters.
        if level < 4 {
            return Ok(());
        }
        for source in SOURCES {
            let config = json!({"name": source, "num_replicas": 3, "max_msgs": 1});
            request(cluster, &format!("STREAM.CREATE.{source}"), config).await?;
            let metadata = json!({"headwater.dead_letter_stream": format!("{source}_DEAD")});
            create_consumer(cluster, source, "c", json!({"metadata": metadata})).await?;
        }
        create_target(cluster, "SENT").await?;
        request(cluster, &format!("STREAM.CREATE.{LAST}"), json!({"name": LAST, "num_replicas": 3})).await?;
        let mut last = 0;
        work(cluster, 0, &mut last).await?;

        // The release opens what this build has written, both as a leader and as a follower.
        let pinned = &Build { binary: None, format_level: Some(level) };
        for (node, build) in
            [(0, new), (1, new), (2, pinned), (0, old), (1, old), (2, old), (0, new), (1, new), (2, new)]
        {
            change_build(cluster, node, build).await?;
            work(cluster, node, &mut last).await?;
            expect_letters(cluster, "SENT", last).await?;
        }
        cluster
            .until(RECOVERED, "the cluster is at the newest format level", async |cluster: &mut Cluster| {
                ensure!(cluster.format_level(0).await? == NEWEST);
                Ok(())
            })
            .await?;
        // Each checkpoint then has letters of both levels.
        for node in 0..3 {
            work(cluster, node, &mut last).await?;
            change_build(cluster, node, new).await?;
        }
        create_target(cluster, "HELD").await?;
        for source in SOURCES {
            expect_letters(cluster, source, last).await?;
        }
        Ok(())
    });
}
