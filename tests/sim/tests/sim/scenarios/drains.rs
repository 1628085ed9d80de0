//! A node is stopped for good as soon as it is reported to have left.

use anyhow::{Context as _, ensure};
use headwater_admin::wire::NodeReport;
use headwater_core::catalog::{CatalogCommand, NodeState, StreamEntry};

use super::*;
use crate::client::http;
use crate::stream::NO_WAIT;
use crate::world::host_of;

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

/// Looks every millisecond, because a step of a move can take one round trip.
async fn until_entry(stream: &Stream, is_done: fn(&StreamEntry) -> bool) -> Result<()> {
    let deadline_ms = stream.world.now_ms() + REJOINED_MS;
    while !is_done(&stream.entry()) {
        ensure!(stream.world.now_ms() < deadline_ms, "the stream does not move");
        stream.world.run_for(1).await?;
    }
    Ok(())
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

/// The new replica opens too late for one periodic copy of the record, and the move is over before the next. The old
/// node is stopped before it can pass the record on.
#[test]
fn a_loss_report_outlives_the_node_of_an_r1_stream() {
    each(3, [50, 150, 300, 450, 1100, 1300], async |world, late_ms| {
        let stream = loaded(world, NO_WAIT, 1).await?;
        stream.stop_load();
        crash_and_restart(world, 0, Crash::Kill).await?;
        world.until(RECOVERED_MS, "it reports a loss", || stream.is_healthy() && reports_loss(&stream)).await?;
        set_state(world, 0, NodeState::Draining).await?;
        until_entry(&stream, StreamEntry::is_replicated).await?;
        let new = stream.entry().members().map(|member| host_of(&member.node)).max().context("no replica")?;
        world.node(new).context("it runs")?.process.pause();
        world.run_for(late_ms).await?;
        world.heal();
        until_entry(&stream, |entry| entry.replica_on("n0").is_none()).await?;
        world.remove_host(0);
        world.until_healthy(REJOINED_MS).await?;
        ensure!(reports_loss(&stream), "the report is gone");
        Ok(())
    });
}
