//! The memory limit and the count limits. `make floods` tests the same under a cgroup.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use async_nats::{Client, HeaderMap, Request};
use futures::future::try_join_all;
use headwater_cluster_tests::{Cluster, api};
use serde_json::{Value, json};

use crate::{one_node, run, run_on};

const TIMEOUT: Duration = Duration::from_secs(60);

async fn publish(client: &Client, subject: String, header: Option<(&'static str, &str)>) -> anyhow::Result<Value> {
    let mut request = Request::new().timeout(Some(TIMEOUT));
    if let Some((name, value)) = header {
        let mut headers = HeaderMap::new();
        headers.insert(name, value);
        request = request.headers(headers);
    }
    Ok(serde_json::from_slice(&client.send_request(subject, request).await?.payload)?)
}

async fn create_stream(client: &Client, name: &str, replicas: usize) -> anyhow::Result<Value> {
    api(client, &format!("STREAM.CREATE.{name}"), &serde_json::to_value(Cluster::stream_config(name, replicas))?).await
}

async fn create_durable(client: &Client, name: &str) -> anyhow::Result<Value> {
    let body = json!({"stream_name": "M", "config": {"durable_name": name, "ack_policy": "explicit"}});
    api(client, &format!("CONSUMER.CREATE.M.{name}"), &body).await
}

/// Requires this error code; 0 is success.
fn expect(code: u64, answer: Value) -> anyhow::Result<()> {
    ensure!(answer["error"]["err_code"].as_u64().unwrap_or(0) == code, "expected {code}: {answer}");
    Ok(())
}

async fn page(cluster: &Cluster, node: usize, path: &str) -> anyhow::Result<String> {
    Ok(reqwest::get(format!("{}{path}", cluster.nodes()[node].http())).await?.text().await?)
}

async fn restart_with(cluster: &mut Cluster, node: usize, env: &[(&'static str, &str)]) -> anyhow::Result<()> {
    cluster.kill9(node)?;
    env.iter().for_each(|(name, value)| cluster.set_env(name, value));
    cluster.restart(node)?;
    cluster.wait_all_recovered(TIMEOUT).await
}

/// Restarts a node with a limit of which it uses between 70 and 85 %. Its use depends on the machine, so
/// the limit follows from what it used under the previous one. A clean stop leaves no replay that would add to that.
async fn restart_under_high_pressure(cluster: &mut Cluster, node: usize) -> anyhow::Result<()> {
    let (mut limit, mut tried): (u64, _) = (69 << 20, Vec::new());
    while tried.len() < 8 {
        cluster.stop(node)?;
        cluster.set_env("HEADWATER_MEMORY_LIMIT", &limit.to_string());
        cluster.restart(node)?;
        cluster.wait_all_recovered(TIMEOUT).await?;
        // Within this time it returns free pages to the kernel.
        tokio::time::sleep(Duration::from_secs(1)).await;
        let report: Value = serde_json::from_str(&page(cluster, node, "/v1/memory").await?)?;
        let used = report["nodes"][cluster.nodes()[node].name()]["used_bytes"].as_u64().context("no reading")?;
        if (71..82).contains(&(100 * used / limit)) {
            return Ok(());
        }
        tried.push((used, limit));
        limit = (used * 100 / 76).max(64 << 20);
    }
    anyhow::bail!("no limit fits these uses and limits: {tried:?}")
}

/// Restarts all nodes with that memory limit, creates the stream `M`, and returns its leader.
pub(super) async fn stream_under_256_mib(cluster: &mut Cluster) -> anyhow::Result<usize> {
    cluster.kill_all()?;
    cluster.set_env("HEADWATER_MEMORY_LIMIT", "256MiB");
    cluster.start_all().await?;
    cluster.create_stream(Cluster::stream_config("M", 3)).await?;
    cluster.leader_of("M").await
}

/// Long subjects fill the index with few messages.
fn key(number: u64) -> String {
    format!("M.{number:03000}")
}

#[test]
fn a_follower_near_its_memory_limit_stops_growth_until_a_purge() {
    run(async |cluster| {
        if !cluster.is_headwater() {
            return Ok(());
        }
        let mut config = Cluster::stream_config("M", 3);
        config.max_messages_per_subject = 5;
        cluster.create_stream(config).await?;
        let leader = cluster.leader_of("M").await?;
        let (client, follower) = (cluster.client(leader).await?, (leader + 1) % 3);
        expect(0, create_durable(&client, "old").await?)?;
        let mut stored = 0;
        while stored < 14_000 {
            let answers = try_join_all((stored..stored + 100).map(|n| publish(&client, key(n), None))).await?;
            answers.into_iter().try_for_each(|answer| expect(0, answer))?;
            stored += 100;
        }
        cluster.wait_replicas("M").await?;

        restart_under_high_pressure(cluster, follower).await?;
        let is_known = async |cluster: &mut Cluster| {
            let report: Value = serde_json::from_str(&page(cluster, leader, "/v1/memory").await?)?;
            let pressure = &report["nodes"][cluster.nodes()[follower].name()]["pressure"];
            ensure!(pressure == "high", "{report}");
            expect(10023, publish(&client, key(0), Some(("Nats-Msg-Id", &rand::random::<u64>().to_string()))).await?)
        };
        cluster.until(TIMEOUT, "the leader heeds its follower", is_known).await?;
        expect(10023, publish(&client, key(stored), None).await?)?;
        expect(10023, create_durable(&client, "new").await?)?;
        expect(10028, create_stream(&client, "N", 3).await?)?;
        let metrics = page(cluster, leader, "/metrics").await?;
        ensure!(metrics.contains("headwater_memory_rejections_total{kind=\"consumer\"} 1"), "{metrics}");

        let subjects =
            metrics.lines().find_map(|it| it.strip_prefix("headwater_memory_holder_bytes{holder=\"subjects\"} "));
        ensure!((42_000_000..60_000_000).contains(&subjects.context("no holder")?.parse::<u64>()?), "{subjects:?}");

        let reader = cluster.client(follower).await?;
        let last = reader.request("$JS.API.DIRECT.GET.M", json!({"seq": stored}).to_string().into()).await?;
        ensure!(last.status.is_none(), "{last:?}");
        expect(0, api(&reader, "CONSUMER.CREATE.M", &json!({"stream_name": "M", "config": {}})).await?)?;
        let inbox = reader.new_inbox();
        let pull = Request::new().inbox(inbox).payload("1".into());
        let delivered = reader.send_request("$JS.API.CONSUMER.MSG.NEXT.M.old", pull).await?;
        reader.request(delivered.reply.context("no delivery")?, "+ACK".into()).await?;
        expect(0, publish(&reader, key(1), Some(("KV-Operation", "DEL"))).await?)?;
        expect(0, api(&reader, "STREAM.PURGE.M", &json!({})).await?)?;
        let resumes = async |_: &mut Cluster| expect(0, publish(&client, key(stored), None).await?);
        cluster.until(TIMEOUT, "writes resume", resumes).await
    });
}

#[test]
fn replicated_streams_are_admitted_while_there_is_memory_to_wake_them() {
    run(async |cluster| {
        if !cluster.is_headwater() {
            return Ok(());
        }
        cluster.kill_all()?;
        cluster.set_env("HEADWATER_MEMORY_LIMIT", "64MiB");
        cluster.start_all().await?;
        let client = cluster.client(0).await?;
        let mut count = 0;
        while create_stream(&client, &format!("S{count}"), 3).await?["error"]["err_code"] != 10028 {
            count += 1;
            ensure!(count < 512, "64 MiB cannot wake {count} streams");
        }
        ensure!(count >= 64, "only {count} streams fit");
        // Memory that is freed meanwhile may admit a few more.
        for name in (0..64).map(|number| format!("GROWN{number}")) {
            expect(0, create_stream(&client, &name, 1).await?)?;
            let config = serde_json::to_value(Cluster::stream_config(&name, 3))?;
            let answer = api(&client, &format!("STREAM.UPDATE.{name}"), &config).await?;
            if !answer["error"].is_null() {
                return expect(10028, answer);
            }
        }
        anyhow::bail!("a resize is not held to the limit")
    });
}

#[test]
fn long_subjects_are_listed_in_pages_that_fit_the_memory_limit() {
    run(async |cluster| {
        if !cluster.is_headwater() {
            return Ok(());
        }
        let leader = stream_under_256_mib(cluster).await?;
        let far = cluster.client((leader + 1) % 3).await?;
        for hundred in 0..30 {
            let answers = try_join_all((0..100).map(|n| publish(&far, key(100 * hundred + n), None))).await?;
            answers.into_iter().try_for_each(|answer| expect(0, answer))?;
        }
        let mut listed = Vec::new();
        for _ in 0..2 {
            let request = json!({"subjects_filter": ">", "offset": listed.len()}).to_string();
            let request = Request::new().timeout(Some(TIMEOUT)).payload(request.into());
            let answer = far.send_request("$JS.API.STREAM.INFO.M", request).await?.payload;
            ensure!(answer.len() < (8 << 20) + 4096, "a page of {} bytes", answer.len());
            let answer: Value = serde_json::from_slice(&answer)?;
            let subjects = answer["state"]["subjects"].as_object().context("no subjects")?;
            let limit = if listed.is_empty() { subjects.len() } else { 100_000 };
            ensure!(answer["total"] == 3000 && answer["limit"] == limit, "limit {}", answer["limit"]);
            listed.extend(subjects.keys().cloned());
        }
        ensure!(listed.into_iter().eq((0..3000).map(key)), "the pages do not add up");
        Ok(())
    });
}

/// Together, the replies are several times the memory for output.
#[test]
fn simultaneous_gets_of_a_large_message_take_turns_and_are_all_answered() {
    run(async |cluster| {
        if !cluster.is_headwater() {
            return Ok(());
        }
        let leader = stream_under_256_mib(cluster).await?;
        let near = cluster.client(leader).await?;
        near.request("M.a", vec![b'x'; 999_999].into()).await?;
        let get = async |_| {
            let request = Request::new().timeout(Some(TIMEOUT)).payload(r#"{"seq":1}"#.into());
            let reply = near.send_request("$JS.API.STREAM.MSG.GET.M", request).await?.payload;
            ensure!(reply.len() > 1_333_332, "{reply:?}");
            Ok(())
        };
        try_join_all((0..100).map(get)).await?;
        Ok(())
    });
}

#[test]
fn count_limits_reject_only_what_is_new() {
    run_on(one_node(), async |cluster| {
        if !cluster.is_headwater() {
            return Ok(());
        }
        let with_id = async |client: &Client, id| publish(client, "M.x".into(), Some(("Nats-Msg-Id", id))).await;
        let client = cluster.client(0).await?;
        for name in ["M", "N", "O"] {
            expect(0, create_stream(&client, name, 1).await?)?;
            expect(0, create_durable(&client, name).await?)?;
            expect(0, with_id(&client, name).await?)?;
        }
        let limits = ["HEADWATER_MAX_STREAMS", "HEADWATER_MAX_CONSUMERS", "HEADWATER_MAX_MESSAGE_IDS"];
        restart_with(cluster, 0, &limits.map(|name| (name, "2"))).await?;
        let client = cluster.client(0).await?;
        for name in ["M", "N", "O"] {
            expect(0, create_stream(&client, name, 1).await?)?;
            expect(0, create_durable(&client, name).await?)?;
            ensure!(with_id(&client, name).await?["duplicate"] == true);
        }
        expect(10027, create_stream(&client, "P", 1).await?)?;
        expect(10026, create_durable(&client, "P").await?)?;
        expect(10077, with_id(&client, "P").await?)?;
        expect(0, publish(&client, "M.x".into(), None).await?)?;
        let info = api(&client, "INFO", &json!({})).await?;
        ensure!(info["limits"]["max_streams"] == 2 && info["limits"]["max_consumers"] == 2, "{info}");

        for name in ["N", "O"] {
            expect(0, api(&client, &format!("STREAM.DELETE.{name}"), &json!({})).await?)?;
            expect(0, api(&client, &format!("CONSUMER.DELETE.M.{name}"), &json!({})).await?)?;
        }
        let names = ["P", "Q", "R", "S"];
        let streams = try_join_all(names.map(|name| create_stream(&client, name, 1))).await?;
        let consumers = try_join_all(names.map(|name| create_durable(&client, name))).await?;
        for answers in [streams, consumers] {
            let created = answers.iter().filter(|answer| answer.get("error").is_none()).count();
            ensure!(created == 1, "concurrent requests for the last place: {answers:?}");
        }
        Ok(())
    });
}
