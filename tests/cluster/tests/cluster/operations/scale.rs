//! Nodes that join and leave a running cluster under load.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use headwater_audit::{Ledger, Verifier};
use headwater_cluster_tests::{Cluster, DIRECT_VIEWS, Load, LoadOptions};

use crate::{RECOVERED, run_on, sleep};

/// Five nodes, of which three bootstrap the cluster. None is started.
async fn scalable() -> anyhow::Result<Cluster> {
    Cluster::bootstrapped_by(3, 5)
}

async fn cluster_id(cluster: &Cluster, node: usize) -> anyhow::Result<String> {
    Ok(cluster.recovery(node).await?.cluster_id)
}

/// A node that is not in its own `--peers` never bootstraps a cluster, whichever nodes are up. It joins once the
/// cluster exists, and again after a wipe.
#[test]
fn a_node_outside_the_peer_list_joins_but_never_bootstraps() {
    run_on(scalable(), async |cluster| {
        cluster.restart(3)?;
        cluster.restart(0)?;
        sleep(1500).await;
        for node in [0, 3] {
            let id = cluster_id(cluster, node).await?;
            ensure!(id.is_empty(), "n{} is part of {id:?} while two initial members are down", node + 1);
        }
        cluster.restart(1)?;
        cluster.restart(2)?;
        cluster.wait_jetstream().await?;
        cluster.wait_recovered(3, RECOVERED).await?;
        let first_id = cluster_id(cluster, 0).await?;
        ensure!(!first_id.is_empty() && cluster_id(cluster, 3).await? == first_id, "another cluster than {first_id}");

        cluster.create_stream(Cluster::stream_config("COME", 3)).await?;
        let ledger = Ledger::new();
        let load = Load::start(cluster, "COME", &ledger, LoadOptions::on("COME")).await?;
        cluster.restart(4)?;
        cluster.wait_recovered(4, RECOVERED).await?;
        cluster.kill9(3)?;
        cluster.wipe(3)?;
        cluster.restart(3)?;
        cluster.wait_recovered(3, RECOVERED).await?;
        for node in [3, 4] {
            ensure!(cluster_id(cluster, node).await? == first_id, "n{} is part of another cluster", node + 1);
        }
        load.finish().await?;
        cluster.wait_replicas("COME").await?;
        cluster.audit_with(Verifier::new().ways(&DIRECT_VIEWS), "COME", &ledger).await?;
        Ok(())
    });
}

/// Time to move all of a node's replicas elsewhere, even on a busy machine.
const MOVED: Duration = Duration::from_secs(60);

/// Waits until nothing needs these nodes any more, as node `via` sees it.
async fn have_left(cluster: &mut Cluster, via: usize, nodes: &[usize]) -> anyhow::Result<()> {
    cluster
        .until(MOVED, &format!("{nodes:?} have left"), async |cluster: &mut Cluster| {
            cluster.check_alive()?;
            let members = cluster.known_nodes(via).await?;
            let names: Vec<_> = nodes.iter().map(|node| cluster.nodes()[*node].name().to_owned()).collect();
            let left = members.iter().filter(|member| names.contains(&member.name) && member.has_left()).count();
            ensure!(left == nodes.len(), "{members:?}");
            Ok(())
        })
        .await
}

/// The running nodes that have a replica of the stream.
async fn hosts_of(cluster: &Cluster, stream: &str) -> anyhow::Result<Vec<usize>> {
    let mut hosts = Vec::new();
    for node in (0..cluster.nodes().len()).filter(|node| cluster.nodes()[*node].is_up()) {
        hosts.extend(cluster.recovery(node).await?.stream(stream).map(|_| node));
    }
    Ok(hosts)
}

/// The cluster grows from three nodes to five and shrinks again, under load on streams that are partly or entirely on
/// the new nodes. A node cannot leave while a stream needs it. A forgotten node returns empty, whatever its disk holds.
#[test]
fn a_cluster_grows_to_five_nodes_and_shrinks_to_three_under_load() {
    run_on(scalable(), async |cluster| {
        for node in 0..3 {
            cluster.restart(node)?;
        }
        cluster.wait_jetstream().await?;
        cluster.create_stream(Cluster::stream_config("OLD", 3)).await?;
        for node in [3, 4] {
            cluster.restart(node)?;
            cluster.wait_recovered(node, RECOVERED).await?;
        }
        let mut loads = Vec::new();
        for (stream, replicas) in [("WIDE", 5), ("SOME", 3), ("ONLY", 1)] {
            cluster.create_stream(Cluster::stream_config(stream, replicas)).await?;
            let ledger = Ledger::new();
            let load = Load::start(cluster, stream, &ledger, LoadOptions::on(stream).rate(100.0)).await?;
            loads.push((stream, ledger, load));
        }
        let only = hosts_of(cluster, "ONLY").await?;
        ensure!(only.iter().all(|node| [3, 4].contains(node)), "the nodes with fewest replicas got none: {only:?}");
        sleep(1000).await;

        let refused = cluster
            .change_membership(0, 4, "leave")
            .await
            .err()
            .context("a node that a stream needs was allowed to leave")?;
        ensure!(format!("{refused}").contains("streams need more: WIDE (5)"), "{refused}");
        let context = cluster.jetstream().await?;
        context.update_stream(Cluster::stream_config("WIDE", 3)).await?;
        // Cancels a leave that is in progress.
        cluster.change_membership(0, 3, "leave").await?;
        sleep(500).await;
        cluster.change_membership(1, 3, "stay").await?;
        cluster.change_membership(2, 4, "leave").await?;
        cluster.change_membership(3, 3, "leave").await?;
        have_left(cluster, 0, &[3, 4]).await?;
        cluster.stop(3)?;
        cluster.kill9(4)?;
        sleep(1000).await;
        for node in [3, 4] {
            cluster.forget(0, node).await?;
        }
        let members = cluster.known_nodes(0).await?;
        ensure!(members.len() == 3 && members.iter().all(|member| member.catalogue == "voter"), "{members:?}");
        for (stream, ledger, load) in loads {
            load.finish().await?;
            cluster.wait_replicas(stream).await?;
            cluster.audit_with(Verifier::new().ways(&DIRECT_VIEWS), stream, &ledger).await?;
        }

        cluster.restart(3)?;
        let said = cluster.ended(3, RECOVERED).await?;
        ensure!(said.contains("has left the cluster and was forgotten"), "{said}");
        cluster.restart(3)?;
        cluster.wait_recovered(3, RECOVERED).await?;
        let members = cluster.known_nodes(0).await?;
        let back = members.iter().find(|member| member.name == "n4").context("it is not back")?;
        ensure!(back.state == "active" && back.replicas == 0, "{back:?}");
        Ok(())
    });
}

/// A node dies permanently and is asked to leave. Its replicas are rebuilt on another node from the survivors. After
/// that, another node may die and nothing is lost.
#[test]
fn a_dead_node_is_replaced() {
    run_on(async { Cluster::bootstrapped_by(3, 4) }, async |cluster| {
        cluster.start_all().await?;
        cluster.wait_all_recovered(RECOVERED).await?;
        cluster.create_stream(Cluster::stream_config("GOES", 3)).await?;
        let ledger = Ledger::new();
        let load = Load::start(cluster, "GOES", &ledger, LoadOptions::on("GOES")).await?;
        sleep(1000).await;
        let dead = cluster.leader_of("GOES").await?;
        let rest: Vec<usize> = (0..4).filter(|node| *node != dead).collect();
        cluster.kill9(dead)?;
        cluster
            .until(RECOVERED, "the leave is accepted", async |cluster: &mut Cluster| {
                cluster.change_membership(rest[0], dead, "leave").await
            })
            .await?;
        have_left(cluster, rest[0], &[dead]).await?;
        cluster.forget(rest[0], dead).await?;
        let now = hosts_of(cluster, "GOES").await?;
        ensure!(now == rest, "it is on {now:?}, and {rest:?} are left");
        cluster.kill9(rest[1])?;
        let before = ledger.confirmed();
        cluster
            .until(RECOVERED, "writes continue", async |_: &mut Cluster| {
                ensure!(ledger.confirmed() > before + 50);
                Ok(())
            })
            .await?;
        cluster.restart(rest[1])?;
        cluster.wait_recovered(rest[1], RECOVERED).await?;
        load.finish().await?;
        cluster.wait_replicas("GOES").await?;
        cluster.audit_with(Verifier::new().ways(&DIRECT_VIEWS), "GOES", &ledger).await?;
        Ok(())
    });
}
