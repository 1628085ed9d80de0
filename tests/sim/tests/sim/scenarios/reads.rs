//! Reads from followers.

use anyhow::{Context as _, ensure};
use headwater_core::read_lease::ReadFrom;

use super::*;
use crate::stream::ALWAYS;

#[test]
fn a_follower_that_serves_reads_applies_each_write_at_once() {
    each(3, [1, 2], async |world, offset| {
        let stream = loaded(world, ALWAYS, 3).await?;
        stream.stop_load();
        let leader = stream.leader()?;
        let [leader, follower] = [leader, (leader + offset) % 3].map(|host| stream.replica(host));
        let (leader, follower) = leader.zip(follower).context("both run")?;
        world.until(RESUMED_MS, "the follower serves reads", || follower.read_from() == ReadFrom::Replica).await?;
        for _ in 0..20 {
            Arc::clone(&stream).publish_now("a", 16).await?;
            world.run_for(30).await?;
            let [written, readable] = [&leader, &follower].map(|replica| replica.read(|view| view.state.last_seq()));
            ensure!(readable == written, "the follower has {readable} of {written} messages");
        }
        Ok(())
    });
}
