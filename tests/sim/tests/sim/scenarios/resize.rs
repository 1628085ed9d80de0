//! Changes of the replica count under load.

use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context as _, ensure};
use headwater_core::catalog::{CatalogCommand, Replica};
use headwater_storage::disk::Fault;

use super::*;
use crate::disk::{Effect, Op, Rule};
use crate::stream::{ALWAYS, INTERVAL, NO_WAIT};
use crate::world::host_of;

async fn resized(stream: &Stream, replicas: usize) -> Result<()> {
    stream.resize(replicas).await?;
    stream.world.until_healthy(REJOINED_MS).await?;
    stream.until_progress(RECOVERED_MS).await
}

/// The leader or another node is killed during each change.
#[test]
fn a_resize_completes_although_a_node_dies() {
    each(5, pairs([0, 1], [300, 1200]), async |world, (offset, after_ms)| {
        let stream = loaded(world, ALWAYS, 1).await?;
        for replicas in [3, 5, 3, 1, 3] {
            let victim = (stream.leader()? + offset) % 5;
            stream.resize(replicas).await?;
            world.run_for(after_ms).await?;
            crash_and_restart(world, victim, Crash::Kill).await?;
            resized(&stream, replicas).await?;
        }
        Ok(())
    });
}

/// Without a crash, a stream that acknowledges from memory loses nothing, even if the count changes during a resize.
#[test]
fn a_resize_loses_no_message_that_is_only_in_memory() {
    each(3, [250, 1100], async |world, pause_ms| {
        let stream = loaded(world, NO_WAIT, 1).await?;
        for replicas in [3, 1, 3, 1] {
            resized(&stream, replicas).await?;
        }
        for replicas in [3, 1, 2] {
            stream.resize(replicas).await?;
            world.run_for(pause_ms).await?;
        }
        resized(&stream, 3).await
    });
}

/// All nodes are killed at some moment while a `noWait` stream grows from one replica. It keeps a prefix.
#[test]
fn a_growing_stream_recovers_from_a_kill_of_all_nodes() {
    each(3, (400..=4000).step_by(400), async |world, after_ms| {
        loaded(world, NO_WAIT, 1).await?.resize(3).await?;
        world.run_for(after_ms).await?;
        world.crash_all(Crash::Kill);
        world.start_all();
        world.until_healthy(20_000).await
    });
}

/// The only voter loses power while a learner has more of the log than its disk has.
#[test]
fn a_learner_that_holds_lost_entries_rejoins() {
    let diverged = AtomicBool::new(false);
    each(3, (0..8).map(|case| 3000 + 130 * case), async |world, after_ms| {
        let stream = loaded(world, INTERVAL, 1).await?;
        stream.resize(3).await?;
        world.until(RECOVERED_MS, "it is placed", || stream.entry().members().count() == 3).await?;
        // Learners are promoted together, so one that is down keeps the other a learner.
        world.crash(2, Crash::Kill);
        world.run_for(after_ms).await?;
        world.crash(0, Crash::Power);
        world.start_all();
        world.until(REJOINED_MS, "the voter leads again", || stream.leader().is_ok()).await?;
        // It stops at the leader's first append, and rejoins 5 s later.
        world.run_for(2000).await?;
        let reason = stream.replica(1).and_then(|learner| learner.report().phase_why);
        diverged.fetch_or(reason.is_some_and(|why| why.contains("its group lost")), Ordering::Relaxed);
        world.until_healthy(REJOINED_MS).await?;
        // The publisher's connection to the host that lost power takes up to 8 s to be reset.
        stream.until_progress(RECOVERED_MS).await
    });
    assert!(diverged.into_inner(), "no case lost an entry that a learner had applied");
}

/// The new members need not vote for the restarted voter, because their logs are longer than what it has kept.
#[test]
fn the_only_voter_is_killed_during_a_promotion() {
    each(3, pairs([2, 3], 12..15), async |world, (replicas, after_ms)| {
        let stream = loaded(world, NO_WAIT, 1).await?;
        (0..8).for_each(|_| stream.start_publisher(20));
        stream.resize(replicas).await?;
        let state = || stream.replica(0).and_then(|replica| replica.raft_state());
        let deadline_ms = world.now_ms() + REJOINED_MS;
        // A promotion takes one round trip, which `until` would miss.
        while state().is_none_or(|state| state.members.voters().len() == 1) {
            ensure!(world.now_ms() < deadline_ms, "the promotion has not begun");
            headwater_sim::sleep_ms(1).await;
        }
        (1..3).for_each(|host| world.net.cut(host, 0));
        headwater_sim::sleep_ms(after_ms).await;
        world.crash(0, Crash::Kill);
        stream.stop_load();
        world.heal();
        world.start(0);
        world.until_healthy(REJOINED_MS).await
    });
}

/// The last replica has everything on disk once it is alone. One whose disk fails does not become the last.
#[test]
fn the_last_replica_has_everything_on_disk_after_a_shrink() {
    each(3, pairs([false, true], [Crash::Power, Crash::Kill]), async |world, (disk_fails, how)| {
        let stream = loaded(world, ALWAYS, 3).await?;
        let leader = stream.leader()?;
        if disk_fails {
            world.set_rule(leader, Some(Rule(Op::Sync, "streams", Effect::Fail(Fault::Eio))));
            stream.resize(1).await?;
            until_failed(&stream, leader, "Input/output error").await?;
            ensure!(stream.entry().members().count() > 1, "the failed replica is the only one");
            world.set_rule(leader, None);
            resized(&stream, 3).await?;
        } else {
            world.host(leader).sync_ms = 500;
        }
        stream.resize(1).await?;
        world.until(REJOINED_MS, "one replica is left", || stream.entry().members().count() == 1).await?;
        world.crash_all(how);
        world.host(leader).sync_ms = 0;
        world.start_all();
        resized(&stream, 1).await?;
        resized(&stream, 3).await
    });
}

/// The catalog rejects a placement without a voter, so a new leader must report its own vote before it shrinks the
/// group.
#[test]
fn a_leader_whose_vote_the_catalog_has_missed_can_shrink_its_stream() {
    each(3, [1, 2], async |world, offset| {
        let stream = loaded(world, NO_WAIT, 3).await?;
        let host = (stream.leader()? + offset) % 3;
        *world.is_proposal_lost.lock() = Some(|command| matches!(command, CatalogCommand::MemberVotes { .. }));
        crash_and_restart(world, host, Crash::Kill).await?;
        world
            .until(REJOINED_MS, "it has rejoined", || stream.replica(host).is_some_and(|replica| replica.is_healthy()))
            .await?;
        stream.stop_load();
        world.run_for(200).await?;
        transfer(&stream, host).await?;
        stream.resize(1).await?;
        world.run_for(2000).await?;
        *world.is_proposal_lost.lock() = None;
        world.until_healthy(REJOINED_MS).await
    });
}

/// The killed replica must not give up its Raft id if the smaller group already depends on it.
#[test]
fn a_replica_that_stays_is_killed_while_another_leaves() {
    each(3, pairs((0..2000).step_by(250), [500, 6000]), async |world, (after_ms, down_ms)| {
        let stream = loaded(world, NO_WAIT, 3).await?;
        stream.stop_load();
        let leader = stream.leader()?;
        stream.resize(2).await?;
        world.until(RESUMED_MS, "one is to leave", || stream.entry().replicas.len() == 2).await?;
        let staying = stream.entry().replicas.iter().map(|replica| host_of(&replica.node)).find(|host| *host != leader);
        let victim = staying.expect("two stay");
        world.run_for(after_ms).await?;
        world.crash(victim, Crash::Kill);
        world.run_for(down_ms).await?;
        world.start(victim);
        world.until_healthy(REJOINED_MS).await
    });
}

/// A leader removes itself when it finishes its predecessor's change. Its log is then as long as any, and its Raft id
/// wins the tie, but it cannot be elected.
#[test]
fn the_voters_resume_without_the_log_of_a_replica_that_has_just_been_removed() {
    each(3, [false, true], async |world, crashes_too| {
        let stream = Stream::create(world, config(NO_WAIT), 0..3).await?;
        world.until_healthy(RECOVERED_MS).await?;
        let (entry, mut replicas) = (stream.entry(), stream.entry().replicas);
        replicas.sort_by_key(|replica| replica.raft_id);
        let removed = host_of(&replicas.pop().expect("it has three").node);
        transfer(&stream, removed).await?;
        world.run_for(1000).await?;
        *world.is_proposal_lost.lock() = Some(|command| matches!(command, CatalogCommand::ResizeStream { .. }));
        stream.resize(2).await?;
        let voters = replicas.iter().map(|replica| replica.raft_id).collect();
        let raft = stream.replica(removed).and_then(|replica| replica.raft()).context("it runs")?;
        world.commit(CatalogCommand::ResizeStream { id: entry.id, from: entry.group, replicas }).await?;
        raft.set_voters(voters).await?;
        world.hosts().filter(|host| *host != removed).for_each(|host| world.crash(host, Crash::Kill));
        *world.is_proposal_lost.lock() = None;
        world.run_for(3000).await?;
        if crashes_too {
            world.crash(removed, Crash::Kill);
        }
        world.start_all();
        world.until_healthy(REJOINED_MS).await
    });
}

/// The leader's log must count when the replicas resume, although the catalog lists it without a vote.
#[test]
fn a_leader_whose_vote_the_catalog_has_missed_resumes_during_a_promotion() {
    each(3, 0..3, async |world, _timing| {
        let stream = loaded(world, NO_WAIT, 1).await?;
        *world.is_proposal_lost.lock() = Some(|command| matches!(command, CatalogCommand::MemberVotes { .. }));
        stream.resize(2).await?;
        world.until(REJOINED_MS, "it has two replicas", || stream.entry().replicas.len() == 2).await?;
        let second = stream.entry().replicas.iter().map(|replica| host_of(&replica.node)).max().expect("it has two");
        let state = || stream.replica(second).and_then(|replica| replica.raft_state());
        let votes = || state().is_some_and(|state| state.members.voters().len() == 2 && !state.members.is_joint());
        world.until(REJOINED_MS, "it votes", votes).await?;
        world.run_for(500).await?;
        transfer(&stream, second).await?;
        stream.resize(3).await?;
        let learner_keeps_up = || state().is_some_and(|state| state.in_term.len() == 3);
        world.until(REJOINED_MS, "the learner has caught up", learner_keeps_up).await?;
        world.crash(0, Crash::Kill);
        let is_joint = || state().is_some_and(|state| state.members.is_joint());
        world.until(RESUMED_MS, "its promotion begins", is_joint).await?;
        world.start(0);
        *world.is_proposal_lost.lock() = None;
        world.until_healthy(REJOINED_MS).await
    });
}

/// The replica's log still makes it a voter, but the leader has a quorum without it.
#[test]
fn a_quarantined_replica_that_missed_its_removal_rejoins_when_the_stream_grows_again() {
    each(3, [1, 2], async |world, offset| {
        let stream = loaded(world, NO_WAIT, 3).await?;
        let host = (stream.leader()? + offset) % 3;
        // Keeps the removed replicas in the catalog under their Raft ids.
        *world.is_proposal_lost.lock() = Some(|command| {
            matches!(command, CatalogCommand::MembersLeft { .. } | CatalogCommand::RejoinReplica { .. })
        });
        world.crash(host, Crash::Kill);
        world.run_for(4000).await?;
        stream.resize(1).await?;
        let has_shrunk = || {
            let mut states = stream.replicas().filter_map(|(_, replica)| replica.raft_state());
            states.any(|state| state.members.voters().len() == 1)
        };
        world.until(REJOINED_MS, "the group has one voter", has_shrunk).await?;
        world.start(host);
        world.run_for(4000).await?;
        stream.resize(3).await?;
        world.until(REJOINED_MS, "the removed replicas are kept", || stream.entry().replicas.len() == 3).await?;
        // The other one learns that it has no vote.
        world.run_for(5000).await?;
        *world.is_proposal_lost.lock() = None;
        world.until_healthy(REJOINED_MS).await
    });
}

/// The group cannot shrink while a replica that stays is down, so the replaced member keeps its vote.
#[test]
fn a_rejoining_member_stays_listed_while_its_predecessor_votes() {
    each(5, [()], async |world, ()| {
        let stream = loaded(world, ALWAYS, 5).await?;
        let (leader, entry) = (stream.leader()?, stream.entry());
        let member = |offset: usize| {
            let replica = entry.replicas.iter().find(|replica| host_of(&replica.node) == (leader + offset) % 5);
            replica.expect("every host has one").clone()
        };
        let (staying, replaced, to) = (member(1), member(2), random_id());
        [&staying, &replaced].iter().for_each(|member| world.crash(host_of(&member.node), Crash::Kill));
        world.run_for(4000).await?;
        // The leader would choose other replicas.
        *world.is_proposal_lost.lock() = Some(|command| matches!(command, CatalogCommand::ResizeStream { .. }));
        world
            .commit(CatalogCommand::RejoinReplica { id: entry.id, node: replaced.node, from: replaced.raft_id, to })
            .await?;
        stream.resize(2).await?;
        world
            .commit(CatalogCommand::ResizeStream {
                id: entry.id,
                from: entry.group,
                replicas: vec![member(0), staying],
            })
            .await?;
        *world.is_proposal_lost.lock() = None;
        world.run_for(4000).await?;
        ensure!(stream.entry().leaving.iter().any(|member| member.raft_id == to), "the catalog has dropped it");
        world.start_all();
        world.until_healthy(REJOINED_MS).await
    });
}

/// The quarantined replica waits until the new learner votes, so that promotion must not wait for it in turn.
#[test]
fn a_quarantined_replica_rejoins_while_the_others_are_being_replaced() {
    each(5, pairs([1, 2], [2, 3]), async |world, (offset, count)| {
        let stream = loaded(world, NO_WAIT, 3).await?;
        let (leader, entry) = (stream.leader()?, stream.entry());
        let staying = entry.replicas.iter().filter(|replica| host_of(&replica.node) != leader).nth(offset - 1);
        let staying = staying.expect("it has two followers").clone();
        let host = host_of(&staying.node);
        let free = (0..5).map(name_of).filter(|node| entry.replica_on(node.as_str()).is_none());
        let added = free.map(|node| Replica { node, raft_id: random_id() });
        world.crash(host, Crash::Kill);
        world.run_for(4000).await?;
        // The leader would choose other replicas.
        *world.is_proposal_lost.lock() = Some(|command| matches!(command, CatalogCommand::ResizeStream { .. }));
        stream.resize(count).await?;
        let replicas = std::iter::once(staying).chain(added).take(count).collect();
        world.commit(CatalogCommand::ResizeStream { id: entry.id, from: entry.group, replicas }).await?;
        *world.is_proposal_lost.lock() = None;
        world.start(host);
        world.until_healthy(REJOINED_MS).await
    });
}
