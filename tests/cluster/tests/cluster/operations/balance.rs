//! Leaders and replicas spread by themselves, except where an administrator says otherwise.

use std::io::Write as _;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use headwater_audit::{Ledger, Verifier};
use headwater_cluster_tests::{Cluster, DIRECT_VIEWS, Load, LoadOptions};
use serde_json::{Value, json};

use crate::{is_long, run_on};

const MINUTE: Duration = Duration::from_secs(60);

async fn balancing(nodes: usize) -> anyhow::Result<Cluster> {
    let mut cluster = Cluster::prepare(nodes)?;
    cluster.set_env("HEADWATER_BALANCE", "all");
    cluster.start_all().await?;
    Ok(cluster)
}

async fn create(cluster: &mut Cluster, streams: usize, replicas: usize) -> anyhow::Result<()> {
    for n in 0..streams {
        cluster.create_stream(Cluster::stream_config(&format!("S{n}"), replicas)).await?;
    }
    cluster.wait_all_recovered(MINUTE).await
}

async fn topology(cluster: &Cluster) -> anyhow::Result<Value> {
    Ok(reqwest::get(format!("{}/v1/topology", cluster.nodes()[0].http())).await?.json().await?)
}

/// `leaders` or `replicas` per node.
async fn counts(cluster: &Cluster, what: &str) -> anyhow::Result<Vec<u64>> {
    let report = topology(cluster).await?;
    Ok(report["nodes"].as_array().context("no nodes")?.iter().filter_map(|node| node[what].as_u64()).collect())
}

async fn post(cluster: &Cluster, node: usize, path: &str, body: Value) -> anyhow::Result<Value> {
    let url = format!("{}/v1/{path}", cluster.nodes()[node].http());
    let answer = reqwest::Client::new().post(url).json(&body).send().await?;
    let status = answer.status();
    let body: Value = answer.json().await?;
    ensure!(status.is_success(), "{path}: {body}");
    Ok(body)
}

#[test]
fn leaders_are_even_within_a_minute_of_a_rolling_restart() {
    run_on(balancing(3), async |cluster| {
        let streams = if is_long() { 1000 } else { 18 };
        create(cluster, streams, 3).await?;
        for node in 0..3 {
            cluster.stop(node)?;
            cluster.restart(node)?;
            cluster.wait_recovered(node, MINUTE).await?;
        }
        let (rolled, before) = (Instant::now(), counts(cluster, "leaders").await?);
        // Unless it is pinned, the oldest stream of the busiest node is the first to move.
        let busiest = usize::from(before[1] > before[0]);
        cluster.lead("S0", 1 - busiest).await?;
        cluster.lead("S0", busiest).await?;
        let ledger = Ledger::new();
        let load = Load::start(cluster, "S1", &ledger, LoadOptions::on("S1").rate(10.0)).await?;
        let after = cluster
            .until(MINUTE.saturating_sub(rolled.elapsed()), "leaders are even", async |cluster: &mut Cluster| {
                let leaders = counts(cluster, "leaders").await?;
                ensure!(leaders.iter().all(|count| *count >= streams as u64 / 3), "{leaders:?}");
                Ok(leaders)
            })
            .await?;
        writeln!(std::io::stderr(), "leaders: {before:?} to {after:?} in {:.0?}", rolled.elapsed())?;
        ensure!(cluster.leader_of("S0").await? == busiest, "an administrator's transfer was undone");
        load.finish().await?;
        cluster.wait_replicas("S1").await?;
        cluster.audit_with(Verifier::new().ways(&DIRECT_VIEWS), "S1", &ledger).await?;
        Ok(())
    });
}

#[test]
fn no_leader_returns_to_a_node_that_is_excluded_in_maintenance_or_emptied() {
    run_on(balancing(5), async |cluster| {
        create(cluster, 6, 5).await?;
        cluster
            .until(MINUTE, "n1 leads everything", async |cluster: &mut Cluster| {
                let fence = post(cluster, 0, "fence", json!({"holder": "test", "ttl_ms": 60_000})).await?;
                for from in ["n2", "n3", "n4", "n5"] {
                    let body = json!({"account": "$G", "from": from, "to": "n1", "fence": fence["number"]});
                    post(cluster, 0, "leadership/transfer", body).await?;
                }
                post(cluster, 3, "maintenance", json!({"ttl_ms": 600_000, "fence": fence["number"]})).await
            })
            .await?;
        for node in [1, 3] {
            post(cluster, node, "balance/pause", json!({"ttl_ms": 0})).await?;
        }
        cluster.stop(2)?;
        cluster.set_env("HEADWATER_BALANCE", "none");
        cluster.restart(2)?;
        cluster
            .until(MINUTE, "n1 and n2 share the leaders", async |cluster: &mut Cluster| {
                let leaders = counts(cluster, "leaders").await?;
                ensure!(leaders == [3, 3, 0, 0, 0], "{leaders:?}");
                Ok(())
            })
            .await?;
        let log = cluster.nodes()[0].log_text();
        ensure!(!log.lines().any(|line| line.contains("balancing:") && line.contains("n4")), "n4 got a leader");
        Ok(())
    });
}

#[test]
fn replicas_spread_to_new_nodes_and_zones() {
    run_on(async { Cluster::bootstrapped_by(3, 5) }, async |cluster| {
        cluster.set_env("HEADWATER_BALANCE", "all");
        for (node, zone) in ["a", "a", "b"].into_iter().enumerate() {
            cluster.set_env("HEADWATER_TOPOLOGY_ZONE", zone);
            cluster.restart(node)?;
        }
        cluster.wait_jetstream().await?;
        for stream in ["S0", "S1"] {
            cluster.create_stream(Cluster::stream_config(stream, 3)).await?;
        }
        let crowded = json!([{"kind": "zone", "name": "a", "catalog": true, "streams": 2, "examples": ["S0", "S1"]}]);
        cluster
            .until(MINUTE, "zone a is reported", async |cluster: &mut Cluster| {
                let report = topology(cluster).await?;
                ensure!(report["concentrations"] == crowded, "{report}");
                Ok(())
            })
            .await?;
        let ledger = Ledger::new();
        let load = Load::start(cluster, "S0", &ledger, LoadOptions::on("S0").rate(10.0)).await?;
        cluster.set_env("HEADWATER_TOPOLOGY_ZONE", "c");
        cluster.start_all().await?;
        cluster
            .until(2 * MINUTE, "every zone has one replica of each stream", async |cluster: &mut Cluster| {
                let mut replicas = Vec::new();
                for node in 0..5 {
                    let report = cluster.recovery(node).await?;
                    replicas.push(report.groups.iter().filter(|group| !group.stream.is_empty()).count());
                }
                let report = topology(cluster).await?;
                ensure!(replicas == [1, 1, 2, 1, 1] && report["concentrations"] == json!([]), "{report}");
                Ok(())
            })
            .await?;
        load.finish().await?;
        cluster.wait_replicas("S0").await?;
        cluster.audit_with(Verifier::new().ways(&DIRECT_VIEWS), "S0", &ledger).await?;
        Ok(())
    });
}

#[test]
fn a_move_to_a_node_that_dies_is_reversed() {
    run_on(async { Cluster::bootstrapped_by(3, 4) }, async |cluster| {
        cluster.set_env("HEADWATER_BALANCE", "all");
        cluster.set_env("HEADWATER_TOPOLOGY_HOST", "shared");
        for node in 0..3 {
            cluster.restart(node)?;
        }
        cluster.wait_jetstream().await?;
        cluster.create_stream(Cluster::stream_config("S", 3)).await?;
        cluster.set_env("HEADWATER_TOPOLOGY_HOST", "own");
        cluster.restart(3)?;
        cluster
            .until(MINUTE, "a move to n4 starts", async |cluster: &mut Cluster| {
                ensure!(counts(cluster, "replicas").await?.get(3) == Some(&1));
                Ok(())
            })
            .await?;
        cluster.kill9(3)?;
        cluster
            .until(MINUTE, "the move is reversed", async |cluster: &mut Cluster| {
                let report = cluster.recovery(0).await?;
                let group = report.stream("S").context("n1 has no replica")?;
                let is_whole = group.learners.is_empty() && group.voters.len() == 3;
                ensure!(is_whole && counts(cluster, "replicas").await? == [1, 1, 1, 0], "{group:?}");
                Ok(())
            })
            .await?;
        cluster.wait_replicas("S").await
    });
}
