//! Nodes with several data threads, and publishers that reach a leader from many threads and nodes at once.

use std::sync::LazyLock;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use async_nats::Client;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::try_join_all;
use headwater_cluster_tests::{Cluster, api};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use crate::{run, run_on};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Publishes everything without waiting, and returns the acks in the order of the publishes.
async fn pipeline(client: &Client, messages: impl Iterator<Item = (String, Bytes)>) -> anyhow::Result<Vec<Value>> {
    let inbox = client.new_inbox();
    let (mut replies, mut acks) = (client.subscribe(format!("{inbox}.*")).await?, Vec::new());
    for (nth, (subject, payload)) in messages.enumerate() {
        client.publish_with_reply(subject, format!("{inbox}.{nth}"), payload).await?;
        acks.push(Value::Null);
    }
    for _ in 0..acks.len() {
        let reply = tokio::time::timeout(TIMEOUT, replies.next()).await?.context("the connection ended")?;
        let ack: Value = serde_json::from_slice(&reply.payload).with_context(|| format!("{reply:?}"))?;
        ensure!(ack.get("error").is_none(), "{ack}");
        acks[reply.subject.rsplit('.').next().context("no token")?.parse::<usize>()?] = ack;
    }
    Ok(acks)
}

/// 16 KiB that do not compress.
fn noise() -> Bytes {
    static NOISE: LazyLock<Bytes> =
        LazyLock::new(|| StdRng::seed_from_u64(1).random_iter::<u8>().take(16 << 10).collect());
    NOISE.clone()
}

async fn streams_by_shard(cluster: &Cluster, node: usize) -> anyhow::Result<Vec<u64>> {
    let text = reqwest::get(format!("{}/metrics", cluster.nodes()[node].http())).await?.text().await?;
    let counts = text.lines().filter_map(|line| line.strip_prefix("headwater_shard_streams{")?.split(' ').nth(1));
    Ok(counts.map(str::parse).collect::<Result<_, _>>()?)
}

async fn with_threads(nodes: usize, threads: &str) -> anyhow::Result<Cluster> {
    let mut cluster = Cluster::prepare(nodes)?;
    cluster.set_env("HEADWATER_THREADS", threads);
    cluster.start_all().await?;
    Ok(cluster)
}

#[test]
fn each_connection_keeps_its_order_in_every_stream_while_the_thread_count_changes() {
    const STREAMS: usize = 8;
    const EACH: usize = 250;
    run_on(with_threads(3, "4"), async |cluster| {
        for stream in 0..STREAMS {
            cluster.create_stream(Cluster::stream_config(&format!("s{stream}"), 3)).await?;
        }
        for (round, threads) in (1..).zip([4, 2, 1]) {
            if round > 1 {
                cluster.set_env("HEADWATER_THREADS", &threads.to_string());
                (0..3).try_for_each(|node| cluster.stop(node))?;
                cluster.start_all().await?;
            }
            cluster.wait_all_recovered(TIMEOUT).await?;
            for stream in 0..STREAMS {
                cluster.wait_replicas(&format!("s{stream}")).await?;
            }
            let by_shard = streams_by_shard(cluster, 0).await?;
            ensure!(by_shard.len() == threads && by_shard.iter().all(|count| *count > 0), "{by_shard:?}");
            let clients = try_join_all((0..12).map(|nth| cluster.client(nth % 3))).await?;
            let messages = || (0..STREAMS * EACH).map(|n| (format!("s{}.{n}", n % STREAMS), n.to_string().into()));
            for acks in try_join_all(clients.iter().map(|client| pipeline(client, messages()))).await? {
                let is_ordered =
                    |(a, b): (&Value, &Value)| a["stream"] == b["stream"] && a["seq"].as_u64() < b["seq"].as_u64();
                ensure!(acks.iter().zip(&acks[STREAMS..]).all(is_ordered), "out of order with {threads} threads");
            }
            for stream in 0..STREAMS {
                let stored = cluster.stream_info(&format!("s{stream}")).await?.state.messages;
                ensure!(stored == (round * clients.len() * EACH) as u64, "s{stream} has {stored} in round {round}");
            }
        }
        Ok(())
    });
}

#[test]
fn a_request_does_not_overtake_what_its_connection_sent_to_another_shard() {
    run_on(with_threads(1, "4"), async |cluster| {
        cluster.create_stream(Cluster::stream_config("s", 1)).await?;
        // One connection on each thread.
        for nth in 0..4 {
            let client = cluster.client(0).await?;
            let create = json!({"stream_name": "s", "config": {"durable_name": "c", "ack_policy": "explicit"}});
            api(&client, "CONSUMER.DURABLE.CREATE.s.c", &create).await?;
            let inbox = client.new_inbox();
            let mut jobs = client.subscribe(inbox.clone()).await?;
            for _ in 0..50 {
                client.publish("s.x", "job".into()).await?;
                client.publish_with_reply("$JS.API.CONSUMER.MSG.NEXT.s.c", inbox.clone(), "1".into()).await?;
                let job = tokio::time::timeout(TIMEOUT, jobs.next()).await?.context("the connection ended")?;
                client.publish(job.reply.context("no ack subject")?, Bytes::new()).await?;
                let info = api(&client, "CONSUMER.INFO.s.c", &json!({})).await?;
                ensure!(info["num_ack_pending"] == 0, "connection {nth}: {info}");
                client.publish("s.x", "purged".into()).await?;
                let purged = api(&client, "STREAM.PURGE.s", &json!({})).await?;
                ensure!(purged["purged"] == 2, "connection {nth}: {purged}");
            }
            let unknown = client.request("$JS.API.CONSUMER.MSG.NEXT.s.missing", "1".into()).await;
            ensure!(unknown.is_err_and(|error| error.kind() == async_nats::RequestErrorKind::NoResponders));
        }
        Ok(())
    });
}

#[test]
fn large_publishes_through_all_nodes_get_backpressure_instead_of_errors() {
    run(async |cluster| {
        cluster.create_stream(Cluster::stream_config("s", 3)).await?;
        cluster.wait_replicas("s").await?;
        let clients = try_join_all((0..6).map(|nth| cluster.client(nth % 3))).await?;
        // Each write takes long enough for both followers to fill their window.
        (0..3).try_for_each(|node| cluster.set_faults(node, "write wal/ delay 20\n"))?;
        let messages = || std::iter::repeat_n(("s.x".to_owned(), noise()), 600);
        try_join_all(clients.iter().map(|client| pipeline(client, messages()))).await?;
        ensure!(cluster.stream_info("s").await?.state.messages == 3600);
        Ok(())
    });
}

#[test]
fn many_fast_connections_on_other_shards_get_backpressure_instead_of_errors() {
    run_on(with_threads(1, "4"), async |cluster| {
        cluster.create_stream(Cluster::stream_config("s", 1)).await?;
        let clients = try_join_all((0..64).map(|_| cluster.client(0))).await?;
        cluster.set_faults(0, "write blocks/ delay 200\n")?;
        let messages = || std::iter::repeat_n(("s.x".to_owned(), noise()), 200);
        try_join_all(clients.iter().map(|client| pipeline(client, messages()))).await?;
        ensure!(cluster.stream_info("s").await?.state.messages == 64 * 200);
        Ok(())
    });
}

#[test]
fn a_purge_does_not_overtake_publishes_that_wait_for_a_slow_disk() {
    run(async |cluster| {
        cluster.create_stream(Cluster::stream_config("s", 3)).await?;
        cluster.wait_replicas("s").await?;
        let clients = try_join_all((0..6).map(|nth| cluster.client(nth % 3))).await?;
        (0..3).try_for_each(|node| cluster.set_faults(node, "write wal/ delay 20\n"))?;
        let publish_and_purge = async |(nth, client): (usize, &Client)| {
            let subject = format!("s.{nth}");
            let purge = ("$JS.API.STREAM.PURGE.s".to_owned(), json!({ "filter": subject }).to_string().into());
            pipeline(client, std::iter::repeat_n((subject, noise()), 400).chain([purge])).await
        };
        for answers in try_join_all(clients.iter().enumerate().map(publish_and_purge)).await? {
            ensure!(answers[400]["purged"] == 400, "{}", answers[400]);
        }
        Ok(())
    });
}
