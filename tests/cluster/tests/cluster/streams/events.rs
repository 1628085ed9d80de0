//! Advisories about streams, the catalog and API requests.

use anyhow::ensure;
use async_nats::{Message, Subscriber};
use futures::{FutureExt as _, StreamExt as _};
use serde_json::{Value, json};

use crate::replication::answers::{call, json_of, next};
use crate::{RECOVERED, run, sleep};

/// Waits for `count` messages, and adds any duplicates that follow them.
async fn at_least(count: usize, subscriber: &mut Subscriber) -> anyhow::Result<Vec<Message>> {
    let mut messages = Vec::new();
    for _ in 0..count {
        messages.push(next(subscriber).await?);
    }
    sleep(200).await;
    messages.extend(std::iter::from_fn(|| subscriber.next().now_or_never()?));
    Ok(messages)
}

#[test]
fn each_stream_event_is_announced_once() {
    run(async |cluster| {
        cluster.wait_all_recovered(RECOVERED).await?;
        let client = cluster.client(1).await?;
        let mut actions = client.subscribe("$JS.EVENT.ADVISORY.STREAM.*.S").await?;
        let mut catalog = client.subscribe("$JS.EVENT.ADVISORY.DOMAIN.LEADER_ELECTED").await?;
        let mut audit = client.subscribe("$JS.EVENT.ADVISORY.API").await?;
        let config = json!({ "name": "S", "num_replicas": 3 });
        let create = || call(&client, "STREAM.CREATE.S", config.clone());
        let (created, _) = tokio::try_join!(create(), create())?;
        call(&client, "STREAM.UPDATE.S", json!({ "name": "S", "num_replicas": 3, "max_msgs": 5 })).await?;
        let delete = || call(&client, "STREAM.DELETE.S", Value::Null);
        let (first, second) = tokio::join!(delete(), delete());
        first.or(second)?;
        call(&client, "META.LEADER.STEPDOWN", Value::Null).await?;
        let elected = json_of(&next(&mut catalog).await?);
        ensure!(elected["replicas"].as_array().is_some_and(|all| all.len() == 3), "{elected}");

        let mut seen = Vec::new();
        for event in at_least(4, &mut actions).await? {
            let body = json_of(&event);
            seen.push(json!([event.subject.split('.').nth(4), body.get("action").or(body.get("leader"))]));
        }
        seen.sort_by_key(Value::to_string);
        let leader = &created["cluster"]["leader"];
        let wanted =
            json!([["CREATED", "create"], ["DELETED", "delete"], ["LEADER_ELECTED", leader], ["UPDATED", "modify"]]);
        ensure!(json!(seen) == wanted, "{seen:?}");

        let audited: Vec<Value> = at_least(6, &mut audit).await?.iter().map(json_of).collect();
        ensure!(audited.len() == 6, "{audited:?}");
        let (first, request) = (&audited[0], config.to_string());
        ensure!(first["subject"] == "$JS.API.STREAM.CREATE.S" && first["request"] == request, "{first}");
        ensure!(first["client"]["lang"] == "rust" && first["client"]["server"] == "n2", "{first}");
        Ok(())
    });
}
