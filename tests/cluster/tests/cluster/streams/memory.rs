//! Streams that live in memory. The simulator covers the permutations of their restarts.

use std::collections::BTreeSet;
use std::ops::Range;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use async_nats::{Client, HeaderMap, Request};
use bytes::Bytes;
use futures::future::try_join_all;
use headwater_audit::{Ledger, Verifier};
use headwater_cluster_tests::{Cluster, DIRECT_VIEWS, Load, LoadOptions, Server, noise};
use serde_json::{Value, json};

use crate::{one_node, permutations, run, run_on};

const TIMEOUT: Duration = Duration::from_secs(90);
/// No file may have this text.
const SECRET: &str = "only-in-memory";
/// A file stream has this one, which shows that the search works.
const STORED: &str = "kept-in-a-file";
const WRONG_LAST_SEQUENCE: u64 = 10071;
const INSUFFICIENT_RESOURCES: u64 = 10023;

/// A memory stream that leaves it to the node where its messages are.
fn memory_storage(name: &str, replicas: usize) -> Value {
    let subjects = [format!("{name}.>")];
    json!({"name": name, "subjects": subjects, "storage": "memory", "num_replicas": replicas, "allow_direct": true})
}

fn in_memory(name: &str, replicas: usize) -> Value {
    let mut config = memory_storage(name, replicas);
    config["metadata"] = json!({"headwater.in_memory": "true"});
    config
}

async fn send(client: &Client, subject: String, headers: &[(&str, &str)], payload: Bytes) -> anyhow::Result<Value> {
    let mut request = Request::new().timeout(Some(Duration::from_secs(20))).payload(payload);
    if !headers.is_empty() {
        let mut map = HeaderMap::new();
        for &(name, value) in headers {
            map.insert(name, value);
        }
        request = request.headers(map);
    }
    Ok(serde_json::from_slice(&client.send_request(subject, request).await?.payload)?)
}

fn succeeded(answer: Value) -> anyhow::Result<Value> {
    ensure!(answer["error"].is_null(), "{answer}");
    Ok(answer)
}

async fn call_once(client: &Client, subject: &str, body: &Value) -> anyhow::Result<Value> {
    succeeded(send(client, format!("$JS.API.{subject}"), &[], body.to_string().into()).await?)
}

/// Repeats an API request until it succeeds.
async fn call(cluster: &mut Cluster, subject: &str, body: &Value) -> anyhow::Result<Value> {
    let client = cluster.any_client().await?;
    let attempt = async |_: &mut Cluster| call_once(&client, subject, body).await;
    cluster.until(TIMEOUT, &format!("{subject} succeeds"), attempt).await
}

/// `verb` is `CREATE` or `UPDATE`.
async fn configure(cluster: &mut Cluster, verb: &str, config: &Value) -> anyhow::Result<()> {
    let name = config["name"].as_str().context("no name")?;
    call(cluster, &format!("STREAM.{verb}.{name}"), config).await.map(drop)
}

async fn info(cluster: &mut Cluster, stream: &str) -> anyhow::Result<Value> {
    call(cluster, &format!("STREAM.INFO.{stream}"), &json!({})).await
}

/// Waits until exactly `count` nodes have a replica of the stream, and all of them are recovered voters.
async fn until_settled(cluster: &mut Cluster, stream: &str, count: usize) -> anyhow::Result<()> {
    let is_settled = async |cluster: &mut Cluster| {
        let mut groups = Vec::new();
        for node in 0..cluster.nodes().len() {
            groups.extend(cluster.recovery(node).await?.stream(stream).cloned());
        }
        let are_voters = groups.iter().all(|group| group.phase == "Recovered" && group.voters.len() == count);
        ensure!(groups.len() == count && are_voters, "{groups:?}");
        anyhow::Ok(())
    };
    cluster.until(TIMEOUT, &format!("{stream} has {count} recovered replicas"), is_settled).await
}

/// The files in the nodes' stores that have `text`. The WALs are in the stores. A file may vanish during the search.
fn files_with(cluster: &Cluster, text: &str) -> anyhow::Result<Vec<String>> {
    let stores = cluster.nodes().iter().map(|node| node.store());
    let found = Command::new("grep").args(["-rlsF", text]).args(stores).output()?;
    Ok(String::from_utf8(found.stdout)?.lines().map(str::to_owned).collect())
}

fn expect_no_secret(cluster: &Cluster, after: &str) -> anyhow::Result<()> {
    let files = files_with(cluster, SECRET)?;
    ensure!(files.is_empty(), "after {after}, these files have data of an in-memory stream: {files:?}");
    Ok(())
}

/// Creates a key as a bucket's client does. Returns false if it exists.
async fn create_key(cluster: &mut Cluster, bucket: &str, value: &'static str) -> anyhow::Result<bool> {
    let client = cluster.any_client().await?;
    let attempt = async |_: &mut Cluster| {
        let headers = [("Nats-Expected-Last-Subject-Sequence", "0")];
        let answer = send(&client, format!("{bucket}.lock"), &headers, Bytes::from_static(value.as_bytes())).await?;
        let exists = answer["error"]["err_code"] == WRONG_LAST_SEQUENCE;
        ensure!(exists || answer["error"].is_null(), "{answer}");
        anyhow::Ok(!exists)
    };
    cluster.until(TIMEOUT, &format!("{bucket} answers"), attempt).await
}

#[test]
fn the_node_setting_keeps_only_new_memory_streams_off_the_disk() {
    run_on(one_node(), async |cluster| {
        if !cluster.is_headwater() {
            return Ok(());
        }
        let (old, mut new) = (memory_storage("OLD", 1), memory_storage("NEW", 1));
        configure(cluster, "CREATE", &old).await?;
        ensure!(create_key(cluster, "OLD", STORED).await?, "a new stream has the key");
        cluster.stop(0)?;
        cluster.set_env("HEADWATER_MEMORY_STREAMS", "memory");
        cluster.start_all().await?;
        configure(cluster, "CREATE", &new).await?;
        ensure!(create_key(cluster, "NEW", SECRET).await?, "a new stream has the key");

        for (max_msgs, is_clean) in [(10, true), (20, false)] {
            ensure!(!create_key(cluster, "NEW", SECRET).await?, "the key is gone without a restart");
            let before = info(cluster, "NEW").await?;
            if is_clean {
                cluster.stop(0)?;
            } else {
                cluster.kill9(0)?;
            }
            expect_no_secret(cluster, "a stop")?;
            cluster.start_all().await?;
            // An application declares its streams whenever it starts.
            configure(cluster, "CREATE", &old).await?;
            configure(cluster, "CREATE", &new).await?;
            new["max_msgs"] = json!(max_msgs);
            configure(cluster, "UPDATE", &new).await?;
            let after = info(cluster, "NEW").await?;
            let is_new = after["state"]["last_seq"] == 0 && after["created"] != before["created"];
            ensure!(is_new, "after a restart (clean: {is_clean}), {before} has become {after}");
            ensure!(create_key(cluster, "NEW", SECRET).await?, "the key has outlived a restart (clean: {is_clean})");
            ensure!(!create_key(cluster, "OLD", STORED).await?, "the existing stream has lost its key");
        }
        ensure!(!files_with(cluster, STORED)?.is_empty(), "no file has the existing stream's key");
        Ok(())
    });
}

/// The ids of the streams that have a file or a directory in the first node's store.
fn ids_with_files(cluster: &Cluster) -> BTreeSet<String> {
    let mut ids = BTreeSet::new();
    for dir in ["streams", "replicas"] {
        let Ok(entries) = std::fs::read_dir(cluster.nodes()[0].store().join(dir)) else { continue };
        for name in entries.flatten().map(|entry| entry.file_name()) {
            ids.extend(name.to_string_lossy().split('.').next().map(str::to_owned));
        }
    }
    ids
}

#[test]
fn creating_in_memory_streams_creates_no_files() {
    run_on(one_node(), async |cluster| {
        if !cluster.is_headwater() {
            return Ok(());
        }
        cluster.create_stream(Cluster::stream_config("FILE", 1)).await?;
        let (client, before) = (cluster.client(0).await?, ids_with_files(cluster));
        ensure!(!before.is_empty(), "the search finds no file of a file stream");
        for number in 0..300 {
            let (subject, config) = (format!("STREAM.CREATE.M{number}"), in_memory(&format!("M{number}"), 1));
            let create = async |_: &mut Cluster| call_once(&client, &subject, &config).await;
            cluster.until(TIMEOUT, &format!("{subject} succeeds"), create).await?;
        }
        let after = ids_with_files(cluster);
        ensure!(after == before, "the streams {before:?} had files, and now {after:?} have");
        Ok(())
    });
}

/// Publishes a message of 32 KiB that has `text` in its subject, id and payload.
async fn publish_marked(client: &Client, stream: &str, text: &str, number: u64) -> anyhow::Result<Value> {
    let (id, payload) = (format!("{text}-{number}"), Bytes::from(text.repeat((32 << 10) / text.len())));
    succeeded(send(client, format!("{stream}.{id}"), &[("Nats-Msg-Id", id.as_str())], payload).await?)
}

async fn store(cluster: &mut Cluster, stream: &str, text: &str, numbers: Range<u64>) -> anyhow::Result<()> {
    let client = cluster.any_client().await?;
    let attempt = async |_: &mut Cluster| {
        try_join_all(numbers.clone().map(|number| publish_marked(&client, stream, text, number))).await
    };
    cluster.until(TIMEOUT, &format!("{stream} takes the messages {numbers:?}"), attempt).await.map(drop)
}

async fn expect_state(cluster: &mut Cluster, stream: &str, messages: u64, consumers: u64) -> anyhow::Result<()> {
    let info = info(cluster, stream).await?;
    let is_right = info["state"]["messages"] == messages && info["state"]["consumer_count"] == consumers;
    ensure!(is_right, "{stream} should have {messages} messages and {consumers} consumers: {info}");
    Ok(())
}

/// Runs `headwater backup`, which must succeed.
async fn backup(cluster: &Cluster, storage: &tempfile::TempDir, args: &[&str]) -> anyhow::Result<()> {
    let Server::Headwater(binary) = Server::find()? else { bail!("only Headwater has this command") };
    let mut command = Command::new(binary);
    command.arg("backup").args(args).args(["--url", &cluster.nodes()[0].http(), "--storage"]).arg(storage.path());
    let output = tokio::task::spawn_blocking(move || command.output()).await??;
    ensure!(output.status.success(), "headwater backup {args:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

#[test]
fn no_file_ever_has_the_data_of_an_in_memory_stream() {
    run(async |cluster| {
        if !cluster.is_headwater() {
            return Ok(());
        }
        cluster.create_stream(Cluster::stream_config("FILE", 3)).await?;
        store(cluster, "FILE", STORED, 0..1).await?;
        ensure!(!files_with(cluster, STORED)?.is_empty(), "the search finds no message of a file stream");

        configure(cluster, "CREATE", &in_memory("M", 1)).await?;
        let consumer = json!({"stream_name": "M", "config": {"durable_name": SECRET, "ack_policy": "explicit"}});
        call(cluster, &format!("CONSUMER.CREATE.M.{SECRET}"), &consumer).await?;
        // Each half is more than a block.
        store(cluster, "M", SECRET, 0..150).await?;
        // The new replicas need a snapshot, because an R1 stream has no log.
        configure(cluster, "UPDATE", &in_memory("M", 3)).await?;
        until_settled(cluster, "M", 3).await?;
        store(cluster, "M", SECRET, 150..300).await?;
        expect_no_secret(cluster, "a bulk load and a resize")?;

        let storage = tempfile::tempdir()?;
        let create = async |cluster: &mut Cluster| backup(cluster, &storage, &["create", "--stream", "M"]).await;
        cluster.until(TIMEOUT, "a backup succeeds", create).await?;
        let restore = ["restore", "--stream", "M", "--as", "COPY", "--subject", "COPY.>", "--replicas", "1"];
        backup(cluster, &storage, &restore).await?;
        expect_state(cluster, "COPY", 300, 1).await?;
        expect_no_secret(cluster, "a backup and a restore")?;

        // The survivor must have everything, or the stream may lose the rest.
        let has_all = async |cluster: &mut Cluster| {
            let mut marks = Vec::new();
            for node in 0..3 {
                marks.push(cluster.recovery(node).await?.stream("M").context("no replica")?.watermarks.accepted);
            }
            ensure!(marks == [marks[0]; 3], "the logs end at {marks:?}");
            anyhow::Ok(())
        };
        cluster.until(TIMEOUT, "every replica has every message", has_all).await?;
        cluster.kill9(1)?;
        cluster.kill9(2)?;
        cluster.restart(1)?;
        cluster.restart(2)?;
        until_settled(cluster, "M", 3).await?;
        configure(cluster, "UPDATE", &in_memory("M", 1)).await?;
        until_settled(cluster, "M", 1).await?;
        expect_state(cluster, "M", 300, 1).await?;
        // A clean stop writes whatever a file stream has not written yet.
        (0..3).try_for_each(|node| cluster.stop(node))?;
        expect_no_secret(cluster, "a restart of the majority, a resize and a clean stop")
    });
}

async fn until_restart_is_safe(cluster: &mut Cluster, node: usize) -> anyhow::Result<()> {
    let url = format!("{}/v1/restart-check", cluster.nodes()[node].http());
    let is_safe = async |_: &mut Cluster| {
        let check: Value = serde_json::from_str(&reqwest::get(url.as_str()).await?.text().await?)?;
        ensure!(check["safe"] == true, "{check}");
        anyhow::Ok(())
    };
    cluster.until(TIMEOUT, &format!("n{} may restart", node + 1), is_safe).await
}

/// Only the restart check keeps the next node from stopping before the previous one is refilled.
#[test]
fn a_rolling_restart_under_load_loses_no_message_of_an_in_memory_stream() {
    run(async |cluster| {
        if !cluster.is_headwater() {
            return Ok(());
        }
        configure(cluster, "CREATE", &in_memory("M", 3)).await?;
        let ledger = Ledger::new();
        let load = Load::start(cluster, "M", &ledger, LoadOptions::on("M").rate(50.0)).await?;
        let is_loaded = async |cluster: &mut Cluster| {
            let info = info(cluster, "M").await?;
            ensure!(info["state"]["messages"].as_u64() >= Some(20), "{info}");
            anyhow::Ok(info)
        };
        let before = cluster.until(TIMEOUT, "the stream has messages", is_loaded).await?;
        for node in 0..3 {
            until_restart_is_safe(cluster, node).await?;
            cluster.stop(node)?;
            cluster.restart(node)?;
        }
        until_settled(cluster, "M", 3).await?;
        load.finish().await?;
        let after = info(cluster, "M").await?;
        ensure!(after["created"] == before["created"], "{before} has become {after}");
        cluster.wait_replicas("M").await?;
        cluster.audit_with(Verifier::new().ways(&DIRECT_VIEWS), "M", &ledger).await.map(drop)
    });
}

const MEMORY_LIMIT: usize = 128 << 20;
const LARGE: usize = 256 << 10;

async fn with_memory_limit(nodes: usize) -> anyhow::Result<Cluster> {
    let mut cluster = Cluster::prepare(nodes)?;
    cluster.set_env("HEADWATER_MEMORY_LIMIT", &MEMORY_LIMIT.to_string());
    cluster.start_all().await?;
    Ok(cluster)
}

async fn publish_large(client: &Client, stream: &str) -> anyhow::Result<Value> {
    send(client, format!("{stream}.large"), &[], noise(1, LARGE)).await
}

/// Publishes so many bytes. A rejection is retried, because memory is freed and measured with a delay.
async fn pour(cluster: &mut Cluster, client: &Client, stream: &str, bytes: usize) -> anyhow::Result<()> {
    for number in 0..bytes / LARGE {
        let attempt = async |_: &mut Cluster| succeeded(publish_large(client, stream).await?);
        cluster.until(TIMEOUT, &format!("{stream} takes more than {} bytes", number * LARGE), attempt).await?;
    }
    Ok(())
}

#[test]
fn in_memory_streams_stay_within_the_memory_budget() {
    for nodes in permutations(1, [1, 3]) {
        run_on(with_memory_limit(nodes), async |cluster| {
            if !cluster.is_headwater() {
                return Ok(());
            }
            let mut bounded = in_memory("BOUNDED", nodes);
            bounded["max_bytes"] = json!(4 << 20);
            configure(cluster, "CREATE", &bounded).await?;
            configure(cluster, "CREATE", &in_memory("FULL", nodes)).await?;
            let client = cluster.any_client().await?;

            for _ in 0..MEMORY_LIMIT / LARGE {
                let answer = publish_large(&client, "FULL").await;
                if answer.is_ok_and(|answer| answer["error"]["err_code"] == INSUFFICIENT_RESOURCES) {
                    break;
                }
            }
            // Past the limit, this leaves a stalled monitor the time to notice.
            let is_rejected = async |_: &mut Cluster| {
                let answer = publish_large(&client, "FULL").await?;
                ensure!(answer["error"]["err_code"] == INSUFFICIENT_RESOURCES, "{answer}");
                anyhow::Ok(())
            };
            cluster.until(TIMEOUT, "a publish is rejected", is_rejected).await?;
            let stored = info(cluster, "FULL").await?["state"]["bytes"].as_u64().context("no size")? as usize;
            ensure!(stored >= MEMORY_LIMIT / 8, "a node with {MEMORY_LIMIT} bytes is full at {stored}");

            // Neither of these fits unless the purge, and then the stream's limit, frees memory.
            call(cluster, "STREAM.PURGE.FULL", &json!({})).await?;
            pour(cluster, &client, "FULL", MEMORY_LIMIT / 8).await?;
            pour(cluster, &client, "BOUNDED", MEMORY_LIMIT).await?;
            cluster.check_alive()
        });
    }
}
