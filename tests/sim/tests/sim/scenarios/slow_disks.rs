//! Disks whose every fsync outlasts Raft's timeouts.

use anyhow::ensure;

use super::*;
use crate::stream::ALWAYS;

#[test]
fn a_leader_is_elected_although_an_fsync_outlasts_the_election_timeout() {
    each(3, pairs([1100, 3000], [1, 2]), async |world, (sync_ms, slow_followers)| {
        let stream = loaded(world, ALWAYS, 3).await?;
        let leader = stream.leader()?;
        (1..=slow_followers).for_each(|offset| world.host((leader + offset) % 3).sync_ms = sync_ms);
        world.crash(leader, Crash::Kill);
        let is_replaced = || stream.replicas().any(|(_, replica)| replica.leads());
        world.until(RESUMED_MS + 40 * sync_ms, "another member leads", is_replaced).await?;
        world.hosts().for_each(|host| world.host(host).sync_ms = 0);
        world.start(leader);
        Ok(())
    });
}

#[test]
fn a_leader_keeps_its_lease_while_publishes_wait_for_slow_disks() {
    each(3, 0..2, async |world, _| {
        let stream = loaded(world, ALWAYS, 3).await?;
        let leader = stream.leader()?;
        world.hosts().for_each(|host| world.host(host).sync_ms = 2000);
        for _ in 0..200 {
            world.run_for(50).await?;
            ensure!(stream.replica(leader).is_some_and(|replica| replica.has_leader_lease()), "reads wait");
        }
        world.hosts().for_each(|host| world.host(host).sync_ms = 0);
        Ok(())
    });
}
