//! A node keeps serving while its disk hangs, and with few file descriptors.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use async_nats::{Client, HeaderMap, Request};
use futures::StreamExt as _;
use futures::future::try_join_all;
use headwater_cluster_tests::{Cluster, api};
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use crate::replication::links::{status_is, wait_until_failing, wait_until_healthy};
use crate::{RECOVERED, run, run_on, sleep};

/// Longer than an election timeout.
const HANG: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(30);

/// Sends a request in the background. Resolves to the payload of the answer.
async fn ask(client: &Client, subject: &str, headers: HeaderMap, body: &str) -> anyhow::Result<JoinHandle<String>> {
    let inbox = client.new_inbox();
    let mut answers = client.subscribe(inbox.clone()).await?;
    client.publish_with_reply_and_headers(subject.to_owned(), inbox, headers, body.to_owned().into()).await?;
    Ok(tokio::spawn(async move {
        let answer = tokio::time::timeout(TIMEOUT, answers.next()).await.ok().flatten();
        answer.map_or("no answer".into(), |answer| String::from_utf8_lossy(&answer.payload).into_owned())
    }))
}

async fn expect(client: &Client, subject: &str, body: &str, part: &str) -> anyhow::Result<()> {
    let request = Request::new().payload(body.to_owned().into()).timeout(Some(TIMEOUT));
    let answer = client.send_request(subject.to_owned(), request).await.with_context(|| subject.to_owned())?;
    let text = String::from_utf8_lossy(&answer.payload);
    ensure!(text.contains(part) && !text.contains("error"), "{subject}: {text}");
    Ok(())
}

/// A stream that writes its messages to block files at once.
async fn create(client: &Client, name: &str, mut config: Value) -> anyhow::Result<()> {
    (config["name"], config["subjects"], config["allow_direct"]) =
        (name.into(), json!([format!("{name}.>")]), true.into());
    config["metadata"]["headwater.allow_async_flush"] = "false".into();
    expect(client, &format!("$JS.API.STREAM.CREATE.{name}"), &config.to_string(), name).await
}

pub(super) async fn metric(cluster: &Cluster, node: usize, name: &str) -> anyhow::Result<f64> {
    let text = reqwest::get(format!("{}/metrics", cluster.nodes()[node].http())).await?.text().await?;
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    Ok(value.with_context(|| format!("no metric {name}"))?.parse()?)
}

/// Checks for [`HANG`] that every node answers, and that the stream keeps its leader and term.
async fn keeps_serving(
    cluster: &Cluster,
    stream: &str,
    mut also: impl AsyncFnMut() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let leadership = async || {
        cluster.recovery(0).await?.stream(stream).map(|group| (group.term, group.leader.clone())).context("no group")
    };
    let (begun, before) = (Instant::now(), leadership().await?);
    while begun.elapsed() < HANG {
        // Connecting ends with a PING and its PONG.
        try_join_all((0..2).map(|node| cluster.client(node))).await?;
        also().await?;
        ensure!(leadership().await? == before, "leadership changed");
        sleep(100).await;
    }
    Ok(())
}

/// Waits until the first two nodes have their messages only on disk.
async fn wait_until_cold(cluster: &mut Cluster) -> anyhow::Result<()> {
    let is_written = async |cluster: &mut Cluster| {
        let (first, second) = (cluster.recovery(0).await?, cluster.recovery(1).await?);
        for name in ["SUM", "COLD", "FULL"] {
            let [a, b] = [&first, &second].map(|node| node.stream(name).map(|group| group.watermarks));
            let (a, b) = a.zip(b).context("no replica")?;
            ensure!([a.stored, b.stored, b.applied] == [a.applied; 3], "{name}: {a:?}, {b:?}");
        }
        Ok(())
    };
    cluster.until(TIMEOUT, "both nodes have written their messages", is_written).await?;
    // The first scrape reads a consumer's oldest message into the cache, after it has reported the cache's size. Later
    // scrapes know that message's time.
    let is_age_known = async |cluster: &mut Cluster| {
        let leader = cluster.leader_of("COLD").await?;
        let age = metric(cluster, leader, r#"headwater_stream_max_undelivered_age_seconds{stream="COLD"}"#).await?;
        ensure!(age > 0.0);
        Ok(())
    };
    cluster.until(TIMEOUT, "the consumer's lag is known", is_age_known).await?;
    let are_caches_empty = async |cluster: &mut Cluster| {
        for (node, pool) in [(0, "read_cache"), (0, "log_cache"), (1, "read_cache"), (1, "log_cache")] {
            let bytes = metric(cluster, node, &format!("headwater_memory_pool_bytes{{pool=\"{pool}\"}}")).await?;
            ensure!(bytes == 0.0, "{bytes} bytes in {pool}");
        }
        Ok(())
    };
    cluster.until(TIMEOUT, "idle caches are empty", are_caches_empty).await
}

#[test]
fn hung_reads_delay_only_the_requests_that_need_them() {
    run(async |cluster| {
        let client = cluster.client(0).await?;
        cluster
            .until(TIMEOUT, "counters are allowed", async |_: &mut Cluster| {
                create(&client, "SUM", json!({"num_replicas": 3, "allow_msg_counter": true})).await
            })
            .await?;
        create(&client, "COLD", json!({"num_replicas": 3})).await?;
        create(&client, "FULL", json!({"num_replicas": 3, "max_msgs": 1})).await?;
        create(&client, "HOT", json!({"num_replicas": 3})).await?;
        // This node will catch up from WAL entries that are no longer cached.
        cluster.stop(2)?;
        let consumer = json!({"stream_name": "COLD", "config": {"durable_name": "all", "ack_policy": "explicit"}});
        expect(&client, "$JS.API.CONSUMER.CREATE.COLD.all", &consumer.to_string(), "all").await?;
        let mut increment = HeaderMap::new();
        increment.insert("Nats-Incr", "+5");
        ask(&client, "SUM.a", increment.clone(), "").await?.await?;
        for subject in ["COLD.a", "FULL.a"] {
            expect(&client, subject, "old", r#""seq":1"#).await?;
        }
        wait_until_cold(cluster).await?;

        (0..2).try_for_each(|node| cluster.set_faults(node, "read blocks/ hang\nread wal/ hang"))?;
        cluster.restart(2)?;
        let by_time = r#"{"stream_name":"COLD","config":{"deliver_policy":"by_start_time","opt_start_time":"2020-01-01T00:00:00Z"}}"#;
        let mut waiting = Vec::new();
        for (subject, body, part) in [
            ("$JS.API.STREAM.MSG.GET.COLD", r#"{"seq":1}"#, "b2xk"),
            ("$JS.API.DIRECT.GET.COLD", r#"{"seq":1}"#, "old"),
            ("$JS.API.DIRECT.GET.COLD", r#"{"start_time":"2020-01-01T00:00:00Z"}"#, "old"),
            ("$JS.API.DIRECT.GET.COLD", r#"{"seq":1,"batch":5}"#, "old"),
            ("$JS.API.DIRECT.GET.COLD", r#"{"multi_last":["COLD.*"]}"#, "old"),
            ("$JS.API.CONSUMER.MSG.NEXT.COLD.all", r#"{"batch":1,"no_wait":true}"#, "old"),
            ("$JS.API.CONSUMER.CREATE.COLD", by_time, r#""num_pending":1"#),
            ("FULL.a", "evicts", r#""seq":2"#),
            ("SUM.a", "", r#""val":"10""#),
            ("SUM.b", "", r#""seq":3"#),
        ] {
            let headers = if subject.starts_with("SUM") { increment.clone() } else { HeaderMap::new() };
            waiting.push((subject, body, part, ask(&client, subject, headers, body).await?));
        }
        keeps_serving(cluster, "COLD", async || expect(&client, "HOT.a", "new", "seq").await).await?;
        for (subject, body, _, answer) in &mut waiting {
            ensure!(!answer.is_finished(), "{subject} {body} was answered without the disk: {:?}", answer.await);
        }
        (0..2).try_for_each(|node| cluster.no_faults(node))?;
        for (subject, body, part, answer) in waiting {
            let answer = answer.await?;
            ensure!(answer.contains(part), "{subject} {body}: {answer}");
        }
        cluster.wait_replicas("COLD").await?;
        for node in 0..2 {
            ensure!(metric(cluster, node, "headwater_disk_pool_reads_total").await? > 0.0);
            ensure!(metric(cluster, node, "headwater_disk_fallback_reads_total").await? == 0.0);
        }
        Ok(())
    });
}

#[test]
fn hung_writes_on_every_node_stop_neither_pings_nor_heartbeats() {
    run(async |cluster| {
        let client = cluster.client(0).await?;
        create(&client, "HUNG", json!({"num_replicas": 3})).await?;
        cluster.wait_replicas("HUNG").await?;
        // After a slow write, the data thread leaves writing to the WAL's thread for a second.
        sleep(1100).await;
        (0..3).try_for_each(|node| cluster.set_faults(node, "any / hang"))?;
        let ack = ask(&client, "HUNG.a", HeaderMap::new(), "one").await?;
        keeps_serving(cluster, "HUNG", async || api(&client, "STREAM.NAMES", &json!({})).await.map(drop)).await?;
        ensure!(!ack.is_finished(), "answered without the disk: {:?}", ack.await);
        (0..3).try_for_each(|node| cluster.no_faults(node))?;
        let ack = ack.await?;
        ensure!(ack.contains(r#""seq":1"#), "{ack}");
        Ok(())
    });
}

#[test]
fn a_leader_with_a_hung_disk_hands_over_and_still_forwards() {
    run(async |cluster| {
        cluster.create_stream(Cluster::stream_config("HUNG", 3)).await?;
        cluster.wait_replicas("HUNG").await?;
        let hung = cluster.leader_of("HUNG").await?;
        let (client, others) = (cluster.client(hung).await?, [(hung + 1) % 3, (hung + 2) % 3]);
        cluster.set_faults(hung, "any / hang")?;
        // A node notices the hang only when a write waits.
        client.publish("HUNG.a", "stuck".into()).await?;
        let has_moved = async |cluster: &mut Cluster| {
            let mut roles = Vec::new();
            for node in others {
                roles.push(cluster.recovery(node).await?.stream("HUNG").context("no replica")?.role.clone());
            }
            ensure!(roles.iter().any(|role| role == "Leader"), "they are {roles:?}");
            Ok(())
        };
        cluster.until(TIMEOUT, "another node leads", has_moved).await?;
        for path in ["/healthz", "/readyz"] {
            wait_until_failing(cluster, hung, path, "the disk hangs").await?;
        }
        ensure!(metric(cluster, hung, "headwater_unfit_to_lead").await? == 1.0);
        expect(&client, "HUNG.b", "forwarded", r#""seq":"#).await?;
        for node in others {
            status_is(cluster, node, "/readyz", 200).await?;
        }

        cluster.no_faults(hung)?;
        wait_until_healthy(cluster).await?;
        ensure!(metric(cluster, hung, "headwater_unfit_to_lead").await? == 0.0);
        cluster.wait_replicas("HUNG").await?;
        expect(&client, "$JS.API.DIRECT.GET.HUNG.HUNG.b", "", "forwarded").await
    });
}

#[test]
fn more_streams_than_file_descriptors_work_and_survive_a_restart() {
    let start = async {
        let mut cluster = Cluster::prepare(1)?;
        cluster.limit_open_files(256);
        cluster.start_all().await?;
        Ok(cluster)
    };
    run_on(start, async |cluster| {
        let names: Vec<String> = (0..300).map(|n| format!("S{n}")).collect();
        let client = cluster.client(0).await?;
        for chunk in names.chunks(20) {
            try_join_all(chunk.iter().map(|name| create(&client, name, json!({})))).await?;
        }
        for seq in 1..=2 {
            let clients = try_join_all((0..100).map(|_| cluster.client(0))).await?;
            try_join_all(names.iter().zip(clients.iter().cycle()).map(async |(name, client)| {
                expect(client, &format!("{name}.a"), name, &format!(r#""seq":{seq}"#)).await?;
                expect(client, &format!("$JS.API.DIRECT.GET.{name}"), r#"{"seq":1}"#, name).await
            }))
            .await?;
            ensure!((1.0..=32.0).contains(&metric(cluster, 0, "headwater_open_block_files").await?));
            drop(clients);
            if seq == 1 {
                cluster.kill9(0)?;
                cluster.restart(0)?;
                cluster.wait_recovered(0, RECOVERED).await?;
            }
        }
        ensure!(!cluster.nodes()[0].log_text().contains("Too many open files"));
        Ok(())
    });
}
