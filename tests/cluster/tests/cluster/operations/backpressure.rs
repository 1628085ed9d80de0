//! Deliveries and replies wait for their receivers, on whichever node those are.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures::future::try_join_all;
use headwater_cluster_tests::{Cluster, Node, api, noise};
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use super::memory::stream_under_256_mib;
use crate::run;

const MESSAGE_BYTES: usize = 1_000_000;
/// Together they are twice the memory for output.
const MESSAGES: usize = 64;
/// How long a client waits before it begins to read.
const LAG: Duration = Duration::from_secs(1);

/// Fills the stream `M`, creates the consumers `0`, `1` and so on, and returns a follower.
async fn prepare(cluster: &mut Cluster, consumers: usize) -> anyhow::Result<usize> {
    let leader = stream_under_256_mib(cluster).await?;
    let (jetstream, client) = (cluster.jetstream().await?, cluster.client(leader).await?);
    for number in 0..MESSAGES {
        jetstream.publish("M.a", noise(number as u64, MESSAGE_BYTES)).await?.await?;
    }
    for name in 0..consumers {
        let body = json!({"stream_name": "M", "config": {"durable_name": name.to_string(), "ack_policy": "explicit"}});
        let answer = api(&client, &format!("CONSUMER.CREATE.M.{name}"), &body).await?;
        ensure!(answer.get("error").is_none(), "{answer}");
    }
    cluster.wait_replicas("M").await?;
    Ok((leader + 1) % 3)
}

/// Sends API requests from a new client, which lags and then must receive `expected` large messages.
async fn ask_and_lag(node: &Node, inbox: &str, requests: &[(String, String)], expected: usize) -> anyhow::Result<()> {
    let mut conn = BufReader::new(TcpStream::connect(node.url().trim_start_matches("nats://")).await?);
    let mut script = format!("CONNECT {{\"verbose\":false,\"headers\":true}}\r\nSUB {inbox} 1\r\n");
    for (subject, body) in requests {
        script += &format!("PUB $JS.API.{subject} {inbox} {}\r\n{body}\r\n", body.len());
    }
    conn.write_all(script.as_bytes()).await?;
    tokio::time::sleep(LAG).await;
    let mut received = 0;
    while received < expected {
        let mut line = String::new();
        conn.read_line(&mut line).await?;
        ensure!(!line.is_empty() && !line.starts_with("-ERR"), "{inbox} is closed after {received} messages: {line}");
        if line.starts_with("MSG") || line.starts_with("HMSG") {
            let mut body = vec![0; line.split_whitespace().last().context("no size")?.parse::<usize>()? + 2];
            conn.read_exact(&mut body).await.with_context(|| format!("{inbox} is closed after {received} messages"))?;
            ensure!(body.len() > MESSAGE_BYTES, "{inbox} got {}", String::from_utf8_lossy(&body));
            received += 1;
        }
    }
    Ok(())
}

fn pull(consumer: usize, batch: usize) -> (String, String) {
    (format!("CONSUMER.MSG.NEXT.M.{consumer}"), json!({"batch": batch}).to_string())
}

#[test]
fn a_client_of_a_follower_that_reads_late_gets_all_of_its_pulls_and_gets() {
    run(async |cluster| {
        if !cluster.is_headwater() {
            return Ok(());
        }
        let follower = prepare(cluster, 1).await?;
        let node = &cluster.nodes()[follower];
        ask_and_lag(node, "pull", &[pull(0, MESSAGES)], MESSAGES).await?;
        for api in ["STREAM.MSG.GET.M", "DIRECT.GET.M"] {
            let gets: Vec<_> = (1..=MESSAGES).map(|seq| (api.to_owned(), json!({"seq": seq}).to_string())).collect();
            ask_and_lag(node, api, &gets, MESSAGES).await?;
        }
        Ok(())
    });
}

#[test]
fn simultaneous_pulls_of_several_times_the_memory_for_output_are_all_served() {
    const CONSUMERS: usize = 100;
    run(async |cluster| {
        if !cluster.is_headwater() {
            return Ok(());
        }
        prepare(cluster, CONSUMERS).await?;
        let nodes = cluster.nodes();
        let work = async |n: usize| ask_and_lag(&nodes[n % 3], &format!("in.{n}"), &[pull(n, 5)], 5).await;
        try_join_all((0..CONSUMERS).map(work)).await.map(drop)
    });
}
