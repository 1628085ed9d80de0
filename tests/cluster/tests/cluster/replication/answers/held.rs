//! Requests that wait on a node, or are lost between two nodes.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use async_nats::StatusCode;
use headwater_cluster_tests::{Cluster, noise};
use serde_json::{Value, json};

use super::{PULL, ask, call, is_unavailable, json_of, next, send};
use crate::{RECOVERED, one_node, run, run_on, sleep};

#[test]
fn a_failed_no_ack_stream_leaves_the_reply_to_the_service() {
    run(async |cluster| {
        call(&cluster.any_client().await?, "STREAM.CREATE.S", json!({ "name": "S", "no_ack": true })).await?;
        cluster.wait_all_recovered(RECOVERED).await?;
        let leader = cluster.leader_of("S").await?;
        let client = cluster.client((leader + 1) % 3).await?;
        let mut service = client.subscribe("S").await?;
        cluster.set_faults(leader, "write streams/ fail ENOSPC")?;
        let mut since_failure = 0;
        while since_failure < 3 {
            since_failure += u32::from(cluster.nodes()[leader].log_text().contains("replica stopped"));
            let mut inbox = send(&client, "S", "request").await?;
            let reply = next(&mut service).await?.reply.context("no reply subject")?;
            // The service is slower than the stream.
            sleep(50).await;
            client.publish(reply, "served".into()).await?;
            let answer = next(&mut inbox).await?;
            ensure!(answer.payload == "served", "{answer:?}");
        }
        Ok(())
    });
}

#[test]
fn a_forwarded_publish_is_stored_without_a_link_for_its_ack() {
    run_on(async { Cluster::bootstrapped_by(1, 2) }, async |cluster| {
        cluster.restart(0)?;
        cluster.create_stream(Cluster::stream_config("S", 1)).await?;
        cluster.restart(1)?;
        cluster.wait_all_recovered(RECOVERED * 2).await?;
        cluster.stop(1)?;
        let silent = std::net::TcpListener::bind("127.0.0.1:0")?;
        cluster.set_env("HEADWATER_CLUSTER_ADVERTISE", &silent.local_addr()?.to_string());
        cluster.restart(1)?;
        let (at_leader, client) = (cluster.client(0).await?, cluster.client(1).await?);
        let stored = async |_: &mut Cluster| {
            send(&client, "S.key", "x").await?;
            ensure!(call(&at_leader, "STREAM.INFO.S", Value::Null).await?["state"]["messages"] != 0);
            Ok(())
        };
        cluster.until(RECOVERED, "a publish is stored", stored).await
    });
}

#[test]
fn publishes_during_an_election_are_held_and_stored_in_order() {
    const COUNT: u64 = 100;
    run(async |cluster| {
        cluster.create_stream(Cluster::stream_config("S", 3)).await?;
        cluster.wait_replicas("S").await?;
        let leader = cluster.leader_of("S").await?;
        let (entry, voter) = ((leader + 1) % 3, (leader + 2) % 3);
        let client = cluster.client(entry).await?;
        let inbox = client.new_inbox();
        let mut acks = client.subscribe(format!("{inbox}.*")).await?;
        // No election ends before this node resumes. Its link stays up, so the stream still has a majority.
        cluster.pause(voter)?;
        cluster.kill9(leader)?;
        // An earlier publish could be forwarded to the dead leader, and is then never repeated.
        let routez = format!("{}/routez", cluster.nodes()[entry].http());
        let has_noticed = async |_: &mut Cluster| {
            let routes: Value = reqwest::get(&routez).await?.json().await?;
            ensure!(routes["num_routes"] == 1, "{routes}");
            Ok(())
        };
        cluster.until(RECOVERED, "the link to the leader is down", has_noticed).await?;
        for seq in 1..=COUNT {
            client.publish_with_reply("S.key", format!("{inbox}.{seq}"), "x".into()).await?;
        }
        // This answer shows that the node has read them all.
        ensure!(is_unavailable(&ask(&client, "nobody", "").await?));
        cluster.cont(voter)?;
        for seq in 1..=COUNT {
            let ack = next(&mut acks).await.with_context(|| format!("publish {seq}"))?;
            let is_in_order = ack.subject.as_str() == format!("{inbox}.{seq}") && json_of(&ack)["seq"] == seq;
            ensure!(is_in_order, "publish {seq}: {ack:?}");
        }
        let state = call(&client, "STREAM.INFO.S", Value::Null).await?["state"].take();
        ensure!(state["messages"] == COUNT, "{state}");
        Ok(())
    });
}

#[test]
fn a_delete_or_purge_with_an_unknown_outcome_is_not_repeated() {
    run(async |cluster| {
        cluster.create_stream(Cluster::stream_config("S", 3)).await?;
        cluster.wait_all_recovered(RECOVERED).await?;
        let name = cluster.recovery(0).await?.stream("").and_then(|catalog| catalog.leader.clone());
        let leader = cluster.nodes().iter().position(|n| Some(n.name()) == name.as_deref()).context("no leader")?;
        cluster.lead("S", leader).await?;
        let client = cluster.client((leader + 1) % 3).await?;
        call(&client, "STREAM.INFO.S", Value::Null).await?;
        cluster.pause(leader)?;
        let delete = send(&client, "$JS.API.STREAM.DELETE.S", "").await?;
        let purge = send(&client, "$JS.API.STREAM.PURGE.S", "").await?;
        // After two round trips, both are on their way to the leader.
        for _ in 0..2 {
            ensure!(is_unavailable(&ask(&client, "nobody", "").await?));
        }
        cluster.kill9(leader)?;
        for mut inbox in [delete, purge] {
            let answer = json_of(&next(&mut inbox).await?);
            ensure!(answer["error"]["description"].to_string().contains("outcome is unknown"), "{answer}");
        }
        Ok(())
    });
}

#[test]
fn while_a_stream_opens_pulls_expire_and_publishers_get_backpressure() {
    run_on(one_node(), async |cluster| {
        cluster.create_stream(Cluster::stream_config("S", 1)).await?;
        let client = cluster.client(0).await?;
        let consumer = json!({ "stream_name": "S", "config": { "durable_name": "C", "ack_policy": "explicit" } });
        call(&client, "CONSUMER.CREATE.S.C", consumer).await?;
        ask(&client, "S.key", "first").await?;
        cluster.kill9(0)?;
        cluster.set_faults(0, "read streams/ delay 1000")?;
        cluster.restart(0)?;
        let client = cluster.client(0).await?;
        let mut long_pull =
            send(&client, PULL, r#"{"batch":1,"expires":20000000000,"idle_heartbeat":10000000000}"#).await?;
        let expired = ask(&client, PULL, r#"{"batch":1,"expires":100000000}"#).await?;
        ensure!(expired.status == Some(StatusCode::TIMEOUT), "{expired:?}");
        ensure!(!cluster.recovery(0).await?.is_recovered(), "the pull outlived its expiry");
        let payload = noise(1, 512 << 10);
        for _ in 0..48 {
            client.publish("S.key", payload.clone()).await?;
        }
        let _backpressure = tokio::time::timeout(Duration::from_millis(500), client.flush()).await;
        cluster.no_faults(0)?;
        let last = ask(&client, "S.key", "last").await?;
        ensure!(json_of(&last)["seq"] == 50, "{last:?}");
        ensure!(next(&mut long_pull).await?.payload == "first");
        Ok(())
    });
}
