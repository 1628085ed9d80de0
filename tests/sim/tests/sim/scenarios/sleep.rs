//! Faults in a sleeping Raft group: one that is idle and has stopped its own heartbeats.

use anyhow::ensure;
use headwater_core::read_lease::ReadFrom;

use super::*;
use crate::stream::{ALWAYS, set_max_age};

pub(super) async fn until_asleep(stream: &Stream) -> Result<()> {
    let hosts = stream.world.hosts().count();
    let sleeping = || stream.replicas().filter(|(_, replica)| replica.is_asleep()).count();
    stream.world.until(REJOINED_MS, "the group sleeps", || sleeping() == hosts).await
}

/// A stream that has slept for longer than any of openraft's leases and timeouts.
pub(super) async fn sleeping(world: &Arc<World>) -> Result<Arc<Stream>> {
    let stream = loaded(world, ALWAYS, world.hosts().count()).await?;
    stream.stop_load();
    until_asleep(&stream).await?;
    world.run_for(6000 + random::below(400)).await?;
    Ok(stream)
}

/// Fails if a leader holds its lease while another leader, or a majority, is in a later term. A candidate may be: its
/// pre-vote can succeed just before the leader reaches a quorum again.
pub(super) async fn watch_leases(stream: &Stream, ms: u64) -> Result<()> {
    for _ in 0..ms / 10 {
        let states: Vec<_> = stream.replicas().filter_map(|(host, r)| Some((host, r.raft_state()?.term, r))).collect();
        for (host, term, replica) in &states {
            let later = || states.iter().filter(|(_, other, _)| other > term);
            let is_deposed =
                later().any(|(.., other)| other.leads()) || 2 * later().count() > stream.world.hosts().count();
            ensure!(!(is_deposed && replica.leads() && replica.has_leader_lease()), "{host} has a stale lease");
        }
        stream.world.run_for(10).await?;
    }
    Ok(())
}

#[test]
fn a_sleeping_group_keeps_its_leader_and_lease_and_takes_the_first_publish() {
    each(3, [0, 60_000], async |world, idle_ms| {
        let stream = sleeping(world).await?;
        let leader = stream.leader()?;
        let term = || stream.replica(leader).and_then(|replica| replica.raft_state()).map(|state| state.term);
        let before = term();
        for _ in 0..3 {
            world.run_for(idle_ms).await?;
            for (host, replica) in stream.replicas() {
                ensure!(replica.is_asleep() && replica.raft_state().is_some_and(|state| state.has_leader()));
                ensure!(replica.has_leader_lease() == (host == leader));
            }
            let asked_ms = world.now_ms();
            stream.publish_now("a", 16).await?;
            // The client's round trip, two between the nodes and an fsync, but no timer.
            ensure!(world.now_ms() - asked_ms < 75, "the publish waited {} ms", world.now_ms() - asked_ms);
            until_asleep(&stream).await?;
            world.run_for(2000).await?;
        }
        ensure!(term() == before);
        Ok(())
    });
}

#[test]
fn a_read_at_a_follower_does_not_wake_its_group() {
    each(3, [()], async |world, ()| {
        let stream = sleeping(world).await?;
        stream.publish_now("a", 16).await?;
        until_asleep(&stream).await?;
        world.run_for(1000).await?;
        let host = (stream.leader()? + 1) % 3;
        let (node, follower) = (world.node(host).expect("it runs"), stream.replica(host).expect("open"));
        for _ in 0..50 {
            node.process.enter(|| follower.read_from());
            world.run_for(10).await?;
            ensure!(stream.replicas().all(|(_, replica)| replica.is_asleep()));
        }
        ensure!(node.process.enter(|| follower.read_from()) == ReadFrom::Replica);
        Ok(())
    });
}

#[test]
fn a_sleeping_group_replaces_a_leader_that_is_killed_paused_or_stopped_serving() {
    each(3, ["kill", "power", "pause", "fail"], async |world, fault| {
        let stream = sleeping(world).await?;
        let leader = stream.leader()?;
        match fault {
            "kill" => world.crash(leader, Crash::Kill),
            "power" => world.crash(leader, Crash::Power),
            "pause" => world.node(leader).expect("it runs").process.pause(),
            _ => world
                .node(leader)
                .expect("it runs")
                .process
                .enter(|| stream.replica(leader).expect("open").quarantine("test")),
        }
        let is_replaced = || stream.replicas().any(|(host, replica)| host != leader && replica.leads());
        world.until(RESUMED_MS, "another member leads", is_replaced).await?;
        crash_and_restart(world, leader, Crash::Kill).await?;
        until_asleep(&stream).await
    });
}

#[test]
fn no_partition_of_a_sleeping_group_leaves_two_leases_or_a_quorum_without_one() {
    // Each bit cuts one direction between two hosts, counted from the leader.
    const LINKS: [(usize, usize); 6] = [(0, 1), (1, 0), (0, 2), (2, 0), (1, 2), (2, 1)];
    each(3, (1..64_usize).filter(|cuts| cuts & 3 >= cuts >> 2 & 3), async |world, cuts| {
        let stream = sleeping(world).await?;
        let leader = stream.leader()?;
        for (_, (from, to)) in LINKS.iter().enumerate().filter(|(bit, _)| cuts >> bit & 1 == 1) {
            world.net.cut((leader + from) % 3, (leader + to) % 3);
        }
        watch_leases(&stream, 8000).await?;
        // Any two hosts with both directions between them are a quorum.
        let has_quorum = [3, 12, 48].iter().any(|both_ways| cuts & both_ways == 0);
        ensure!(stream.replicas().any(|(_, replica)| replica.has_leader_lease()) == has_quorum);
        world.heal();
        watch_leases(&stream, 3000).await?;
        until_asleep(&stream).await
    });
}

#[test]
fn short_random_cuts_and_restarts_never_leave_a_stale_lease() {
    for hosts in [3, 5] {
        each(hosts, sample(4, 0..8), async |world, _| {
            let stream = sleeping(world).await?;
            let host = || random::below(hosts as u64) as usize;
            for _ in 0..12 {
                for _ in 0..random::below(2 * hosts as u64) {
                    let (from, to) = (host(), host());
                    if from != to {
                        world.net.cut(from, to);
                    }
                }
                if random::one_in(4) {
                    let victim = host();
                    world.crash(victim, Crash::Kill);
                    world.start(victim);
                }
                watch_leases(&stream, random::below(4000)).await?;
                world.heal();
                watch_leases(&stream, random::below(8000)).await?;
            }
            until_asleep(&stream).await
        });
    }
}

#[test]
fn restarted_followers_elect_nobody_while_their_leader_has_its_lease() {
    each(3, [false, true], async |world, is_asleep| {
        let stream = if is_asleep { sleeping(world).await? } else { loaded(world, ALWAYS, 3).await? };
        let leader = stream.leader()?;
        for follower in [(leader + 1) % 3, (leader + 2) % 3] {
            world.net.cut(leader, follower);
            world.net.cut(follower, leader);
            world.crash(follower, Crash::Kill);
            world.start(follower);
        }
        watch_leases(&stream, RESUMED_MS).await?;
        ensure!(stream.replicas().any(|(host, replica)| host != leader && replica.leads()));
        world.heal();
        Ok(())
    });
}

#[test]
fn a_sleeping_stream_expires_its_messages_on_time() {
    each(3, 0..4, async |world, _| {
        let stream = sleeping(world).await?;
        let max_age_ms = 20_000 + random::below(2000);
        stream.update(|config| set_max_age(config, max_age_ms.cast_signed())).await?;
        stream.publish_now("a", 16).await?;
        let due_ms = world.now_ms() + max_age_ms;
        let is_empty = || stream.replicas().any(|(_, replica)| replica.read(|view| view.state.messages() == 0));
        world.until(max_age_ms + 1000, "the message expires", is_empty).await?;
        ensure!(world.now_ms() < due_ms + 200, "{} ms late", world.now_ms() - due_ms);
        Ok(())
    });
}
