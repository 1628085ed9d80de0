//! Answers that a node whose copy of the catalog is behind would get wrong.

use std::cell::Cell;

use anyhow::ensure;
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
