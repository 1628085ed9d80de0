//! Consumers, sources and republishing while their configuration, or their stream's, changes.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use async_nats::jetstream::stream::{Config, RetentionPolicy};
use async_nats::{Client, Message};
use futures::StreamExt;
use headwater_cluster_tests::{Cluster, api};
use serde_json::{Value, json};

use crate::{one_node, run, run_on, sleep};

const TIMEOUT: Duration = Duration::from_secs(20);

async fn must(client: &Client, subject: &str, body: Value) -> anyhow::Result<Value> {
    let answer = api(client, subject, &body).await?;
    ensure!(answer.get("error").is_none(), "{subject}: {answer}");
    Ok(answer)
}

/// Creates or updates a stream.
async fn stream(client: &Client, verb: &str, config: Value) -> anyhow::Result<Value> {
    must(client, &format!("STREAM.{verb}.{}", config["name"].as_str().context("no name")?), config).await
}

/// Creates or updates consumer C of stream S.
async fn consumer(client: &Client, config: Value) -> anyhow::Result<Value> {
    must(client, "CONSUMER.CREATE.S.C", json!({"stream_name": "S", "config": config})).await
}

async fn publish(client: &Client, subjects: &[&str]) -> anyhow::Result<()> {
    for subject in subjects {
        let ack: Value = serde_json::from_slice(&client.request((*subject).to_owned(), "x".into()).await?.payload)?;
        ensure!(ack.get("error").is_none(), "{subject}: {ack}");
    }
    Ok(())
}

/// Pulls from consumer C, and checks the stream sequences.
async fn fetch(client: &Client, seqs: &[u64]) -> anyhow::Result<Vec<Message>> {
    let inbox = client.new_inbox();
    let messages = client.subscribe(inbox.clone()).await?;
    client.publish_with_reply("$JS.API.CONSUMER.MSG.NEXT.S.C", inbox, seqs.len().to_string().into()).await?;
    let messages: Vec<Message> = tokio::time::timeout(TIMEOUT, messages.take(seqs.len()).collect()).await?;
    let seq_of = |message: &Message| message.reply.as_ref()?.rsplit('.').nth(3)?.parse().ok();
    let found: Vec<u64> = messages.iter().filter_map(seq_of).collect();
    ensure!(found == seqs, "got {found:?} instead of {seqs:?}");
    Ok(messages)
}

/// Waits until a field of the answer to a request has a value.
async fn shows(client: &Client, subject: &str, pointer: &str, value: u64) -> anyhow::Result<Value> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let answer = api(client, subject, &json!({})).await.unwrap_or_default();
        if answer.pointer(pointer).is_some_and(|found| *found == value) {
            return Ok(answer);
        }
        ensure!(Instant::now() < deadline, "{pointer} is not {value} in {answer}");
        sleep(20).await;
    }
}

#[test]
fn a_change_of_retention_keeps_the_position_of_a_consumer_in_memory() {
    run_on(one_node(), async |cluster| {
        let client = cluster.client(0).await?;
        stream(&client, "CREATE", json!({"name": "S", "subjects": ["s"]})).await?;
        publish(&client, &["s"; 4]).await?;
        consumer(&client, json!({"ack_policy": "none", "mem_storage": true, "inactive_threshold": 1_u64 << 40}))
            .await?;
        fetch(&client, &[1, 2]).await?;
        stream(&client, "UPDATE", json!({"name": "S", "subjects": ["s"], "retention": "interest"})).await?;
        shows(&client, "STREAM.INFO.S", "/state/first_seq", 3).await?;
        fetch(&client, &[3, 4]).await?;
        shows(&client, "STREAM.INFO.S", "/state/messages", 0).await.map(drop)
    });
}

#[test]
fn a_consumer_can_be_updated_after_its_stream_has_shrunk() {
    run(async |cluster| {
        let client = cluster.client(0).await?;
        cluster
            .create_stream(Config { retention: RetentionPolicy::WorkQueue, ..Cluster::stream_config("S", 3) })
            .await?;
        let mut config =
            json!({"durable_name": "C", "ack_policy": "explicit", "num_replicas": 3, "max_ack_pending": 50});
        consumer(&client, config.clone()).await?;
        let mut shrunk = must(&client, "STREAM.INFO.S", json!({})).await?["config"].take();
        shrunk["num_replicas"] = 1.into();
        shrunk["consumer_limits"] = json!({"max_ack_pending": 10});
        stream(&client, "UPDATE", shrunk).await?;
        let mut shown = shows(&client, "CONSUMER.INFO.S.C", "/config/num_replicas", 1).await?["config"].take();
        config["max_deliver"] = 8.into();
        shown["max_deliver"] = 9.into();
        for config in [config, shown] {
            let deadline = Instant::now() + TIMEOUT;
            // The stream reopens when it leaves its group.
            while let Err(error) = consumer(&client, config.clone()).await {
                ensure!(Instant::now() < deadline, error);
                sleep(50).await;
            }
        }
        let raised = json!({"durable_name": "C", "ack_policy": "explicit", "max_ack_pending": 51});
        ensure!(consumer(&client, raised).await.is_err());
        Ok(())
    });
}

#[test]
fn the_consumer_of_a_mirror_does_not_count_against_max_consumers() {
    run_on(one_node(), async |cluster| {
        let client = cluster.client(0).await?;
        stream(&client, "CREATE", json!({"name": "S", "retention": "interest", "max_consumers": 1})).await?;
        stream(&client, "CREATE", json!({"name": "M", "mirror": {"name": "S"}})).await?;
        shows(&client, "CONSUMER.NAMES.S", "/total", 1).await?;
        consumer(&client, json!({"durable_name": "C"})).await?;
        let second = api(&client, "CONSUMER.CREATE.S.D", &json!({"stream_name": "S", "config": {}})).await?;
        ensure!(second["error"]["err_code"] == 10026, "{second}");
        Ok(())
    });
}

#[test]
fn an_unacknowledged_message_that_is_removed_reaches_the_dead_letter_stream() {
    run_on(one_node(), async |cluster| {
        let client = cluster.client(0).await?;
        let subjects = ["$JS.EVENT.ADVISORY.CONSUMER.MSG_TERMINATED.>"];
        stream(&client, "CREATE", json!({"name": "DEAD", "subjects": subjects})).await?;
        let mut queue = json!({"name": "S", "subjects": ["s"], "retention": "workqueue", "max_msgs": 5});
        stream(&client, "CREATE", queue.clone()).await?;
        consumer(&client, json!({"durable_name": "C", "ack_policy": "explicit"})).await?;
        publish(&client, &["s"; 5]).await?;
        let messages = fetch(&client, &[1, 2, 3, 4, 5]).await?;
        publish(&client, &["s"]).await?;
        shows(&client, "STREAM.INFO.DEAD", "/state/messages", 1).await?;
        client.request(messages[1].reply.clone().context("no ack subject")?, "".into()).await?;
        must(&client, "STREAM.MSG.DELETE.S", json!({"seq": 3})).await?;
        must(&client, "STREAM.PURGE.S", json!({"seq": 5})).await?;
        queue["max_age"] = 100_000_000.into();
        stream(&client, "UPDATE", queue).await?;
        shows(&client, "STREAM.INFO.DEAD", "/state/messages", 4).await?;
        let (dead, mut seqs) = (cluster.jetstream().await?.get_stream("DEAD").await?, Vec::new());
        for seq in 1..=4 {
            let advisory: Value = serde_json::from_slice(&dead.get_raw_message(seq).await?.payload)?;
            ensure!(advisory["reason"] == "Unacknowledged message was deleted", "{advisory}");
            seqs.extend(advisory["stream_seq"].as_u64());
        }
        seqs.sort_unstable();
        ensure!(seqs == [1, 3, 4, 5], "{seqs:?}");
        Ok(())
    });
}

#[test]
fn a_wider_filter_gets_the_jobs_that_the_consumer_has_passed_even_after_a_crash() {
    run_on(one_node(), async |cluster| {
        let client = cluster.client(0).await?;
        stream(&client, "CREATE", json!({"name": "S", "subjects": ["s.*"], "retention": "workqueue"})).await?;
        let config = |filters: &[&str]| json!({"durable_name": "C", "ack_policy": "explicit", "ack_wait": 1_u64 << 40, "filter_subjects": filters});
        consumer(&client, config(&["s.0"])).await?;
        publish(&client, &["s.0", "s.1"].repeat(3)).await?;
        fetch(&client, &[1, 3, 5]).await?;
        let info = consumer(&client, config(&["s.0", "s.1"])).await?;
        ensure!(info["num_pending"] == 3 && info["num_ack_pending"] == 3, "{info}");
        let job = fetch(&client, &[2]).await?.remove(0);
        client.request(job.reply.context("no ack subject")?, "".into()).await?;
        cluster.kill_all()?;
        cluster.start_all().await?;
        let client = cluster.client(0).await?;
        shows(&client, "CONSUMER.INFO.S.C", "/num_pending", 2).await?;
        fetch(&client, &[4, 6]).await?;
        shows(&client, "STREAM.INFO.S", "/state/messages", 5).await.map(drop)
    });
}

#[test]
fn a_source_with_new_filters_copies_nothing_twice_and_its_republished_messages_are_captured() {
    run_on(one_node(), async |cluster| {
        let client = cluster.client(0).await?;
        stream(&client, "CREATE", json!({"name": "S", "subjects": ["s.*"]})).await?;
        stream(&client, "CREATE", json!({"name": "T", "subjects": ["t.*"]})).await?;
        let copier = |filters: &[&str]| {
            let transforms: Vec<_> = filters.iter().map(|filter| json!({"src": filter})).collect();
            let sources = [json!({"name": "S", "subject_transforms": transforms})];
            json!({"name": "Q", "sources": sources, "republish": {"src": "s.>", "dest": "t.>"}})
        };
        stream(&client, "CREATE", copier(&["s.a"])).await?;
        publish(&client, &["s.c", "s.b", "s.a"].repeat(4)).await?;
        shows(&client, "STREAM.INFO.Q", "/state/messages", 4).await?;
        for (filters, last, total) in [(&["s.a", "s.b"][..], 13, 9), (&["s.*"], 14, 14)] {
            stream(&client, "UPDATE", copier(filters)).await?;
            publish(&client, &["s.b"]).await?;
            shows(&client, "STREAM.INFO.Q", "/sources/0/seq", last).await?;
            shows(&client, "STREAM.INFO.Q", "/state/messages", total).await?;
        }
        shows(&client, "STREAM.INFO.T", "/state/messages", 14).await.map(drop)
    });
}

#[test]
fn a_source_with_an_earlier_start_copies_what_it_had_left_out() {
    run_on(one_node(), async |cluster| {
        let client = cluster.client(0).await?;
        stream(&client, "CREATE", json!({"name": "S", "subjects": ["s.*"]})).await?;
        publish(&client, &["s.a"; 4]).await?;
        let late = json!({"name": "S", "filter_subject": "s.a", "opt_start_seq": 3});
        stream(&client, "CREATE", json!({"name": "Q", "sources": [late]})).await?;
        shows(&client, "STREAM.INFO.Q", "/state/messages", 2).await?;
        stream(&client, "UPDATE", json!({"name": "Q", "sources": [{"name": "S", "filter_subject": "s.*"}]})).await?;
        publish(&client, &["s.b"]).await?;
        shows(&client, "STREAM.INFO.Q", "/sources/0/seq", 5).await?;
        shows(&client, "STREAM.INFO.Q", "/state/messages", 5).await.map(drop)
    });
}

#[test]
fn a_stream_that_is_created_from_a_restored_ones_configuration_does_not_look_restored() {
    run_on(one_node(), async |cluster| {
        let client = cluster.any_client().await?;
        let metadata = json!({"_nats.headwater.restore": "r", "_nats.headwater.restored_from": "b 2026", "team": "a"});
        stream(&client, "CREATE", json!({"name": "S", "metadata": metadata})).await?;
        let stored = must(&client, "STREAM.INFO.S", json!({})).await?["config"]["metadata"].take();
        ensure!(stored["team"] == "a" && !stored.to_string().contains("restore"), "{stored}");
        Ok(())
    });
}
