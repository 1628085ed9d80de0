//! Every request gets an answer, and the answer is true: on followers, without a quorum, and while a stream starts or
//! stops.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use async_nats::{Client, HeaderMap, Message, StatusCode, Subscriber};
use futures::StreamExt as _;
use futures::future::join_all;
use headwater_cluster_tests::{Cluster, api};
use serde_json::{Value, json};

use crate::{RECOVERED, one_node, run, run_on, sleep};

mod catalog;
mod held;
mod unsynced;

/// An API request that must succeed.
pub(crate) async fn call(client: &Client, subject: &str, body: Value) -> anyhow::Result<Value> {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let answer = json_of(&next(&mut send(client, &format!("$JS.API.{subject}"), &body).await?).await?);
    ensure!(answer.is_object() && answer["error"].is_null(), "{subject}: {answer}");
    Ok(answer)
}

pub(crate) fn json_of(message: &Message) -> Value {
    serde_json::from_slice(&message.payload).unwrap_or_default()
}

pub(crate) async fn next(inbox: &mut Subscriber) -> anyhow::Result<Message> {
    tokio::time::timeout(Duration::from_secs(20), inbox.next()).await.ok().flatten().context("no answer")
}

pub(crate) async fn send(client: &Client, subject: &str, body: &str) -> anyhow::Result<Subscriber> {
    let reply = client.new_inbox();
    let inbox = client.subscribe(reply.clone()).await?;
    client.publish_with_reply(subject.to_owned(), reply, body.to_owned().into()).await?;
    Ok(inbox)
}

async fn ask(client: &Client, subject: &str, body: &str) -> anyhow::Result<Message> {
    next(&mut send(client, subject, body).await?).await.with_context(|| subject.to_owned())
}

async fn publish_with(client: &Client, headers: &[(&str, &str)], body: &str) -> anyhow::Result<Value> {
    let mut map = HeaderMap::new();
    for (name, value) in headers {
        map.insert(*name, *value);
    }
    Ok(json_of(&client.request_with_headers("S.key", map, body.to_owned().into()).await?))
}

fn is_unavailable(answer: &Message) -> bool {
    answer.status == Some(StatusCode::NO_RESPONDERS) || json_of(answer)["error"]["err_code"] == 10008
}

const GET: &str = "$JS.API.DIRECT.GET.S.S.key";
const PULL: &str = "$JS.API.CONSUMER.MSG.NEXT.S.C";

#[test]
fn a_follower_serves_every_write_that_it_acknowledged() {
    run(async |cluster| {
        let config = json!({ "name": "S", "subjects": ["S.>"], "num_replicas": 3, "allow_direct": true,
            "allow_atomic": true, "allow_batched": true });
        call(&cluster.any_client().await?, "STREAM.CREATE.S", config).await?;
        cluster.wait_all_recovered(RECOVERED).await?;
        let follower = (cluster.leader_of("S").await? + 1) % 3;
        let client = cluster.client(follower).await?;
        // The other two are a quorum, so this replica applies each write after its ack.
        cluster.set_faults(follower, "sync wal/ delay 20")?;
        let reads = async |wanted: &str| {
            let found = ask(&client, GET, "").await?;
            let status = wanted.is_empty().then_some(StatusCode::NOT_FOUND);
            ensure!(found.payload == wanted && found.status == status, "wanted {wanted:?}: {found:?}");
            Ok(())
        };
        for round in 0..15 {
            ask(&client, "S.key", "plain").await?;
            reads("plain").await?;
            let batch = [("Nats-Batch-Id", "b"), ("Nats-Batch-Sequence", "1"), ("Nats-Batch-Commit", "1")];
            let ack = publish_with(&client, &batch, "atomic").await?;
            reads("atomic").await?;
            call(&client, "STREAM.MSG.DELETE.S", json!({ "seq": ack["seq"], "no_erase": true })).await?;
            reads("plain").await?;
            let mut acks = client.subscribe(format!("_INBOX.f{round}.>")).await?;
            client.publish_with_reply("S.key", format!("_INBOX.f{round}.10.ok.1.2.$FI"), "fast".into()).await?;
            while json_of(&next(&mut acks).await?)["count"] != 1 {}
            reads("fast").await?;
            call(&client, "STREAM.PURGE.S", Value::Null).await?;
            reads("").await?;
        }
        Ok(())
    });
}

#[test]
fn a_node_without_a_quorum_gives_no_definite_answer() {
    run(async |cluster| {
        for name in ["S", "FOLLOWED"] {
            cluster.create_stream(Cluster::stream_config(name, 3)).await?;
        }
        cluster.wait_all_recovered(RECOVERED).await?;
        let leader = cluster.recovery(0).await?.stream("").and_then(|catalog| catalog.leader.clone());
        let alone = cluster.nodes().iter().position(|n| Some(n.name()) == leader.as_deref()).context("no leader")?;
        cluster.lead("S", alone).await?;
        cluster.lead("FOLLOWED", (alone + 1) % 3).await?;
        let client = cluster.client(alone).await?;
        let mut lost = client.subscribe("$JS.EVENT.ADVISORY.STREAM.QUORUM_LOST.S").await?;
        ensure!(publish_with(&client, &[("Nats-Msg-Id", "once")], "x").await?["seq"] == 1);
        let requests = [
            "INFO",
            "STREAM.NAMES",
            "STREAM.LIST",
            "STREAM.INFO.S",
            "STREAM.INFO.NEW",
            "STREAM.DELETE.NEW",
            "CONSUMER.INFO.S.NEW",
            "DIRECT.GET.S.S.key",
            "DIRECT.GET.FOLLOWED.FOLLOWED.key",
        ]
        .map(|r| format!("$JS.API.{r}"));
        let expect = async |unavailable: bool| {
            for (subject, answer) in requests.iter().zip(join_all(requests.iter().map(|r| ask(&client, r, ""))).await) {
                let answer = answer?;
                ensure!(is_unavailable(&answer) == unavailable, "{subject}: {answer:?}");
            }
            Ok(())
        };
        expect(false).await?;
        for other in [1, 2] {
            cluster.pause((alone + other) % 3)?;
        }
        // The longest lease lasts 2 s.
        sleep(2100).await;
        for header in [("Nats-Msg-Id", "once"), ("Nats-Expected-Last-Sequence", "2")] {
            let answer = publish_with(&client, &[header], "x").await?;
            ensure!(answer["error"]["err_code"] == 10008, "{header:?}: {answer}");
        }
        let admin = reqwest::get(format!("{}/v1/streams/$G/NEW", cluster.nodes()[alone].http())).await?;
        ensure!(admin.status() == 503, "{admin:?}");
        expect(true).await?;
        let advisory = json_of(&next(&mut lost).await?);
        ensure!(advisory["type"] == "io.nats.jetstream.advisory.v1.stream_quorum_lost", "{advisory}");
        Ok(())
    });
}

#[test]
fn a_sleeping_stream_announces_each_loss_of_its_quorum() {
    run(async |cluster| {
        if !cluster.is_headwater() {
            return Ok(());
        }
        cluster.create_stream(Cluster::stream_config("S", 3)).await?;
        let alone = cluster.leader_of("S").await?;
        let (client, others) = (cluster.client(alone).await?, [(alone + 1) % 3, (alone + 2) % 3]);
        let sleeps = async |cluster: &mut Cluster| {
            let metrics = reqwest::get(format!("{}/metrics", cluster.nodes()[alone].http())).await?.text().await?;
            ensure!(metrics.contains("\nheadwater_sleeping_replicas 1\n"), "it is awake");
            Ok(())
        };
        for outage in 1..=2 {
            cluster.until(RECOVERED, "the stream sleeps", &sleeps).await?;
            // After this long, periodic work skips the sleeping stream.
            sleep(1500).await;
            let mut lost = client.subscribe("$JS.EVENT.ADVISORY.STREAM.QUORUM_LOST.S").await?;
            client.flush().await?;
            others.into_iter().try_for_each(|node| cluster.pause(node))?;
            let advisory = json_of(&next(&mut lost).await.with_context(|| format!("outage {outage}"))?);
            ensure!(advisory["stream"] == "S", "{advisory}");
            others.into_iter().try_for_each(|node| cluster.cont(node))?;
        }
        Ok(())
    });
}

#[test]
fn replicas_shown_as_current_continue_without_the_first() {
    run(async |cluster| {
        cluster.create_stream(Cluster::stream_config("S", 1)).await?;
        let first = cluster.leader_of("S").await?;
        let client = cluster.client((first + 1) % 3).await?;
        call(&client, "STREAM.UPDATE.S", serde_json::to_value(Cluster::stream_config("S", 3))?).await?;
        cluster
            .until(RECOVERED * 2, "both new replicas are current", async |_: &mut Cluster| {
                let info = api(&client, "STREAM.INFO.S", &json!({})).await?;
                ensure!((0..2).all(|at: usize| info["cluster"]["replicas"][at]["current"] == true), "{info}");
                Ok(())
            })
            .await?;
        cluster.kill9(first)?;
        cluster.leader_of("S").await.map(drop)
    });
}

#[test]
fn publishes_during_a_create_are_answered_and_obey_the_configuration() {
    run(async |cluster| {
        let clients = [cluster.client(0).await?, cluster.client(1).await?, cluster.client(2).await?];
        for (name, replicas) in [("ONE", 1), ("THREE", 3)] {
            let config = json!({ "name": name, "num_replicas": replicas, "max_msg_size": 1 });
            let (creator, subject) = (clients[0].clone(), format!("STREAM.CREATE.{name}"));
            let create = tokio::spawn(async move { call(&creator, &subject, config).await });
            let mut inboxes = Vec::new();
            while !create.is_finished() {
                for client in &clients {
                    inboxes.push(send(client, name, "too long").await?);
                }
                sleep(1).await;
            }
            create.await??;
            ensure!(json_of(&ask(&clients[0], name, "x").await?)["seq"] == 1);
            for mut inbox in inboxes {
                let answer = next(&mut inbox).await?;
                ensure!(is_unavailable(&answer) || json_of(&answer)["error"]["err_code"] == 10054, "{answer:?}");
            }
        }
        let account = call(&clients[1], "INFO", Value::Null).await?;
        let list = call(&clients[2], "STREAM.LIST", Value::Null).await?;
        let on_all_replicas =
            |info: &Value| Some(info["state"]["bytes"].as_u64()? * info["config"]["num_replicas"].as_u64()?);
        let bytes: Option<u64> = (0..2).map(|at: usize| on_all_replicas(&list["streams"][at])).sum();
        ensure!(account["streams"] == 2 && account["storage"].as_u64() == bytes, "{account} {list}");
        Ok(())
    });
}

#[test]
fn publishes_are_answered_when_no_replica_can_write() {
    run(async |cluster| {
        for (name, replicas) in [("ONE", 1), ("THREE", 3)] {
            let mut config = Cluster::stream_config(name, replicas);
            config.metadata.insert("headwater.allow_async_flush".into(), "false".into());
            cluster.create_stream(config).await?;
        }
        cluster.wait_all_recovered(RECOVERED).await?;
        for node in 0..3 {
            cluster.set_faults(node, "write streams/ fail ENOSPC")?;
        }
        let publish_at = async |node: usize| {
            let client = cluster.client(node).await?;
            for subject in ["ONE.x", "THREE.x"] {
                let answer = ask(&client, subject, "x").await?;
                ensure!(is_unavailable(&answer), "{subject}: {answer:?}");
            }
            anyhow::Ok(())
        };
        // These make the replicas fail. Later publishes may be held for seconds, because the nodes are up.
        publish_at(0).await?;
        tokio::try_join!(publish_at(1), publish_at(2))?;
        Ok(())
    });
}

#[test]
fn a_restarted_node_holds_requests_until_their_stream_is_open() {
    run_on(one_node(), async |cluster| {
        cluster.create_stream(Cluster::stream_config("S", 1)).await?;
        let client = cluster.client(0).await?;
        let consumer = json!({ "stream_name": "S", "config": { "durable_name": "C", "ack_policy": "explicit" } });
        call(&client, "CONSUMER.CREATE.S.C", consumer).await?;
        ask(&client, "S.key", "before").await?;
        let ack = ask(&client, PULL, "1").await?.reply.context("no ack subject")?;
        // Its ack comes after the delivery is on disk.
        ask(&client, "S.other", "second").await?;
        cluster.kill9(0)?;
        cluster.set_faults(0, "read streams/ delay 100")?;
        cluster.restart(0)?;
        let client = cluster.client(0).await?;
        let (pulled, third, fourth, read, acked, list) = tokio::try_join!(
            biased;
            ask(&client, PULL, "1"),
            ask(&client, "S.other", "third"),
            ask(&client, "S.other", "fourth"),
            ask(&client, GET, ""),
            ask(&client, &ack, "+ACK"),
            call(&client, "CONSUMER.NAMES.S", Value::Null),
        )?;
        cluster.no_faults(0)?;
        ensure!(pulled.payload == "second" && read.payload == "before", "{pulled:?} {read:?}");
        ensure!(json_of(&third)["seq"] == 3 && json_of(&fourth)["seq"] == 4, "{third:?} {fourth:?}");
        ensure!(acked.status.is_none() && list["consumers"] == json!(["C"]), "{acked:?} {list}");
        Ok(())
    });
}

#[test]
fn a_waiting_pull_is_notified_of_a_shutdown() {
    run_on(one_node(), async |cluster| {
        cluster.create_stream(Cluster::stream_config("S", 1)).await?;
        let client = cluster.client(0).await?;
        let consumer = json!({ "stream_name": "S", "config": { "durable_name": "C", "ack_policy": "explicit" } });
        call(&client, "CONSUMER.CREATE.S.C", consumer).await?;
        let mut pull = send(&client, PULL, "1").await?;
        ensure!(call(&client, "CONSUMER.INFO.S.C", Value::Null).await?["num_waiting"] == 1);
        cluster.stop(0)?;
        let end = next(&mut pull).await?;
        ensure!(end.description.as_deref() == Some("Server Shutdown"), "{end:?}");
        Ok(())
    });
}
