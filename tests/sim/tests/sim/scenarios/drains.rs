//! A node is stopped permanently as soon as it is reported to have left.

use anyhow::{Context as _, ensure};
use headwater_admin::wire::NodeReport;
use headwater_core::catalog::{CatalogCommand, NodeState};
use headwater_storage::disk::Fault;

use super::*;
use crate::client::http;
use crate::disk::{Effect, Op, Rule};
use crate::stream::NO_WAIT;

async fn set_state(world: &World, host: usize, state: NodeState) -> Result<()> {
    world.commit(CatalogCommand::SetNodeState { name: name_of(host), state }).await.map(drop)
}

/// Waits until the node on `via` says that the one on `host` has left.
async fn until_left(world: &World, host: usize, via: usize) -> Result<()> {
    let (path, deadline_ms) = (format!("/v1/nodes/{}", name_of(host)), world.now_ms() + REJOINED_MS);
    loop {
        let answer = http::get(via, &path).await;
        let report = answer.and_then(|answer| serde_json::from_value::<NodeReport>(answer.body).ok());
        if report.as_ref().is_some_and(NodeReport::has_left) {
            return Ok(());
        }
        ensure!(world.now_ms() < deadline_ms, "it does not leave: {report:?}");
        world.run_for(10).await?;
    }
}

/// Until the last node has synced the membership without the other, a power cut brings back the one with both.
#[test]
fn a_node_has_left_only_once_the_removal_of_its_vote_is_committed() {
    each(2, [(0, 1), (1, 0)], async |world, (leaves, stays)| {
        world.hosts().for_each(|host| world.host(host).sync_ms = 300);
        set_state(world, leaves, NodeState::Draining).await?;
        until_left(world, leaves, stays).await?;
        world.remove_host(leaves);
        world.crash_losing_all_unsynced(stays);
        world.start(stays);
        world.until(RECOVERED_MS, "the catalog has a quorum", || world.is_member(stays)).await?;
        set_state(world, leaves, NodeState::Removed).await
    });
}

async fn new_fence(via: usize) -> Option<u64> {
    let ask = json!({"holder": "administrator", "ttl_ms": 60_000});
    http::request(via, "POST", "/v1/fence", &ask).await?.body["number"].as_u64()
}

/// Asks the node on `via` to let the one on `host` leave or stay. True if it confirms that.
async fn confirms(via: usize, host: usize, verb: &str, fence: Option<u64>) -> bool {
    let (path, body) = (format!("/v1/nodes/{}/{verb}", name_of(host)), json!({"fence": fence}));
    http::request(via, "POST", &path, &body).await.is_some_and(|answer| answer.status == 200)
}

/// `headwater nodes leave --wait` polls the node that took its request.
#[test]
fn a_node_that_confirms_a_leave_no_longer_shows_an_earlier_one() {
    each(5, [0, 1], async |world, via| {
        let (path, node) = (format!("/v1/nodes/{}", name_of(2)), world.node(via).context("it runs")?);
        for (verb, state) in [("leave", "leaving"), ("stay", "active"), ("leave", "leaving")] {
            // Its catalog falls behind, but it can still forward a request.
            node.process.set_disk_hung(true);
            world.run_for(RESUMED_MS).await?;
            for _ in 0..100 {
                set_state(world, via, NodeState::Active).await?;
            }
            let deadline_ms = world.now_ms() + REJOINED_MS;
            while !confirms(via, 2, verb, new_fence(via).await).await {
                ensure!(world.now_ms() < deadline_ms, "{verb} is not confirmed");
                world.heal();
                world.run_for(100).await?;
            }
            let shown = http::get(via, &path).await.map(|answer| answer.body).unwrap_or_default();
            ensure!(shown["state"] == state, "after {verb} it shows {shown}");
        }
        world.heal();
        set_state(world, 2, NodeState::Active).await
    });
}

/// Node 3 leaves in between, which shows how far the catalog has come.
#[test]
fn a_node_that_confirms_a_leave_is_past_a_cancellation_under_the_same_fence() {
    each(5, [0, 1], async |world, via| {
        let (fence, path) = (new_fence(via).await, format!("/v1/nodes/{}", name_of(3)));
        let shown = async || http::get(via, &path).await.map(|answer| answer.body).unwrap_or_default();
        ensure!(confirms(via, 2, "leave", fence).await, "the first leave is not confirmed");
        world.node(via).context("it runs")?.process.set_disk_hung(true);
        world.run_for(RESUMED_MS).await?;
        // It still applies the first few entries.
        for (host, verb) in [(3, "stay"); 100].into_iter().chain([(2, "stay"), (3, "leave")]) {
            ensure!(confirms(4, host, verb, fence).await, "{verb} is not confirmed");
        }
        ensure!(shown().await["state"] == "active", "its catalog does not lag");
        let deadline_ms = world.now_ms() + REJOINED_MS;
        while !confirms(via, 2, "leave", fence).await {
            ensure!(world.now_ms() < deadline_ms, "the second leave is not confirmed");
            world.heal();
            world.run_for(100).await?;
        }
        ensure!(shown().await["state"] == "leaving", "its catalog is behind");
        world.heal();
        set_state(world, 3, NodeState::Active).await?;
        set_state(world, 2, NodeState::Active).await
    });
}

/// The old node is stopped before it could pass the record on.
#[test]
fn a_loss_report_outlives_the_node_of_an_r1_stream() {
    each(3, [()], async |world, ()| {
        let stream = loaded(world, NO_WAIT, 1).await?;
        stream.stop_load();
        crash_and_restart(world, 0, Crash::Kill).await?;
        world.until(RECOVERED_MS, "it reports a loss", || stream.is_healthy() && reports_loss(&stream)).await?;
        let rule = Rule(Op::Name, format!("replicas/{}.losses", stream.id).leak(), Effect::Fail(Fault::Eio));
        (1..3).for_each(|host| world.set_rule(host, Some(rule)));
        set_state(world, 0, NodeState::Draining).await?;
        world.run_for(15_000).await?;
        ensure!(stream.entry().replica_on("n0").is_some(), "the stream has left its only loss report behind");
        (1..3).for_each(|host| world.set_rule(host, None));
        until_left(world, 0, 1).await?;
        world.remove_host(0);
        world.until_healthy(REJOINED_MS).await?;
        ensure!(reports_loss(&stream), "the report is gone");
        Ok(())
    });
}
