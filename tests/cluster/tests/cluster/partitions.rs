//! Partitions between nodes that clients still reach, and nodes that move. The simulator tries more shapes of partition.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use headwater_audit::{Ledger, Outcome};
use headwater_cluster_tests::{Cluster, Load, LoadOptions, Stopwatch, api};
use serde_json::json;

use crate::{RECOVERED, resumed, run_on, sleep};

const STREAM: &str = "CUT";
/// A leader answers for this long without its followers, and messages that were on their way arrive.
const STILL_LEADS: u64 = 1500;

/// How many messages of the publisher that stays with node `node` are confirmed.
fn confirmed_by(ledger: &Ledger, node: usize) -> usize {
    let own = |publisher: u32| publisher as usize == node + 1;
    let entries = ledger.entries();
    entries.iter().filter(|e| own(e.id.publisher) && matches!(e.outcome, Outcome::Acked { .. })).count()
}

/// Waits until the publisher of each of these nodes has gone on by more than what can be on its way.
async fn go_on(cluster: &mut Cluster, ledger: &Ledger, nodes: &[usize], limit: Duration) -> anyhow::Result<()> {
    let before: Vec<_> = nodes.iter().map(|node| (*node, confirmed_by(ledger, *node))).collect();
    cluster
        .until(limit, "writes go on", async |cluster: &mut Cluster| {
            cluster.check_alive()?;
            for (node, before) in &before {
                let since = confirmed_by(ledger, *node) - before;
                ensure!(since > 100, "{since} confirmed at n{} since", node + 1);
            }
            Ok(())
        })
        .await
}

/// Cuts, from whom to whom, for a while: clients of `served` go on, after `limit` and to the end. Then all do.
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
    go_on(cluster, ledger, served, limit).await?;
    sleep(3000).await;
    go_on(cluster, ledger, served, resumed(cluster)).await.context("some seconds later")?;
    heal(cluster, ledger).await
}

async fn heal(cluster: &mut Cluster, ledger: &Ledger) -> anyhow::Result<()> {
    cluster.heal()?;
    go_on(cluster, ledger, &[0, 1, 2], RECOVERED).await.context("healed")?;
    cluster.wait_all_recovered(RECOVERED).await?;
    cluster.wait_replicas_under_load(STREAM).await
}

fn both_ways(one: usize, other: usize) -> [(usize, usize); 2] {
    [(one, other), (other, one)]
}

/// B11, B12, B23, B46: whoever is cut off from whom, the nodes that can serve do, the one that cannot confirms and answers
/// nothing, and in the end everything confirmed is there, once, on every node.
#[test]
fn b11_cuts_between_nodes_that_run() {
    run_on(Cluster::on_networks(), async |cluster| {
        cluster.create_stream(Cluster::stream_config(STREAM, 3)).await?;
        let ledger = Ledger::new();
        let mut options = LoadOptions::on(STREAM).publishers(3).rate(150.0);
        options.each_with_one_node = true;
        let load = Load::start(cluster, STREAM, &ledger, options).await?;
        go_on(cluster, &ledger, &[0, 1, 2], RECOVERED).await?;

        let leader = cluster.leader_of(STREAM).await?;
        let others = [(leader + 1) % 3, (leader + 2) % 3];
        for (from, to) in others.into_iter().flat_map(|other| both_ways(leader, other)) {
            cluster.cut(from, to)?;
        }
        go_on(cluster, &ledger, &others, resumed(cluster)).await.context("the leader is alone")?;
        sleep(STILL_LEADS).await;
        let alone = confirmed_by(&ledger, leader);
        let get = json!({ "seq": 1 });
        let answer = api(&cluster.client(leader).await?, &format!("STREAM.MSG.GET.{STREAM}"), &get).await;
        ensure!(answer.as_ref().is_err() || answer.as_ref().is_ok_and(|a| !a["error"].is_null()), "{answer:?}");
        sleep(2000).await;
        let since = confirmed_by(&ledger, leader) - alone;
        ensure!(since == 0, "a leader that is alone confirmed {since}");
        heal(cluster, &ledger).await?;

        let leader = cluster.leader_of(STREAM).await?;
        let [one, other] = [(leader + 1) % 3, (leader + 2) % 3];
        let limit = resumed(cluster);
        let around = cut(cluster, &ledger, &both_ways(leader, one), &[leader, other], limit).await;
        around.context("the leader and one follower do not hear each other")?;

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
        let is_ready = async |c: &mut Cluster| crate::links::status_is(c, 2, "/readyz", 200).await;
        cluster.until(RECOVERED, "it is ready", is_ready).await?;
        let ack = cluster.client(2).await?.request(format!("{STREAM}.key"), "x".into()).await?;
        ensure!(crate::answers::json_of(&ack)["seq"] == 1, "{ack:?}");
        cluster.wait_replicas(STREAM).await
    });
}

/// A pod that comes back has another address, which its name leads to a little later. A name that leads nowhere for a while
/// is looked up again and again: both ways stand a second or two after that, on a busy machine in three.
#[test]
fn b94_a_node_that_moves_is_found_by_its_name() {
    run_on(Cluster::on_named_networks(), async |cluster| {
        cluster.create_stream(Cluster::stream_config(STREAM, 3)).await?;
        cluster.wait_replicas(STREAM).await?;
        for names_while_away in [&[0, 1, 2][..], &[0, 1]] {
            cluster.kill9(2)?;
            // The old address is one that answers nothing, or no longer there.
            cluster.tell_names(names_while_away)?;
            cluster.move_away(2)?;
            sleep(4000).await;
            cluster.restart(2)?;
            sleep(1000).await;
            cluster.tell_names(&[0, 1, 2])?;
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
