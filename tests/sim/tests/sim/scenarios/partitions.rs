//! Partitions between nodes that clients still reach.

use anyhow::ensure;

use super::*;
use crate::stream::ALWAYS;

/// A leader that hears no follower acknowledges nothing and loses its lease. `gray_failures` has the partitions that
/// leave it a quorum.
#[test]
fn a_majority_serves_without_its_leader_in_every_shape_of_partition() {
    // Directed cuts, with hosts counted from the leader.
    let shapes: [&[(usize, usize)]; 3] = [&[(0, 1), (1, 0), (0, 2), (2, 0)], &[(1, 0), (2, 0)], &[(0, 1), (0, 2)]];
    each(3, shapes, async |world, cuts| {
        let stream = loaded(world, ALWAYS, 3).await?;
        let leader = stream.leader()?;
        cuts.iter().for_each(|(from, to)| world.net.cut((leader + from) % 3, (leader + to) % 3));
        world.run_for(100).await?;
        let before = stream.acknowledged.lock().clone();
        world.until(RESUMED_MS, "the majority has a leader", || stream.leader().is_ok_and(|now| now != leader)).await?;
        for _ in 0..2 {
            // Clients also try the deposed leader, and wait there until they time out.
            (0..12).for_each(|_| stream.start_publisher(400));
            stream.until_progress(RESUMED_MS).await?;
            world.run_for(3000).await?;
        }
        ensure!(stream.acknowledged.lock()[leader] == before[leader]);
        ensure!(stream.replica(leader).is_some_and(|replica| !replica.has_leader_lease()));
        world.heal();
        stream.until_progress(RECOVERED_MS).await
    });
}

#[test]
fn writes_resume_after_flapping_partitions() {
    each(3, [600, 2000], async |world, cut_ms| {
        let stream = loaded(world, ALWAYS, 3).await?;
        for round in 0..10 {
            let (from, to) = (round % 3, (round + 1 + round % 2) % 3);
            world.net.cut(from, to);
            if round % 4 == 0 {
                world.net.cut(to, from);
            }
            world.run_for(cut_ms).await?;
            world.heal();
            world.run_for(300).await?;
        }
        stream.until_progress(RECOVERED_MS).await
    });
}

/// The simulator fails a run in which a task spins.
#[test]
fn a_leader_without_a_quorum_does_not_spin_on_rejected_proposals() {
    each(3, [10_000], async |world, cut_ms| {
        let leader = loaded(world, ALWAYS, 3).await?.leader()?;
        world.hosts().filter(|host| *host != leader).for_each(|host| world.crash(host, Crash::Kill));
        world.run_for(cut_ms).await?;
        world.start_all();
        Ok(())
    });
}

#[test]
fn a_leader_paused_with_unapplied_entries_loses_no_message_or_ack() {
    each(3, 0..4, async |world, _timing| {
        let stream = loaded(world, ALWAYS, 3).await?;
        stream.start_consumer("ab");
        (0..8).for_each(|_| stream.start_publisher(100));
        let leader = stream.leader()?;
        // The followers then commit entries that the leader has yet to apply.
        world.host(leader).sync_ms = 150;
        world.run_for(1000).await?;
        world.node(leader).into_iter().for_each(|node| node.process.pause());
        stream.stop_load();
        world.run_for(6000).await?;
        world.heal();
        world.until_healthy(RESUMED_MS).await
    });
}
