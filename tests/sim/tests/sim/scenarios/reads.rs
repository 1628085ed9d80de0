//! Reads from followers.

use anyhow::{Context as _, ensure};
use headwater_core::read_lease::ReadFrom;
use headwater_core::stream::{Command, Purge};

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

#[test]
fn followers_apply_a_purge_or_a_new_consumer_at_once() {
    each(3, [true, false], async |world, is_purge| {
        let stream = loaded(world, ALWAYS, 3).await?;
        // A new leader sends every commit at once for a while.
        world.run_for(6000).await?;
        stream.stop_load();
        world.run_for(150).await?;
        let applied = || {
            stream
                .replicas()
                .map(|(_, replica)| replica.read(|view| view.state.applied().index.get()))
                .collect::<Vec<_>>()
        };
        let before = applied();
        if is_purge {
            stream.remove(Command::Purge(Purge::default())).await;
        } else {
            stream.create_consumer("a").await;
        }
        world.run_for(30).await?;
        let after = applied();
        ensure!(after.iter().min() > before.iter().max(), "applied went from {before:?} to {after:?}");
        // The final audit expects every consumer to be drained.
        stream.start_consumer("a");
        Ok(())
    });
}
