//! Slow links, peers that are gone, and what `/readyz` says then.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use headwater_cluster_tests::Cluster;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Instant;

use super::answers::{call, json_of};
use super::transfers::Publishers;
use crate::{RECOVERED, is_long, run, run_on, sleep};

pub(crate) async fn status_is(cluster: &Cluster, node: usize, path: &str, wanted: u16) -> anyhow::Result<()> {
    let answer = reqwest::get(format!("{}{path}", cluster.nodes()[node].http())).await?;
    let (status, body) = (answer.status(), answer.text().await?);
    ensure!(status == wanted, "{path}: {status} {body}");
    Ok(())
}

/// Waits until a node fails a probe for this reason.
pub(crate) async fn wait_until_failing(
    cluster: &mut Cluster,
    node: usize,
    path: &str,
    reason: &str,
) -> anyhow::Result<()> {
    let url = format!("{}{path}", cluster.nodes()[node].http());
    let fails = async |_: &mut Cluster| {
        let answer = reqwest::get(&url).await?;
        let (status, body) = (answer.status(), answer.text().await?);
        ensure!(status == 503 && body.contains(reason), "{status} {body}");
        Ok(())
    };
    cluster.until(RECOVERED * 2, &format!("n{} fails {path} with {reason:?}", node + 1), fails).await
}

/// Waits until every node passes `/healthz` and `/readyz`.
pub(crate) async fn wait_until_healthy(cluster: &mut Cluster) -> anyhow::Result<()> {
    let pass = async |cluster: &mut Cluster| {
        for node in 0..cluster.nodes().len() {
            for path in ["/healthz", "/readyz"] {
                status_is(cluster, node, path, 200).await.with_context(|| format!("n{}", node + 1))?;
            }
        }
        Ok(())
    };
    cluster.until(RECOVERED * 2, "all nodes are healthy", pass).await
}

async fn copy_delayed(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, delay: Duration) {
    let (sender, mut chunks) = tokio::sync::mpsc::unbounded_channel::<(Instant, Vec<u8>)>();
    tokio::spawn(async move {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(len @ 1..) = from.read(&mut buffer).await {
            if sender.send((Instant::now() + delay, buffer[..len].to_vec())).is_err() {
                return;
            }
        }
    });
    while let Some((due, chunk)) = chunks.recv().await {
        tokio::time::sleep_until(due).await;
        if to.write_all(&chunk).await.is_err() {
            return;
        }
    }
}

async fn proxy(listener: TcpListener, target: String, delay: Duration) -> std::io::Result<()> {
    loop {
        let (near, _) = listener.accept().await?;
        let Ok(far) = TcpStream::connect(&target).await else { continue };
        near.set_nodelay(true)?;
        far.set_nodelay(true)?;
        let ((near_in, near_out), (far_in, far_out)) = (near.into_split(), far.into_split());
        tokio::spawn(copy_delayed(near_in, far_out, delay));
        tokio::spawn(copy_delayed(far_in, near_out, delay));
    }
}

fn works_at(round_trip_ms: u64, setting: Option<&str>) {
    run_on(async { Cluster::prepare(3) }, async |cluster| {
        let mut peers = Vec::new();
        for node in cluster.nodes() {
            let listener = TcpListener::bind("127.0.0.1:0").await?;
            peers.push(format!("{}={}", node.name(), listener.local_addr()?));
            tokio::spawn(proxy(listener, node.cluster_addr(), Duration::from_millis(round_trip_ms / 2)));
        }
        cluster.set_peers(&[0, 1, 2], &peers.join(","));
        if let Some(setting) = setting {
            cluster.set_env("HEADWATER_MAX_ROUND_TRIP", setting);
        }
        cluster.start_all().await?;
        cluster.create_stream(Cluster::stream_config("S", 3)).await?;
        cluster.wait_all_recovered(RECOVERED * 2).await?;
        // Longer than any lease: only heartbeats keep the idle groups going.
        sleep(2500).await;
        let leader = cluster.leader_of("S").await?;
        let client = cluster.client((leader + 1) % 3).await?;
        let publishers = Publishers::start(cluster, &[0, 1, 2]).await?;
        call(&client, "STREAM.CREATE.LATER", json!({ "name": "LATER" })).await?;
        if is_long() {
            call(&client, "STREAM.LEADER.STEPDOWN.S", Value::Null).await?;
        }
        let sent = publishers.finish().await?;
        if is_long() {
            let leader = cluster.leader_of("S").await?;
            cluster.kill9(leader)?;
        }
        ensure!(cluster.stream_info("S").await?.state.messages == sent);
        Ok(())
    });
}

#[test]
fn a_round_trip_of_190_ms_works_by_default() {
    works_at(190, None);
}

#[test]
fn a_round_trip_of_500_ms_works_with_the_setting() {
    works_at(500, Some("500ms"));
}

#[test]
fn a_node_that_serves_a_stream_stays_ready_without_a_catalog_quorum() {
    run(async |cluster| {
        cluster.create_stream(Cluster::stream_config("S", 1)).await?;
        cluster.wait_all_recovered(RECOVERED).await?;
        let left = cluster.leader_of("S").await?;
        for other in [1, 2] {
            cluster.kill9((left + other) % 3)?;
        }
        let leaderless = async |c: &mut Cluster| status_is(c, left, "/healthz?js-meta-only=true", 503).await;
        cluster.until(RECOVERED, "the catalog has no leader", leaderless).await?;
        status_is(cluster, left, "/readyz", 200).await?;
        ensure!(json_of(&cluster.client(left).await?.request("S.key", "x".into()).await?)["seq"] == 1);
        Ok(())
    });
}

#[test]
fn a_node_joins_through_a_current_member_when_the_first_nodes_are_gone() {
    run_on(async { Cluster::bootstrapped_by(1, 3) }, async |cluster| {
        for node in [0, 1] {
            cluster.restart(node)?;
            cluster.wait_recovered(node, RECOVERED).await?;
        }
        let id = cluster.recovery(0).await?.cluster_id;
        cluster.until(RECOVERED, "n1 leaves", async |c: &mut Cluster| c.change_membership(1, 0, "leave").await).await?;
        let has_left = async |c: &mut Cluster| {
            ensure!(c.known_nodes(1).await?.iter().any(|member| member.has_left()));
            Ok(())
        };
        cluster.until(RECOVERED * 3, "n1 has left", has_left).await?;
        cluster.stop(0)?;
        cluster.until(RECOVERED, "n1 is forgotten", async |c: &mut Cluster| c.forget(1, 0).await).await?;
        // A member restarts with the original list, and a new node lists a member.
        cluster.stop(1)?;
        cluster.set_peers(&[2], &format!("n2={}", cluster.nodes()[1].cluster_addr()));
        for node in [1, 2] {
            cluster.restart(node)?;
            cluster.wait_recovered(node, RECOVERED).await?;
        }
        ensure!(cluster.recovery(2).await?.cluster_id == id);
        cluster.create_stream(Cluster::stream_config("S", 2)).await
    });
}
