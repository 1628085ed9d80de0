//! Streams live on the nodes that their placement tags select.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use headwater_audit::{Ledger, Verifier};
use headwater_cluster_tests::{Build, Cluster, DIRECT_VIEWS, Load, LoadOptions, api};
use serde_json::{Value, json};

use crate::run_on;

const MOVED: Duration = Duration::from_secs(60);

/// Creates or updates a stream. Returns the error, or null.
async fn send(cluster: &Cluster, verb: &str, name: &str, replicas: u8, placement: Value) -> anyhow::Result<Value> {
    let subject = format!("{name}.>");
    let config = json!({"name": name, "subjects": [subject], "num_replicas": replicas, "allow_direct": true, "placement": placement});
    let client = cluster.any_client().await?;
    Ok(api(&client, &format!("STREAM.{verb}.{name}"), &config).await?["error"].take())
}

async fn place(cluster: &mut Cluster, verb: &str, name: &str, replicas: u8, tags: &[&str]) -> anyhow::Result<()> {
    cluster
        .until(MOVED, "the placement is accepted", async |cluster: &mut Cluster| {
            let error = send(cluster, verb, name, replicas, json!({"tags": tags})).await?;
            ensure!(error.is_null(), "{error}");
            Ok(())
        })
        .await
}

async fn is_on(cluster: &mut Cluster, stream: &str, wanted: &[usize]) -> anyhow::Result<()> {
    cluster
        .until(MOVED, &format!("{stream} is on {wanted:?}"), async |cluster: &mut Cluster| {
            for node in 0..cluster.nodes().len() {
                let has_it = cluster.recovery(node).await?.stream(stream).is_some();
                ensure!(has_it == wanted.contains(&node), "node {node} has it: {has_it}");
            }
            Ok(())
        })
        .await
}

async fn assign(cluster: &Cluster, node: &str, topology: Value) -> anyhow::Result<u16> {
    let url = format!("{}/v1/nodes/{node}/topology", cluster.nodes()[0].http());
    Ok(reqwest::Client::new().put(url).json(&topology).send().await?.status().as_u16())
}

#[test]
fn tags_select_nodes_on_create_and_move_the_data_on_update() {
    run_on(async { Cluster::prepare(4) }, async |cluster| {
        for (node, tags) in ["ssd,first", "ssd", "hdd", "hdd"].into_iter().enumerate() {
            cluster.set_env("HEADWATER_TAGS", tags);
            cluster.restart(node)?;
        }
        cluster.wait_jetstream().await?;
        cluster.wait_all_recovered(MOVED).await?;
        place(cluster, "CREATE", "TWO", 2, &["SSD"]).await?;
        place(cluster, "CREATE", "ONE", 1, &["ssd", "!first"]).await?;
        is_on(cluster, "TWO", &[0, 1]).await?;
        is_on(cluster, "ONE", &[1]).await?;
        for (verb, name, replicas, placement, code, text) in [
            ("CREATE", "X", 3, json!({"tags": ["ssd"]}), 10005, "for placement, tags not matched ['ssd']"),
            ("CREATE", "X", 3, json!({"tags": ["!ssd"]}), 10005, "tags excluded ['ssd']"),
            ("CREATE", "X", 1, json!({"cluster": "east"}), 10005, "'east'"),
            ("CREATE", "X", 1, json!({"preferred": "n1"}), 10052, "preferred"),
            ("UPDATE", "TWO", 2, json!({"tags": ["gpu"]}), 10005, "['gpu']"),
            ("UPDATE", "TWO", 3, json!({"tags": ["SSD"]}), 10005, "['SSD']"),
            ("UPDATE", "TWO", 1, json!({"tags": ["hdd"]}), 10123, "move and scale"),
        ] {
            let error = send(cluster, verb, name, replicas, placement).await?;
            ensure!(error["err_code"] == code && error.to_string().contains(text), "{text}: {error}");
        }
        let refused =
            cluster.change_membership(0, 0, "leave").await.err().context("a node that TWO needs may leave")?;
        ensure!(refused.to_string().contains("TWO (2 tagged SSD)"), "{refused}");

        cluster.lead("TWO", 1).await?;
        let client = cluster.any_client().await?;
        for (tag, code) in [("hdd", json!(10005)), ("first", Value::Null)] {
            let answer = api(&client, "STREAM.LEADER.STEPDOWN.TWO", &json!({"placement": {"tags": [tag]}})).await?;
            ensure!(answer["error"]["err_code"] == code, "{tag}: {answer}");
        }

        for (node, zone, status) in [("n4", "a b", 400), ("n9", "east", 404), ("n4", "east", 200)] {
            ensure!(assign(cluster, node, json!({"zone": zone})).await? == status, "{node} in {zone}");
        }
        let mut loads = Vec::new();
        for (stream, replicas, tag) in [("ONE", 1, "zone:east"), ("TWO", 2, "hdd")] {
            let ledger = Ledger::named(stream);
            let load = Load::start(cluster, stream, &ledger, LoadOptions::on(stream).rate(20.0)).await?;
            loads.push((stream, ledger, load));
            place(cluster, "UPDATE", stream, replicas, &[tag]).await?;
        }
        let error = send(cluster, "UPDATE", "TWO", 2, json!({"tags": ["ssd"]})).await?;
        ensure!(error["err_code"] == 10124, "{error}");
        is_on(cluster, "ONE", &[3]).await?;
        is_on(cluster, "TWO", &[2, 3]).await?;
        for (stream, ledger, load) in loads {
            load.finish().await?;
            cluster.wait_replicas(stream).await?;
            cluster.audit_with(Verifier::new().ways(&DIRECT_VIEWS), stream, &ledger).await?;
        }
        Ok(())
    });
}

#[test]
fn bad_flags_and_an_old_format_level_are_named() {
    run_on(async { Cluster::prepare(1) }, async |cluster| {
        cluster.set_build(&[0], &Build { binary: None, format_level: Some(2) });
        cluster.start_all().await?;
        let error = send(cluster, "CREATE", "X", 1, json!({"tags": ["ssd"]})).await?;
        ensure!(error.to_string().contains("placement needs format level 3"), "{error}");
        ensure!(assign(cluster, "n1", json!({"zone": "a"})).await? == 409);
        cluster.stop(0)?;
        for variable in ["HEADWATER_TAGS", "HEADWATER_TOPOLOGY_HOST", "HEADWATER_TOPOLOGY_ZONE", "HEADWATER_BALANCE"] {
            cluster.set_env(variable, "!x");
        }
        cluster.restart(0)?;
        let log = cluster.ended(0, MOVED).await?;
        for flag in ["--tags", "--topology-host", "--topology-zone", "--balance"] {
            ensure!(log.contains(&format!("{flag} \"!x\"")), "{log}");
        }
        Ok(())
    });
}
