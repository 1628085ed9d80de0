//! Planned leadership transfers that a fault interrupts.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use tokio::time::timeout;

use super::*;
use crate::stream::ALWAYS;

/// Whether a publish through `host` reaches a leader. Its condition fails, so nothing is stored.
async fn reaches_leader(stream: &Stream, host: usize) -> Result<bool> {
    let connection = stream.client.to(host).await.context("the node accepts no connection")?;
    let (subject, condition) = (format!("{}.a", stream.name), [("Nats-Expected-Last-Sequence", "1000000")]);
    let answer = timeout(Duration::from_millis(200), connection.request(&subject, &condition, b"")).await;
    Ok(answer.ok().flatten().and_then(|answer| answer.json()).is_some_and(|body| body["error"]["err_code"] == 10071))
}

#[test]
fn a_pause_ends_when_the_leader_that_began_it_restarts() {
    // Longer than an election takes, and shorter than a pause lasts if nothing ends it.
    const LIMIT_MS: u64 = 4700;
    each(5, [Crash::Kill, Crash::Power], async |world, how| {
        let stream = loaded(world, ALWAYS, 3).await?;
        stream.stop_load();
        let leader = stream.leader()?;
        let follower = (leader + 1) % 3;
        ensure!(reaches_leader(&stream, follower).await?, "the stream takes no publishes");
        // A node that does not acknowledge the pause prolongs it.
        let silent = world.node(4).context("it runs")?;
        let connection = stream.client.to(leader).await.context("the leader accepts no connection")?;
        let (began, inbox) = (world.now_ms(), connection.inbox());
        silent.process.pause();
        connection.publish(&format!("$JS.API.STREAM.LEADER.STEPDOWN.{}", stream.name), Some(&inbox.subject), &[], b"");
        world.run_for(200).await?;
        ensure!(!reaches_leader(&stream, follower).await?, "the stream is not paused");
        world.crash(leader, how);
        world.start(leader);
        silent.process.resume();
        while !reaches_leader(&stream, follower).await? {
            ensure!(world.now_ms() < began + LIMIT_MS, "the follower still holds publishes");
            world.run_for(50).await?;
        }
        world.until_healthy(RECOVERED_MS).await
    });
}
