//! Disks whose every fsync outlasts Raft's timeouts.

use anyhow::{Context as _, ensure};

use super::*;
use crate::stream::{ALWAYS, INTERVAL};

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

/// In `interval`, only checkpoints wait for an fsync, and each node takes its own at another time. An idle node
/// waits for none.
#[test]
fn a_leader_that_alone_waits_for_fsyncs_moves_only_if_other_disks_are_faster() {
    let disks = [(1500, true), (1500, false), (3000, true), (3000, false)];
    each(3, pairs(disks, [true, false]), async |world, ((sync_ms, is_shared), is_idle)| {
        let stream = if is_idle {
            Stream::create(world, config(INTERVAL), 0..3).await?
        } else {
            loaded(world, INTERVAL, 3).await?
        };
        world.until_healthy(RECOVERED_MS).await?;
        world.run_for(5_000).await?;
        let leader = stream.leader()?;
        let slow = world.hosts().filter(|host| is_shared || *host == leader);
        slow.for_each(|host| world.host(host).sync_ms = sync_ms);
        let mut has_moved = false;
        for _ in 0..150 {
            world.node(leader).and_then(|node| node.wal()).context("no WAL")?.test_disk(Box::new(drop));
            world.run_for(100).await?;
            has_moved |= !stream.replica(leader).is_some_and(|replica| replica.leads());
        }
        ensure!(has_moved != is_shared, "has the leadership moved? {has_moved}");
        world.hosts().for_each(|host| world.host(host).sync_ms = 0);
        Ok(())
    });
}
