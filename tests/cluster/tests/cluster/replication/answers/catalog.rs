//! Answers that a node whose copy of the catalog is behind would get wrong.

use std::cell::Cell;

use anyhow::{Context as _, bail, ensure};
use async_nats::Client;
use futures::future::try_join_all;
use serde_json::{Value, json};

use super::call;
use crate::{RECOVERED, run, sleep};

#[test]
fn a_change_during_a_catalog_leadership_transfer_is_answered_with_its_result() {
    run(async |cluster| {
        cluster.wait_all_recovered(RECOVERED).await?;
        let (client, is_done) = (cluster.client(0).await?, Cell::new(false));
        let transfers = async {
            for _ in 0..20 {
                call(&client, "META.LEADER.STEPDOWN", Value::Null).await?;
                sleep(50).await;
            }
            is_done.set(true);
            anyhow::Ok(())
        };
        let changes = async |writer: usize| {
            for n in (0..).take_while(|_| !is_done.get()) {
                let name = format!("S{writer}_{n}");
                for (verb, max_msgs) in [("CREATE", 1), ("UPDATE", 2), ("UPDATE", 3)] {
                    let config = json!({ "name": name, "max_msgs": max_msgs });
                    let answer = call(&client, &format!("STREAM.{verb}.{name}"), config).await?;
                    ensure!(answer["config"]["max_msgs"] == max_msgs, "{verb} to {max_msgs}: {answer}");
                }
            }
            anyhow::Ok(())
        };
        tokio::try_join!(transfers, try_join_all((0..4).map(changes)))?;
        Ok(())
    });
}

#[test]
fn a_fence_can_be_renewed_and_released_at_once_on_any_node() {
    run(async |cluster| {
        cluster.wait_all_recovered(RECOVERED).await?;
        let http = reqwest::Client::new();
        for node in cluster.nodes().iter().cycle().take(30) {
            let ask = async |ttl_ms: u64| -> anyhow::Result<Value> {
                let request = http.post(format!("{}/v1/fence", node.http()));
                Ok(request.json(&json!({ "holder": "test", "ttl_ms": ttl_ms })).send().await?.json().await?)
            };
            let (acquired, renewed, released) = (ask(10_000).await?, ask(10_000).await?, ask(0).await?);
            let number = &acquired["number"];
            ensure!(
                number.is_u64() && renewed["number"] == *number && released["number"] == *number,
                "{acquired}, then {renewed}, then {released}"
            );
        }
        Ok(())
    });
}

#[test]
fn a_deposed_leader_does_not_answer_for_the_fence() {
    run(async |cluster| {
        cluster.wait_all_recovered(RECOVERED).await?;
        let http = reqwest::Client::new();
        let jsz: Value = http.get(format!("{}/jsz", cluster.nodes()[0].http())).send().await?.json().await?;
        let leader = cluster.nodes().iter().position(|node| jsz["meta_cluster"]["leader"] == node.name());
        let leader = leader.context("the catalog has no leader")?;
        let [deposed, other] = [leader, (leader + 1) % 3].map(|i| format!("{}/v1/fence", cluster.nodes()[i].http()));
        let obtain = async |url: &str| -> anyhow::Result<u64> {
            for _ in 0..200 {
                let answer = http.post(url).json(&json!({ "holder": "test", "ttl_ms": 60_000 })).send().await?;
                if let Some(number) = answer.json::<Value>().await?["number"].as_u64() {
                    return Ok(number);
                }
                sleep(100).await;
            }
            bail!("no fence from {url}")
        };
        cluster.pause(leader)?;
        // Until it knows of a new leader, the other node would forward the request to the paused one.
        sleep(3_000).await;
        let acquired = obtain(&other).await?;
        let resume = async {
            sleep(100).await;
            cluster.cont(leader)
        };
        let (renewed, ()) = tokio::try_join!(obtain(&deposed), resume)?;
        ensure!(renewed == acquired, "fence {acquired} was renewed as {renewed}");
        Ok(())
    });
}

#[test]
fn a_recreated_stream_is_not_described_as_the_deleted_one() {
    run(async |cluster| {
        cluster.wait_all_recovered(RECOVERED).await?;
        let create = async |client: &Client, name: &str, description: &str| {
            call(client, &format!("STREAM.CREATE.{name}"), json!({ "name": name, "description": description })).await
        };
        // With one on each node, a stream is recreated where it was.
        for name in ["A", "B", "C"] {
            create(&cluster.client(0).await?, name, "old").await?;
        }
        for name in ["A", "B", "C"] {
            let node = cluster.leader_of(name).await?;
            let client = cluster.client((node + 1) % 3).await?;
            let old = call(&client, &format!("STREAM.INFO.{name}"), Value::Null).await?;
            // The other two are a quorum. This one is asked for a description before it has applied their changes.
            cluster.pause(node)?;
            let recreate = async {
                call(&client, &format!("STREAM.DELETE.{name}"), Value::Null).await?;
                create(&client, name, "new").await
            };
            let resume = async {
                sleep(300).await;
                cluster.cont(node)
            };
            let (new, ()) = tokio::try_join!(recreate, resume)?;
            ensure!(new["config"]["description"] == "new" && new["created"] != old["created"], "{new}");
        }
        Ok(())
    });
}

#[test]
fn concurrent_updates_get_their_own_answers_and_do_not_undo_a_seal() {
    run(async |cluster| {
        cluster.wait_all_recovered(RECOVERED).await?;
        let client = cluster.client(0).await?;
        for n in 0..10 {
            let name = format!("S{n}");
            call(&client, &format!("STREAM.CREATE.{name}"), json!({ "name": name, "num_replicas": 3 })).await?;
            let (subject, seals) = (format!("STREAM.UPDATE.{name}"), n % 4);
            let update = async |writer: usize| {
                let description = writer.to_string();
                let config =
                    json!({ "name": name, "num_replicas": 3, "description": description, "sealed": writer == seals });
                match call(&client, &subject, config).await {
                    Ok(answer) => ensure!(answer["config"]["description"] == description, "{writer}: {answer}"),
                    Err(error) => ensure!(writer != seals && error.to_string().contains("10052"), "{error}"),
                }
                Ok(())
            };
            try_join_all((0..4).map(update)).await?;
            let info = call(&client, &format!("STREAM.INFO.{name}"), Value::Null).await?;
            ensure!(info["config"]["sealed"] == true, "{info}");
        }
        Ok(())
    });
}
