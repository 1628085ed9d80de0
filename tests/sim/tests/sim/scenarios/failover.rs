//! How long clients of the other nodes wait when a leader's node fails, and that a slow network is no failure.

use std::sync::atomic::Ordering;

use anyhow::{Context as _, ensure};
use headwater_core::cluster::liveness::CONTACT_PROMISE_MS;
use headwater_core::format_level::FormatLevel;
use headwater_core::hash::mix64;
use headwater_core::ids::Term;

use super::sleep::{sleeping, watch_leases};
use super::steady_load::SteadyLoad;
use super::*;
use crate::stream::ALWAYS;

#[derive(Clone, Copy, Debug)]
enum Fault {
    Kill,
    KillAndRestart,
    Power,
    Pause,
    Isolation,
    SendsNothing,
    HearsNothing,
}

impl Fault {
    fn inject(self, world: &Arc<World>, host: usize) {
        for other in world.hosts().filter(|other| *other != host) {
            if matches!(self, Self::Isolation | Self::SendsNothing) {
                world.net.cut(host, other);
            }
            if matches!(self, Self::Isolation | Self::HearsNothing) {
                world.net.cut(other, host);
            }
        }
        match self {
            Self::Kill | Self::KillAndRestart => world.crash(host, Crash::Kill),
            Self::Power => world.crash(host, Crash::Power),
            Self::Pause => world.node(host).expect("it runs").process.pause(),
            Self::Isolation | Self::SendsNothing | Self::HearsNothing => {}
        }
        if matches!(self, Self::KillAndRestart) {
            world.start(host);
        }
    }

    fn limit_ms(self, is_idle: bool) -> u64 {
        match self {
            Self::Kill | Self::KillAndRestart => 700,
            // Unlike TCP, the simulated network keeps delivering the heartbeats of a leader that hears nothing.
            Self::HearsNothing if !is_idle => 2_200,
            Self::Pause | Self::Isolation if !is_idle => 700,
            _ => 1_000,
        }
    }
}

fn terms(stream: &Stream) -> Vec<Option<Term>> {
    stream.replicas().map(|(_, replica)| replica.raft_state().map(|state| state.term)).collect()
}

/// A stream with no other clients, on nodes whose first promises, which are longer, have ended.
async fn settled(world: &Arc<World>) -> Result<Arc<Stream>> {
    let stream = Stream::create(world, config(ALWAYS), world.hosts()).await?;
    world.until_healthy(RECOVERED_MS).await?;
    // New streams hold their requests for a while in any case.
    world.run_for(5_500).await?;
    Ok(stream)
}

#[test]
fn a_failed_leader_is_replaced_within_a_second_and_never_overlaps_its_successor() {
    use Fault::*;
    let faults = [Kill, KillAndRestart, Power, Pause, Isolation, SendsNothing, HearsNothing];
    for hosts in [3, 5] {
        each(hosts, sample(hosts - 2, pairs(faults, [false, true])), async |world, (fault, is_idle)| {
            let stream = if is_idle { sleeping(world).await? } else { settled(world).await? };
            let leader = stream.leader()?;
            let load = SteadyLoad::through(&stream, (leader + 1) % hosts).await?;
            if !is_idle {
                load.start();
            }
            world.run_for(500 + random::below(400)).await?;
            fault.inject(world, leader);
            load.start();
            watch_leases(&stream, 2_500).await?;
            let outcome = load.stop().await?;
            ensure!(outcome.longest_gap_ms <= fault.limit_ms(is_idle), "{outcome:?}");
            world.heal();
            world.start_all();
            watch_leases(&stream, 1_000).await
        });
    }
}

#[test]
fn a_split_vote_is_retried_before_the_election_timeout() {
    each(5, [()], async |world, ()| {
        let stream = settled(world).await?;
        let (leader, entry) = (stream.leader()?, stream.entry());
        let raft = |host| stream.replica(host).and_then(|replica| replica.raft()).context("it runs");
        let term = raft(leader)?.state().term;
        // The logs are equal, so the tie-break orders the claims. Voters back a second candidate only if it is better.
        let mut followers = [1, 2, 3, 4].map(|offset| (leader + offset) % 5);
        followers.sort_by_key(|host| {
            entry.replica_on(name_of(*host).as_str()).map(|replica| mix64(entry.group.get(), replica.raft_id.get()))
        });
        let [first, second, first_voter, second_voter] = followers;
        let until_voted = async |host: usize| -> Result<()> {
            let (member, deadline) = (raft(host)?, world.now_ms() + 1_000);
            while !member.has_given_up_lease(term) {
                ensure!(world.now_ms() < deadline, "n{host} does not vote");
                world.run_for(1).await?;
            }
            Ok(())
        };
        for host in [second, first_voter, second_voter] {
            raft(host)?.stand_for_election(false);
        }
        // The links are cut while a candidate saves its vote, before it sends its requests.
        for host in [first, second] {
            world.host(host).sync_ms = 10;
        }
        world.crash(leader, Crash::Kill);

        until_voted(first).await?;
        let timeout_at = world.now_ms() + 1_000;
        for host in [second, first_voter, second_voter] {
            world.net.cut(first, host);
        }
        raft(second)?.stand_for_election(true);
        until_voted(second).await?;
        world.net.cut(second, first_voter);
        world.net.uncut(first, first_voter);
        until_voted(first_voter).await?;
        until_voted(second_voter).await?;
        world.net.heal();

        while stream.leader().is_err() {
            ensure!(world.now_ms() < timeout_at, "the stream waits for an election timeout");
            world.run_for(5).await?;
        }
        ensure!(raft(stream.leader()?)?.state().term.get() == term.get() + 2, "{:?}", terms(&stream));
        for host in followers {
            raft(host)?.stand_for_election(true);
            world.host(host).sync_ms = 0;
        }
        world.start(leader);
        watch_leases(&stream, 500).await
    });
}

#[test]
fn publishes_during_an_election_are_held_and_stored_in_order() {
    // On the fourth host, the stream has no replica.
    each(4, [1, 3], async |world, offset| {
        let stream = Stream::create(world, config(ALWAYS), 0..3).await?;
        world.until_healthy(RECOVERED_MS).await?;
        world.run_for(5_500).await?;
        let leader = stream.leader()?;
        let load = SteadyLoad::through(&stream, if offset == 3 { 3 } else { (leader + offset) % 3 }).await?;
        world.crash(leader, Crash::Kill);
        world.run_for(30).await?;
        load.start();
        world.run_for(1_500).await?;
        let outcome = load.stop().await?;
        ensure!(outcome.longest_gap_ms > 100, "no publish met the election: {outcome:?}");
        ensure!((outcome.errors, outcome.unanswered) == (0, 0), "{outcome:?}");
        world.start(leader);
        Ok(())
    });
}

#[test]
fn a_publish_is_rejected_at_once_while_no_election_can_succeed() {
    each(3, [()], async |world, ()| {
        let stream = settled(world).await?;
        let survivor = (stream.leader()? + 1) % 3;
        let connection = stream.client.to(survivor).await.expect("it runs");
        world.hosts().filter(|host| *host != survivor).for_each(|host| world.crash(host, Crash::Kill));
        world.run_for(100).await?;
        let answer = connection.request(&format!("{}.a.0", stream.name), &[], b"").await;
        ensure!(answer.as_ref().and_then(crate::client::Message::status) == Some(503), "{answer:?}");
        world.start_all();
        Ok(())
    });
}

#[test]
fn all_streams_of_a_killed_node_fail_over_together() {
    each(3, [30], async |world, count| {
        let mut streams = Vec::new();
        for _ in 0..count {
            streams.push(Stream::create(world, config(ALWAYS), 0..3).await?);
        }
        world.until_healthy(RECOVERED_MS).await?;
        world.run_for(5_000).await?;
        ensure!(streams.iter().filter(|stream| stream.leader().is_ok_and(|host| host == 0)).count() > count / 2);
        world.crash(0, Crash::Kill);
        world.until(800, "every stream has a leader", || streams.iter().all(|stream| stream.leader().is_ok())).await?;
        world.start(0);
        Ok(())
    });
}

#[test]
fn round_trips_of_200_ms_cost_neither_the_leader_nor_its_lease_and_it_still_fails_over() {
    each(3, [false, true], async |world, is_idle| {
        let stream = if is_idle { sleeping(world).await? } else { loaded(world, ALWAYS, 3).await? };
        let (leader, before) = (stream.leader()?, terms(&stream));
        // The delay begins at once, before any node has measured it.
        world.net.set_delay_ms(100);
        world.run_for(1_500).await?;
        for _ in 0..500 {
            world.run_for(20).await?;
            ensure!(stream.replica(leader).is_some_and(|replica| replica.has_leader_lease()), "reads wait");
        }
        ensure!(terms(&stream) == before);
        world.crash(leader, Crash::Kill);
        world.until(1_800, "another member leads", || stream.leader().is_ok()).await?;
        world.net.set_delay_ms(0);
        world.start(leader);
        Ok(())
    });
}

/// A closed connection is no proof of death. Afterwards no probe gets through, but the links still work.
#[test]
fn a_leader_whose_probes_alone_fail_stays_and_serves_reads() {
    each(3, [false, true], async |world, is_idle| {
        let stream = if is_idle { sleeping(world).await? } else { loaded(world, ALWAYS, 3).await? };
        let leader = stream.leader()?;
        for (from, to) in pairs(world.hosts(), world.hosts()).filter(|(from, to)| from != to) {
            world.net.refuse(from, to);
            world.net.reset_newest(from, to);
        }
        watch_leases(&stream, 4_000).await?;
        ensure!(stream.leader()? == leader);
        let has_lease = || stream.replica(leader).is_some_and(|replica| replica.has_leader_lease());
        world.until(500, "the leader serves reads", has_lease).await?;
        world.heal();
        Ok(())
    });
}

/// Asleep, it would answer keepalives while it campaigns, and so renew the lease of the leader that it replaces.
#[test]
fn a_follower_that_falls_asleep_during_its_pre_vote_wakes_before_it_campaigns() {
    each(3, [()], async |world, ()| {
        let stream = settled(world).await?;
        let [leader, candidate, voter] = [0, 1, 2].map(|offset| stream.leader().map(|leader| (leader + offset) % 3));
        let (leader, candidate, voter) = (leader?, candidate?, voter?);
        let raft = |host| stream.replica(host).and_then(|replica| replica.raft()).context("it runs");
        let (member, term) = (raft(candidate)?, raft(candidate)?.state().term);
        raft(voter)?.stand_for_election(false);

        // Heartbeats are 400 ms apart, and the group falls asleep 100 ms after the ninth that follows a message.
        stream.publish_now("a", 0).await?;
        while !member.is_asleep() {
            world.run_for(5).await?;
        }
        let sleeps_at = world.now_ms() + 4_800;
        let until_before_sleep = async |ms: u64| world.run_for(sleeps_at - ms - world.now_ms()).await;
        until_before_sleep(3_500).await?;
        stream.publish_now("a", 0).await?;

        // The promises end between the last two heartbeats, of which the voter gets only the first.
        until_before_sleep(650).await?;
        for follower in [candidate, voter] {
            // In both directions, or the leader would learn that its peers have more links, and step down.
            for (from, to) in [(leader, follower), (follower, leader)] {
                world.net.refuse(from, to);
                world.net.reset_newest(from, to);
            }
        }
        until_before_sleep(400).await?;
        [(leader, voter), (candidate, voter), (voter, candidate)].into_iter().for_each(|(a, b)| world.net.cut(a, b));
        until_before_sleep(100).await?;
        world.net.uncut(candidate, voter);
        while !member.is_asleep() {
            ensure!(world.now_ms() < sleeps_at + 100, "the candidate does not fall asleep");
            world.run_for(1).await?;
        }
        let asleep_since = world.now_ms();
        world.net.cut(leader, candidate);
        // The granted pre-vote arrives once the candidate has abandoned the leader again.
        world.run_for(CONTACT_PROMISE_MS + 5).await?;
        ensure!(member.is_asleep());
        world.net.uncut(voter, candidate);
        while !member.has_given_up_lease(term) {
            ensure!(world.now_ms() < asleep_since + 550, "the delayed pre-vote has started no election");
            world.run_for(1).await?;
        }
        ensure!(!member.is_asleep(), "it campaigns in its sleep");
        raft(voter)?.stand_for_election(true);
        world.heal();
        watch_leases(&stream, 1_000).await
    });
}

#[test]
fn below_format_level_4_followers_wait_for_the_election_timeout() {
    let settings = || Settings { format_level: FormatLevel::new(3), ..Settings::quiet(3) };
    each_with(settings, [()], async |world, ()| {
        let stream = settled(world).await?;
        let leader = stream.leader()?;
        world.crash(leader, Crash::Kill);
        world.run_for(1_500).await?;
        ensure!(stream.leader().is_err(), "a leader of a former release would still have its lease");
        world.until(RESUMED_MS, "another member leads", || stream.leader().is_ok()).await?;
        world.start(leader);
        Ok(())
    });
}

/// The pinned follower never withdraws a promise, but it has long been free to vote.
#[test]
fn a_follower_that_has_lost_its_leader_adds_nothing_to_the_lease() {
    let settings = || Settings { format_level: FormatLevel::new(3), unpinned_hosts: 2, ..Settings::quiet(3) };
    each_with(settings, [(); 3], async |world, ()| {
        let stream = loaded(world, ALWAYS, 3).await?;
        transfer(&stream, 0).await?;
        let cut = |other| [(0, other), (other, 0)].into_iter().for_each(|(from, to)| world.net.cut(from, to));
        let load = SteadyLoad::through(&stream, 0).await?;
        load.start();
        cut(2);
        world.run_for(3_000).await?;
        ensure!(stream.leader()? == 0);
        cut(1);
        watch_leases(&stream, 1_200).await?;
        ensure!(stream.leader()? == 1, "the takeover has failed");
        world.heal();
        load.stop().await.map(drop)
    });
}

/// With one node down, the stall outlasts the other follower's promise but not Raft's lease.
#[test]
fn a_short_stall_of_the_only_follower_delays_a_duplicate_but_does_not_fail_it() {
    each(3, [()], async |world, ()| {
        let stream = settled(world).await?;
        let leader = stream.leader()?;
        world.crash((leader + 1) % 3, Crash::Kill);
        let load = SteadyLoad::through(&stream, leader).await?;
        let (subject, headers) = (format!("{}.a.0", stream.name), [("Nats-Msg-Id", "once")]);
        let payload = format!("{}-", stream.next_message.fetch_add(1, Ordering::Relaxed));
        let publish = async || load.connection.request(&subject, &headers, payload.as_bytes()).await?.acked_seq();
        let first = publish().await;
        let follower = world.node((leader + 2) % 3).expect("it runs");
        follower.process.pause();
        world.run_for(450).await?;
        ensure!(stream.replica(leader).is_some_and(|replica| !replica.has_leader_lease()));
        let (second, ()) = tokio::join!(publish(), async {
            headwater_sim::sleep_ms(100).await;
            follower.process.resume();
        });
        ensure!(first.is_some() && second == first, "{first:?} and {second:?}");
        world.start_all();
        Ok(())
    });
}

#[test]
fn publishes_stop_waiting_for_an_election_that_does_not_end() {
    each(3, [()], async |world, ()| {
        let stream = settled(world).await?;
        let survivor = (stream.leader()? + 1) % 3;
        let load = SteadyLoad::through(&stream, survivor).await?;
        // No vote can be synced.
        world.hosts().for_each(|host| world.node(host).expect("it runs").process.set_disk_hung(true));
        world.crash(stream.leader()?, Crash::Kill);
        world.run_for(30).await?;
        load.start();
        world.run_for(5_500).await?;
        let outcome = load.stop().await?;
        ensure!(outcome.errors > 0 && outcome.unanswered == 0, "{outcome:?}");
        world.heal();
        world.start_all();
        Ok(())
    });
}
