//! A node is stopped for good as soon as it is reported to have left.

use anyhow::ensure;
use headwater_admin::wire::NodeReport;
use headwater_core::catalog::{CatalogCommand, NodeState};

use super::*;
use crate::client::http;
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

/// The move can be over before the record's next periodic copy. The old node is cut off before it can pass it on.
#[test]
fn a_loss_report_outlives_the_node_of_an_r1_stream() {
    each(3, 0..4, async |world, _| {
        let stream = loaded(world, NO_WAIT, 1).await?;
        stream.stop_load();
        crash_and_restart(world, 0, Crash::Kill).await?;
        world.until(RECOVERED_MS, "it reports a loss", || stream.is_healthy() && reports_loss(&stream)).await?;
        set_state(world, 0, NodeState::Draining).await?;
        let deadline_ms = world.now_ms() + REJOINED_MS;
        while stream.entry().replica_on("n0").is_some() {
            ensure!(world.now_ms() < deadline_ms, "the stream does not move");
            world.run_for(1).await?;
        }
        world.remove_host(0);
        world.until_healthy(REJOINED_MS).await?;
        ensure!(reports_loss(&stream), "the report is gone");
        Ok(())
    });
}
