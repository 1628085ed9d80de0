//! Push delivery across nodes, and consumer state across leader changes.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures::StreamExt;
use headwater_cluster_tests::{Cluster, api};
use serde_json::json;

use crate::run;

async fn next<S: StreamExt + Unpin>(messages: &mut S) -> anyhow::Result<S::Item> {
    tokio::time::timeout(Duration::from_secs(20), messages.next()).await?.context("the subscription ended")
}

#[test]
fn a_deliver_group_is_served_on_every_node_by_every_leader() {
    run(async |cluster| {
        cluster.create_stream(Cluster::stream_config("P", 3)).await?;
        let (mut clients, mut members) = (Vec::new(), Vec::new());
        for node in 0..3 {
            let client = cluster.client(node).await?;
            members.push(client.queue_subscribe("to", "g".to_owned()).await?.map(move |message| (node, message)));
            // Its answer shows that the subscription has reached the leader.
            let config =
                json!({"durable_name": "C", "ack_policy": "explicit", "deliver_subject": "to", "deliver_group": "g"});
            api(&client, "CONSUMER.CREATE.P.C", &json!({"stream_name": "P", "config": config})).await?;
            clients.push(client);
        }
        let mut messages = futures::stream::select_all(members);
        for (leader, client) in clients.iter().enumerate() {
            cluster.lead("P", leader).await?;
            let mut served = BTreeSet::new();
            for n in 0..60 {
                let body = format!("{leader}/{n}");
                client.request("P.x", body.clone().into()).await?;
                let (node, message) = next(&mut messages).await?;
                ensure!(message.payload == body, "{message:?} instead of {body}");
                clients[node].request(message.reply.context("no ack subject")?, "".into()).await?;
                served.insert(node);
            }
            ensure!(served.len() == 3, "leader {leader} served only {served:?}");
        }
        Ok(())
    });
}

#[test]
fn a_storage_hint_does_not_make_a_consumer_forget_acks() {
    run(async |cluster| {
        cluster.create_stream(Cluster::stream_config("P", 3)).await?;
        let hints = [
            ("A", json!({"durable_name": "A", "ack_policy": "explicit", "num_replicas": 1})),
            ("B", json!({"durable_name": "B", "ack_policy": "explicit", "mem_storage": true})),
            ("C", json!({"ack_policy": "all", "num_replicas": 1, "inactive_threshold": 600_000_000_000_u64})),
        ];
        for (leader, seqs) in [(0, 1..=3), (1, 4..=5)] {
            cluster.lead("P", leader).await?;
            let client = cluster.client(leader).await?;
            for seq in seqs.clone() {
                client.request("P.x", seq.to_string().into()).await?;
            }
            let mut inbox = client.subscribe(format!("to.{leader}")).await?;
            for (name, config) in &hints {
                api(&client, &format!("CONSUMER.CREATE.P.{name}"), &json!({"stream_name": "P", "config": config}))
                    .await?;
                for seq in seqs.clone() {
                    let pull = format!("$JS.API.CONSUMER.MSG.NEXT.P.{name}");
                    client.publish_with_reply(pull, format!("to.{leader}"), "".into()).await?;
                    let message = next(&mut inbox).await?;
                    ensure!(message.payload == seq.to_string(), "{name} got {message:?} instead of {seq}");
                    client.request(message.reply.context("no ack subject")?, "".into()).await?;
                }
            }
        }
        Ok(())
    });
}
