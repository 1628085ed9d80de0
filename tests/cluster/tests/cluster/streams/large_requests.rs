//! Requests so large that a replica runs them in many slices, yielding to other work in between.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use async_nats::jetstream::stream::Config;
use async_nats::{Client, Request};
use headwater_cluster_tests::Cluster;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use crate::{RECOVERED, is_long, run, sleep};

const TIMEOUT: Duration = Duration::from_secs(90);
const MESSAGES: u64 = 20_000;
const SUBJECTS: u64 = MESSAGES / 2;

async fn ask(client: &Client, subject: &str, body: Value) -> anyhow::Result<Value> {
    let request = Request::new().payload(body.to_string().into()).timeout(Some(TIMEOUT));
    let answer: Value = serde_json::from_slice(&client.send_request(subject.to_owned(), request).await?.payload)?;
    ensure!(answer["error"].is_null(), "{subject}: {answer}");
    Ok(answer)
}

async fn fill(client: &Client, stream: &str) -> anyhow::Result<()> {
    for n in 0..MESSAGES {
        let subject = format!("{stream}.{}.{:05}", n % 2, n % SUBJECTS);
        if n % 10_000 == 9_999 {
            ask(client, &subject, json!(0)).await?;
        } else {
            client.publish(subject, "0".into()).await?;
        }
    }
    Ok(())
}

/// The number of messages, as a direct get counts them.
async fn count(client: &Client, stream: &str) -> anyhow::Result<u64> {
    let request = Request::new().payload(r#"{"seq":1,"batch":1}"#.into()).timeout(Some(TIMEOUT));
    let first = client.send_request(format!("$JS.API.DIRECT.GET.{stream}"), request).await?;
    let pending = first.headers.as_ref().and_then(|headers| headers.get("Nats-Num-Pending"));
    Ok(pending.with_context(|| format!("{first:?}"))?.as_str().parse::<u64>()? + 1)
}

#[test]
fn large_requests_are_atomic_and_survive_a_crash() {
    run(async |cluster| {
        for (stream, replicas) in [("ONE", 1), ("THREE", 3)] {
            let config = Config { allow_direct: true, ..Cluster::stream_config(stream, replicas) };
            cluster.create_stream(config.clone()).await?;
            let leader = cluster.leader_of(stream).await?;
            let (near, far) = (cluster.client(leader).await?, cluster.client((leader + 1) % 3).await?);
            let api = async |verb: &str, body| ask(&far, &format!("$JS.API.{verb}.{stream}"), body).await;
            fill(&near, stream).await?;

            let page = api("STREAM.INFO", json!({"subjects_filter": ">", "offset": SUBJECTS - 1})).await?;
            ensure!(page["state"]["subjects"] == json!({format!("{stream}.1.09999"): 2}), "{page}");
            let lasts = json!({"deliver_policy": "last_per_subject", "filter_subject": format!("{stream}.>")});
            let consumer = api("CONSUMER.CREATE", json!({"stream_name": stream, "config": lasts})).await?;
            ensure!(consumer["num_pending"] == SUBJECTS, "{consumer}");

            let watch = async {
                let (mut seen, info) = (BTreeSet::new(), format!("$JS.API.STREAM.INFO.{stream}"));
                loop {
                    let (counted, info) = futures::try_join!(count(&near, stream), ask(&near, &info, json!({})))?;
                    seen.insert((counted, info["state"]["messages"].as_u64().context("no count")?));
                    if counted == SUBJECTS {
                        return anyhow::Ok(seen);
                    }
                }
            };
            let (purge, seen) =
                futures::try_join!(api("STREAM.PURGE", json!({"filter": format!("{stream}.1.*")})), watch)?;
            ensure!(purge["purged"] == MESSAGES / 2, "{purge}");
            ensure!(seen.iter().flat_map(|(a, b)| [*a, *b]).all(|n| n == MESSAGES || n == SUBJECTS), "{seen:?}");

            let updated = api("STREAM.UPDATE", json!(Config { max_messages_per_subject: 1, ..config })).await?;
            ensure!(updated["state"]["messages"] == SUBJECTS / 2, "{updated}");
            let info = api("STREAM.INFO", json!({"deleted_details": true})).await?;
            ensure!(info["state"]["deleted"] == json!((SUBJECTS + 2..=MESSAGES).step_by(2).collect::<Vec<_>>()));
        }
        cluster.kill_all()?;
        cluster.start_all().await?;
        cluster.wait_all_recovered(RECOVERED).await?;
        cluster.wait_replicas("THREE").await?;
        for stream in ["ONE", "THREE"] {
            let state = cluster.stream_info(stream).await?.state;
            ensure!((state.messages, state.first_sequence) == (SUBJECTS / 2, SUBJECTS + 1), "{state:?}");
        }
        Ok(())
    });
}

#[test]
fn a_get_does_not_wait_for_all_the_batches_that_were_requested_before_it() {
    const BATCHES: usize = 40;
    run(async |cluster| {
        if !cluster.is_headwater() {
            return Ok(());
        }
        cluster.create_stream(Config { allow_direct: true, ..Cluster::stream_config("ONE", 1) }).await?;
        let leader = cluster.leader_of("ONE").await?;
        fill(&cluster.client(leader).await?, "ONE").await?;
        let get = |inbox, batch| {
            let body = json!({"seq": MESSAGES - 1000, "batch": batch}).to_string();
            format!("PUB $JS.API.DIRECT.GET.ONE in.{inbox} {}\r\n{body}\r\n", body.len())
        };
        let hello = "CONNECT {\"verbose\":false,\"headers\":true}\r\nSUB in.* 1\r\n";
        let mut conn = TcpStream::connect(cluster.nodes()[leader].url().trim_start_matches("nats://")).await?;
        conn.write_all([hello, &get("many", 1000).repeat(BATCHES), &get("one", 1)].concat().as_bytes()).await?;
        let (mut lines, mut received, mut ends, mut before_one) = (BufReader::new(conn).lines(), 0, 0, None);
        while ends <= BATCHES {
            let line = tokio::time::timeout(TIMEOUT, lines.next_line()).await??.context("it was closed")?;
            received += usize::from(line.starts_with("HMSG in.many "));
            ends += usize::from(line.starts_with("NATS/1.0 204"));
            before_one = before_one.or(line.starts_with("HMSG in.one ").then_some(received));
        }
        ensure!(received == BATCHES * 1001, "{received} messages and ends of batches");
        ensure!(before_one.is_some_and(|count| count < received / 2), "the get came after {before_one:?} messages");
        Ok(())
    });
}

#[test]
fn a_get_that_waits_at_a_replica_that_is_removed_is_answered_by_the_leader() {
    run(async |cluster| {
        if !cluster.is_headwater() {
            return Ok(());
        }
        let config = Config { allow_direct: true, ..Cluster::stream_config("COLD", 3) };
        cluster.create_stream(config.clone()).await?;
        let client = cluster.client(0).await?;
        ask(&client, "COLD.a", json!({"n": 1})).await?;
        cluster.wait_replicas("COLD").await?;
        (0..3).try_for_each(|node| cluster.stop(node))?;
        cluster.start_all().await?;
        cluster.wait_all_recovered(RECOVERED).await?;
        let follower = (cluster.leader_of("COLD").await? + 1) % 3;
        let client = cluster.client(follower).await?;
        cluster.set_faults(follower, "read blocks/ hang")?;
        // The leader answers until the follower has a read lease.
        let mut waiting = None;
        for _ in 0..100 {
            let mut get = Box::pin(ask(&client, "$JS.API.DIRECT.GET.COLD", json!({"seq": 1})));
            if tokio::time::timeout(Duration::from_millis(500), &mut get).await.is_err() {
                waiting = Some(get);
                break;
            }
            sleep(20).await;
        }
        let waiting = waiting.context("no get waited for the follower's disk")?;
        cluster.jetstream().await?.update_stream(Config { num_replicas: 1, ..config }).await?;
        let answer = tokio::time::timeout(RECOVERED, waiting).await.context("the get got no answer")??;
        ensure!(answer == json!({"n": 1}), "{answer}");
        cluster.no_faults(follower)
    });
}

#[test]
fn a_purge_that_waits_for_the_disk_holds_up_nobody_and_gets_a_true_answer() {
    run(async |cluster| {
        for stream in ["COLD", "OTHER"] {
            cluster.create_stream(Cluster::stream_config(stream, 3)).await?;
        }
        fill(&cluster.client(0).await?, "COLD").await?;
        cluster.wait_replicas("COLD").await?;
        (0..3).try_for_each(|node| cluster.stop(node))?;
        cluster.start_all().await?;
        cluster.wait_all_recovered(RECOVERED).await?;
        let leader = cluster.leader_of("COLD").await?;
        let far = cluster.client((leader + 1) % 3).await?;
        (0..3).try_for_each(|node| cluster.set_faults(node, "read blocks/ hang"))?;
        let mut purge = std::pin::pin!(ask(&far, "$JS.API.STREAM.PURGE.COLD", json!({"keep": 1})));
        let others = async {
            // Each round commits an entry behind the purge.
            for _ in 0..300 {
                ask(&far, "OTHER.a", json!(0)).await?;
                far.publish("COLD.late", "0".into()).await?;
            }
            // The long form outlasts every fixed timeout on the way.
            sleep(if is_long() { 16_000 } else { 0 }).await;
            anyhow::Ok(())
        };
        tokio::select! {
            biased;
            early = &mut purge => anyhow::bail!("the purge did not wait for the disk: {early:?}"),
            served = others => served?,
        }
        (0..3).try_for_each(|node| cluster.no_faults(node))?;
        let purged = purge.await?["purged"].as_u64().context("no count")?;
        ensure!(purged >= MESSAGES - 1, "{purged}");
        ensure!(ask(&far, "COLD.last", json!(0)).await?["seq"] == MESSAGES + 301);
        ensure!(cluster.stream_info("COLD").await?.state.messages == MESSAGES + 301 - purged);
        ensure!(cluster.leader_of("COLD").await? == leader, "the leader moved");
        cluster.wait_replicas("COLD").await
    });
}
