//! Streams with too little traffic to need every tick or a message for each commit, but too much to sleep.

use anyhow::ensure;
use headwater_core::rejoin::QUORUM_SILENT_MS;

use super::*;
use crate::stream::{ALWAYS, set_max_age};

/// A stream that has had a message about every second for some time.
async fn slow(world: &Arc<World>) -> Result<Arc<Stream>> {
    let stream = loaded(world, ALWAYS, 3).await?;
    stream.stop_load();
    for _ in 0..8 {
        world.run_for(500 + random::below(1000)).await?;
        stream.publish_now("a", 16).await?;
    }
    Ok(stream)
}

#[test]
fn heartbeats_bring_followers_each_commit_and_keep_the_lease() {
    each(3, 0..4, async |world, _| {
        let stream = slow(world).await?;
        let leader = stream.leader()?;
        for _ in 0..20 {
            let seq = stream.publish_now("a", 16).await?;
            let is_applied = || stream.replicas().all(|(_, r)| r.read(|view| view.state.last_seq().get() >= seq));
            world.until(800, "every replica has applied the message", is_applied).await?;
            for _ in 0..random::below(100) {
                ensure!(stream.replicas().all(|(host, replica)| replica.has_leader_lease() == (host == leader)));
                world.run_for(10).await?;
            }
        }
        Ok(())
    });
}

#[test]
fn a_slow_stream_expires_its_messages_on_time() {
    each(3, [300, 1500, 3500, 5000], async |world, max_age_ms: u64| {
        let stream = slow(world).await?;
        stream.update(|config| set_max_age(config, max_age_ms.cast_signed())).await?;
        let is_empty = || stream.replicas().any(|(_, replica)| replica.read(|view| view.state.messages() == 0));
        world.until(RECOVERED_MS, "the older messages expire", is_empty).await?;
        world.run_for(1000 + random::below(1000)).await?;
        stream.publish_now("a", 16).await?;
        let (leader, due_ms) = (stream.leader()?, world.now_ms() + max_age_ms);
        let has_expired = || stream.replica(leader).is_some_and(|r| r.read(|view| view.state.messages() == 0));
        world.until(max_age_ms + 1000, "the message expires", has_expired).await?;
        ensure!(world.now_ms() < due_ms + 200, "{} ms late", world.now_ms() - due_ms);
        Ok(())
    });
}

#[test]
fn a_follower_that_is_cut_off_gives_up_its_leader_on_time() {
    each(3, 0..8, async |world, _| {
        let stream = slow(world).await?;
        let follower = (stream.leader()? + 1) % 3;
        for other in world.hosts().filter(|host| *host != follower) {
            world.net.cut(other, follower);
            world.net.cut(follower, other);
        }
        let has_given_up = || stream.replica(follower).is_some_and(|replica| replica.followed_leader().is_none());
        world.until(QUORUM_SILENT_MS + 200, "the follower knows no leader", has_given_up).await?;
        world.heal();
        Ok(())
    });
}
