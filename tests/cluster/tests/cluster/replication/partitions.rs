//! Partitions between nodes that clients still reach, and nodes whose address changes. The simulator tries more shapes
//! of partition.

use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures::StreamExt as _;
use headwater_audit::{Ledger, Outcome, Verifier};
use headwater_cluster_tests::{Cluster, DIRECT_VIEWS, Load, LoadOptions, Stopwatch, api};
use serde_json::json;
use tokio::time::timeout;

use super::links::{status_is, wait_until_failing, wait_until_healthy};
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

/// Creates the stream, and starts one publisher on each node.
async fn start_load(cluster: &mut Cluster, ledger: &Ledger) -> anyhow::Result<Load> {
    cluster.create_stream(Cluster::stream_config(STREAM, 3)).await?;
    let mut options = LoadOptions::on(STREAM).publishers(3).rate(150.0);
    options.each_with_one_node = true;
    let load = Load::start(cluster, STREAM, ledger, options).await?;
    wait_for_progress(cluster, ledger, &[0, 1, 2], RECOVERED).await?;
    Ok(load)
}

async fn heal(cluster: &mut Cluster, ledger: &Ledger) -> anyhow::Result<()> {
    cluster.heal()?;
    wait_for_progress(cluster, ledger, &[0, 1, 2], RECOVERED).await.context("healed")?;
    cluster.wait_all_recovered(RECOVERED).await?;
    cluster.wait_replicas_under_load(STREAM).await
}

async fn relayed_peers(cluster: &Cluster, node: usize) -> anyhow::Result<String> {
    let metrics = reqwest::get(format!("{}/metrics", cluster.nodes()[node].http())).await?.text().await?;
    let count = metrics.lines().find_map(|line| line.strip_prefix("headwater_peers_relayed "));
    Ok(count.context("no such metric")?.to_owned())
}

/// Sends core messages over a relayed link until it is direct again. All must arrive, in order.
async fn heal_under_core_messages(cluster: &mut Cluster, from: usize, to: usize) -> anyhow::Result<()> {
    let (publisher, subscriber) = (cluster.client(from).await?, cluster.client(to).await?);
    let (mut news, mut greetings) = (subscriber.subscribe("news").await?, subscriber.subscribe("hello").await?);
    let is_subscribed = async |_: &mut Cluster| {
        publisher.publish("hello", "".into()).await?;
        Ok(timeout(Duration::from_millis(200), greetings.next()).await?)
    };
    cluster.until(RECOVERED, "a core message crosses the cut", is_subscribed).await?;
    ensure!(relayed_peers(cluster, from).await? == "1");
    cluster.heal()?;
    let (watch, payload) = (Stopwatch::start(), |number: u32| format!("{number:20000}"));
    for round in 0.. {
        let is_direct = relayed_peers(cluster, from).await? == "0";
        for number in 20 * round..20 * (round + 1) {
            publisher.publish("news", payload(number).into()).await?;
        }
        for number in 20 * round..20 * (round + 1) {
            let message = timeout(RECOVERED, news.next()).await?.context("the subscription has ended")?;
            ensure!(message.payload == payload(number), "message {number} is missing");
        }
        if is_direct {
            break;
        }
        watch.within(RECOVERED * 2, "leaving the relay")?;
    }
    Ok(())
}

fn both_ways(one: usize, other: usize) -> [(usize, usize); 2] {
    [(one, other), (other, one)]
}

/// The nodes with a quorum keep serving. The isolated leader acknowledges and answers nothing, is not ready, and
/// disconnects its clients. In the end, every node has every acknowledged message exactly once.
#[test]
fn a_majority_serves_through_a_partition_and_an_isolated_leader_does_not() {
    run_on(Cluster::on_networks(), async |cluster| {
        let ledger = Ledger::new();
        let load = start_load(cluster, &ledger).await?;

        let leader = cluster.leader_of(STREAM).await?;
        let others = [(leader + 1) % 3, (leader + 2) % 3];
        let stranded = cluster.client(leader).await?;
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
        if cluster.is_headwater() {
            // It hears no peer to compare itself with, so it does not count as unfit.
            wait_until_failing(cluster, leader, "/readyz", "no leader with a quorum").await?;
            for other in others {
                status_is(cluster, other, "/readyz", 200).await?;
            }
            let was_disconnected = async |_: &mut Cluster| {
                ensure!(stranded.statistics().connects.load(Ordering::Relaxed) > 1, "it has its first connection");
                Ok(())
            };
            cluster.until(RECOVERED * 2, "a client of the isolated node reconnects", was_disconnected).await?;
        }
        let since = acknowledged_by(&ledger, leader) - alone;
        ensure!(since == 0, "an isolated leader acknowledged {since}");
        heal(cluster, &ledger).await?;

        load.finish().await?;
        cluster.wait_replicas(STREAM).await?;
        cluster.audit(STREAM, &ledger).await?;
        Ok(())
    });
}

/// The leader and one follower do not hear each other. Both report that in `/healthz`, but stay ready, and the third node
/// relays between them.
#[test]
fn with_one_link_cut_the_third_node_leads_and_all_clients_are_served() {
    run_on(Cluster::on_networks(), async |cluster| {
        if !cluster.is_headwater() {
            return Ok(());
        }
        let ledger = Ledger::new();
        let load = start_load(cluster, &ledger).await?;
        let leader = cluster.leader_of(STREAM).await?;
        let (follower, third) = ((leader + 1) % 3, (leader + 2) % 3);
        for (from, to) in both_ways(leader, follower) {
            cluster.cut(from, to)?;
        }
        let leads = async |cluster: &mut Cluster| {
            let recovery = cluster.recovery(third).await?;
            let role = &recovery.stream(STREAM).context("no replica")?.role;
            ensure!(role == "Leader", "it is a {role}");
            Ok(())
        };
        cluster.until(RECOVERED * 2, "the third node leads", &leads).await?;
        for node in [leader, follower] {
            wait_until_failing(cluster, node, "/healthz", &format!("(relayed by n{})", third + 1)).await?;
        }
        // The long form outlasts the time after which a node that is cut off disconnects its clients.
        for _ in 0..if is_long() { 15 } else { 2 } {
            wait_for_progress(cluster, &ledger, &[0, 1, 2], RECOVERED).await?;
            for node in 0..3 {
                status_is(cluster, node, "/readyz", 200).await.with_context(|| format!("n{}", node + 1))?;
            }
        }
        leads(cluster).await.context("the third node has not kept the leadership")?;
        heal_under_core_messages(cluster, leader, follower).await?;
        heal(cluster, &ledger).await?;
        wait_until_healthy(cluster).await?;

        load.finish().await?;
        cluster.wait_replicas(STREAM).await?;
        cluster.audit_with(Verifier::new().ways(&DIRECT_VIEWS), STREAM, &ledger).await?;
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
        let is_ready = async |c: &mut Cluster| status_is(c, 2, "/readyz", 200).await;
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
