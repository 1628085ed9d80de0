//! Partitions between nodes that clients still reach, and nodes whose address changes. The simulator tries more shapes
//! of partition.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use headwater_audit::{Ledger, Outcome};
use headwater_cluster_tests::{Cluster, Load, LoadOptions, Stopwatch, api};
use serde_json::json;

use crate::{RECOVERED, is_long, resumed, run_on, sleep};

const STREAM: &str = "CUT";
/// Milliseconds for an isolated leader's lease to expire, and for messages in flight to arrive.
const STILL_LEADS: u64 = 1500;

/// How many messages of the publisher that is pinned to `node` have been acknowledged.
fn acknowledged_by(ledger: &Ledger, node: usize) -> usize {
    let own = |publisher: u32| publisher as usize == node + 1;
    let entries = ledger.entries();
    entries.iter().filter(|e| own(e.id.publisher) && matches!(e.outcome, Outcome::Acked { .. })).count()
}

/// Waits until the publisher on each of these nodes gets more new acks than can have been in flight.
async fn wait_for_progress(
    cluster: &mut Cluster,
    ledger: &Ledger,
    nodes: &[usize],
    limit: Duration,
) -> anyhow::Result<()> {
    let before: Vec<_> = nodes.iter().map(|node| (*node, acknowledged_by(ledger, *node))).collect();
    cluster
        .until(limit, "writes continue", async |cluster: &mut Cluster| {
            cluster.check_alive()?;
            for (node, before) in &before {
                let since = acknowledged_by(ledger, *node) - before;
                ensure!(since > 100, "{since} acknowledged at n{} since", node + 1);
            }
            Ok(())
        })
        .await
}

/// Cuts the directed links `cuts` for a while. Clients of the nodes `served` must make progress within `limit`, and
/// keep doing so. After the partition heals, all clients must.
async fn cut(
    cluster: &mut Cluster,
    ledger: &Ledger,
    cuts: &[(usize, usize)],
    served: &[usize],
    limit: Duration,
) -> anyhow::Result<()> {
    for (from, to) in cuts {
        cluster.cut(*from, *to)?;
    }
    wait_for_progress(cluster, ledger, served, limit).await?;
    sleep(3000).await;
    wait_for_progress(cluster, ledger, served, resumed(cluster)).await.context("some seconds later")?;
    heal(cluster, ledger).await
}

async fn heal(cluster: &mut Cluster, ledger: &Ledger) -> anyhow::Result<()> {
    cluster.heal()?;
    wait_for_progress(cluster, ledger, &[0, 1, 2], RECOVERED).await.context("healed")?;
    cluster.wait_all_recovered(RECOVERED).await?;
    cluster.wait_replicas_under_load(STREAM).await
}

fn both_ways(one: usize, other: usize) -> [(usize, usize); 2] {
    [(one, other), (other, one)]
}

/// In each partition, the nodes with a quorum keep serving, and an isolated leader acknowledges and answers nothing. In
/// the end, every node has every acknowledged message exactly once.
#[test]
fn a_majority_serves_through_a_partition_and_an_isolated_leader_does_not() {
    run_on(Cluster::on_networks(), async |cluster| {
        cluster.create_stream(Cluster::stream_config(STREAM, 3)).await?;
        let ledger = Ledger::new();
        let mut options = LoadOptions::on(STREAM).publishers(3).rate(150.0);
        options.each_with_one_node = true;
        let load = Load::start(cluster, STREAM, &ledger, options).await?;
        wait_for_progress(cluster, &ledger, &[0, 1, 2], RECOVERED).await?;

        let leader = cluster.leader_of(STREAM).await?;
        let others = [(leader + 1) % 3, (leader + 2) % 3];
        for (from, to) in others.into_iter().flat_map(|other| both_ways(leader, other)) {
            cluster.cut(from, to)?;
        }
        wait_for_progress(cluster, &ledger, &others, resumed(cluster)).await.context("the leader is alone")?;
        sleep(STILL_LEADS).await;
        let alone = acknowledged_by(&ledger, leader);
        let get = json!({ "seq": 1 });
        let answer = api(&cluster.client(leader).await?, &format!("STREAM.MSG.GET.{STREAM}"), &get).await;
        ensure!(answer.as_ref().is_err() || answer.as_ref().is_ok_and(|a| !a["error"].is_null()), "{answer:?}");
        sleep(2000).await;
        let since = acknowledged_by(&ledger, leader) - alone;
        ensure!(since == 0, "an isolated leader acknowledged {since}");
        heal(cluster, &ledger).await?;

        if is_long() {
            let leader = cluster.leader_of(STREAM).await?;
            let [one, other] = [(leader + 1) % 3, (leader + 2) % 3];
            let limit = resumed(cluster);
            let around = cut(cluster, &ledger, &both_ways(leader, one), &[leader, other], limit).await;
            around.context("the leader and one follower do not hear each other")?;
        }

        load.finish().await?;
        cluster.wait_replicas(STREAM).await?;
        cluster.audit(STREAM, &ledger).await?;
        Ok(())
    });
}

#[test]
fn a_moved_node_serves_while_dns_still_has_its_old_address() {
    run_on(Cluster::on_named_networks(), async |cluster| {
        cluster.create_stream(Cluster::stream_config(STREAM, 3)).await?;
        cluster.wait_all_recovered(RECOVERED).await?;
        cluster.stop(2)?;
        cluster.move_away(2)?;
        cluster.restart(2)?;
        let is_ready = async |c: &mut Cluster| super::links::status_is(c, 2, "/readyz", 200).await;
        cluster.until(RECOVERED, "it is ready", is_ready).await?;
        let ack = cluster.client(2).await?.request(format!("{STREAM}.key"), "x".into()).await?;
        ensure!(super::answers::json_of(&ack)["seq"] == 1, "{ack:?}");
        cluster.wait_replicas(STREAM).await
    });
}

/// A recreated pod has a new address, which DNS returns a little later. Peers keep resolving the name, so links in both
/// directions are up a second or two after that, or three on a busy machine.
#[test]
fn a_node_with_a_new_address_is_found_by_its_name() {
    run_on(Cluster::on_named_networks(), async |cluster| {
        cluster.create_stream(Cluster::stream_config(STREAM, 3)).await?;
        cluster.wait_replicas(STREAM).await?;
        for names_while_away in [&[0, 1, 2][..], &[0, 1]] {
            cluster.kill9(2)?;
            // The node's name either resolves to its dead old address, or does not resolve.
            cluster.set_dns(names_while_away)?;
            cluster.move_away(2)?;
            sleep(4000).await;
            cluster.restart(2)?;
            sleep(1000).await;
            cluster.set_dns(&[0, 1, 2])?;
            let watch = Stopwatch::start();
            cluster
                .until(RECOVERED, "all are linked", async |cluster: &mut Cluster| {
                    for node in cluster.nodes() {
                        let routes: serde_json::Value =
                            reqwest::get(format!("{}/routez", node.http())).await?.json().await?;
                        ensure!(routes["num_routes"] == 2, "{} has {}", node.name(), routes["num_routes"]);
                    }
                    Ok(())
                })
                .await?;
            watch.within(Duration::from_secs(3), "finding a node that has moved")?;
            cluster.wait_replicas(STREAM).await?;
        }
        Ok(())
    });
}
