//! A node is stopped for good as soon as it is reported to have left.

use anyhow::ensure;
use headwater_admin::wire::NodeReport;
use headwater_core::catalog::{CatalogCommand, NodeState};

use super::*;
use crate::client::http;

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
