//! Faults in the middle of a rejoin.

use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use futures::future::try_join_all;
use headwater_admin::wire::RecoveryReport;
use headwater_core::catalog::CatalogCommand;
use headwater_core::cluster::membership::META_VOTERS_MAX;
use headwater_core::format_level::FormatLevel;
use headwater_core::rejoin::Standing;
use headwater_replica::ports::PeerRequest;

use super::*;
use crate::client::http;
use crate::faults::partition;
use crate::stream::{ALWAYS, NO_WAIT};

/// The node crashed just after it had asked for a new id, and starts with a catalog that lacks the answer.
#[test]
fn a_replica_that_opened_under_its_former_id_takes_the_new_one() {
    each(3, [1, 2], async |world, offset| {
        let stream = loaded(world, ALWAYS, 3).await?;
        let (host, entry) = ((stream.leader()? + offset) % 3, stream.entry());
        let from = entry.replica_on(name_of(host).as_str()).context("no replica")?.raft_id;
        crash_and_restart(world, host, Crash::Kill).await?;
        partition(world, &[host], false);
        world.run_for(3000).await?;
        ensure!(stream.replica(host).is_some_and(|replica| replica.spec().raft_id == from), "it has not opened");
        world
            .commit(CatalogCommand::RejoinReplica { id: entry.id, node: name_of(host), from, to: random_id() })
            .await?;
        world.heal();
        let is_new = || stream.replica(host).is_some_and(|replica| replica.spec().raft_id != from);
        world.until(REJOINED_MS, "it has its new id", is_new).await?;
        world.until_healthy(REJOINED_MS).await
    });
}

/// A node that is down changes its ids without a pause. The catalog refuses the next change if one was undone.
#[test]
fn a_replaced_store_gets_its_replicas_between_rejoins_and_undoes_none() {
    for format_level in [FormatLevel::FOUR, FormatLevel::NEWEST] {
        each_with(
            || Settings { format_level, ..Settings::quiet(5) },
            [()],
            async |world, ()| {
                let mut streams = Vec::new();
                for _ in 0..3 {
                    streams.push(Stream::create(world, config(ALWAYS), 0..5).await?);
                }
                world.until_healthy(RECOVERED_MS).await?;
                let old = world.id_of(3).context("it has joined")?;
                world.wipe(3);
                world.crash(4, Crash::Kill);
                world.run_for(RESUMED_MS).await?;
                world.hosts().for_each(|host| world.host(host).sync_ms = 20);
                world.start(3);
                let deadline_ms = world.now_ms() + RECOVERED_MS;
                try_join_all(streams.iter().map(async |stream| {
                    let mut from = stream.entry().replicas[4].raft_id;
                    while stream.entry().replicas[3].raft_id == old {
                        ensure!(world.now_ms() < deadline_ms, "the new store has no replica of {}", stream.name);
                        let (id, to) = (stream.id, random_id());
                        world.commit(CatalogCommand::RejoinReplica { id, node: name_of(4), from, to }).await?;
                        from = to;
                    }
                    ensure!(stream.entry().replicas[4].raft_id == from, "the last rejoin was undone");
                    Ok(())
                }))
                .await?;
                world.heal();
                world.start(4);
                world.until_healthy(REJOINED_MS).await
            },
        );
    }
}

/// A promotion needs a majority of the former voters, so the second replica must resume instead of rejoining too.
#[test]
fn a_second_replica_crashes_during_the_promotion_of_the_first() {
    each(3, [(1, 2), (2, 1)], async |world, (first, second)| {
        let stream = loaded(world, NO_WAIT, 3).await?;
        let leader = stream.leader()?;
        let (first, second) = ((leader + first) % 3, (leader + second) % 3);
        let state = || stream.replica(leader).and_then(|replica| replica.raft_state());
        crash_and_restart(world, first, Crash::Kill).await?;
        let learner_keeps_up = || {
            state().is_some_and(|state| {
                let voters = state.members.voters();
                state.matched.iter().any(|(id, at)| !voters.contains(id) && at.get() > 0)
            })
        };
        world.until(REJOINED_MS, "the learner has caught up", learner_keeps_up).await?;
        world.crash(second, Crash::Kill);
        world
            .until(RESUMED_MS, "its promotion begins", || state().is_some_and(|state| state.members.is_joint()))
            .await?;
        world.run_for(2000).await?;
        world.start(second);
        world.until_healthy(REJOINED_MS).await
    });
}

/// Only the replica with the longest log may campaign after a resumption, and its node stops before the election.
#[test]
fn resumed_replicas_choose_again_when_the_longest_log_is_lost() {
    each(3, [true, false], async |world, stays_down| {
        let stream = Stream::create(world, config(NO_WAIT), 0..3).await?;
        world.until_healthy(RECOVERED_MS).await?;
        stream.publish_now("a.0", 0).await?;
        world.run_for(1000).await?;
        let longest = stream.leader()?;
        let others = [1, 2].map(|offset| (longest + offset) % 3);
        others.into_iter().for_each(|host| world.crash(host, Crash::Kill));
        ensure!(tokio::time::timeout(Duration::from_millis(500), stream.publish_now("a.1", 0)).await.is_err());
        world.crash(longest, Crash::Kill);
        world.start_all();
        let has_resumed = |host| stream.replica(host).is_some_and(|replica| replica.raft().is_some());
        // An election fits between two polls of `until`.
        let deadline = world.now_ms() + RECOVERED_MS;
        while !others.into_iter().any(has_resumed) {
            ensure!(world.now_ms() < deadline, "no shorter log resumes");
            world.run_for(1).await?;
        }
        world.crash(longest, Crash::Kill);
        if stays_down {
            let reason = format!("waits to hear from {}", name_of(longest));
            let waits =
                |host| stream.replica(host).and_then(|r| r.report().phase_why).is_some_and(|why| why.contains(&reason));
            world.until(REJOINED_MS, "both name the missing node", || others.into_iter().all(waits)).await?;
        }
        stream.distrust(longest);
        world.wipe(longest);
        world.start(longest);
        world.until_healthy(2 * REJOINED_MS).await
    });
}

/// The hosts that vote in the catalog's group, once it has its full number of voters.
async fn catalog_voters(world: &World) -> Result<Vec<usize>> {
    for _ in 0..RECOVERED_MS / 200 {
        let report: RecoveryReport = serde_json::from_value(http::get(0, "/v1/recovery").await.context("down")?.body)?;
        let voters = &report.groups.iter().find(|group| group.stream.is_empty()).context("no catalog")?.voters;
        if voters.len() == META_VOTERS_MAX {
            let votes = |host: &usize| voters.iter().any(|voter| voter.node == name_of(*host).as_str());
            return Ok(world.hosts().filter(votes).collect());
        }
        world.run_for(200).await?;
    }
    Err(anyhow!("the catalog has too few voters"))
}

#[test]
fn all_nodes_crash_before_they_learn_of_a_new_id() {
    each(7, 0..3, async |world, member| {
        // The catalog has a quorum without the stream's hosts, and they have none by themselves.
        let voters = catalog_voters(world).await?;
        let hosts = Vec::from_iter(world.hosts().filter(|host| !voters[1..].contains(host)));
        let stream = Stream::create(world, config(NO_WAIT), hosts.clone()).await?;
        stream.start_publisher(100);
        world.until_healthy(RECOVERED_MS).await?;
        stream.until_progress(RESUMED_MS).await?;
        stream.stop_load();
        world.run_for(2000).await?;
        hosts.iter().for_each(|host| world.crash(*host, Crash::Kill));
        let (host, entry) = (hosts[member], stream.entry());
        let from = entry.replica_on(name_of(host).as_str()).context("no replica")?.raft_id;
        world
            .commit(CatalogCommand::RejoinReplica { id: entry.id, node: name_of(host), from, to: random_id() })
            .await?;
        world.crash_all(Crash::Kill);
        // These three cannot update their catalogs until the others start.
        hosts.iter().for_each(|host| world.start(*host));
        let has_resumed = || stream.replicas().any(|(_, replica)| replica.raft().is_some());
        let end_ms = world.now_ms() + 3000;
        world.until(4000, "the wait ends", || has_resumed() || world.now_ms() >= end_ms).await?;
        ensure!(!has_resumed(), "a replica resumed from an outdated catalog");
        ensure!(hosts.iter().all(|host| stream.replica(*host).is_some()), "a replica has not opened");
        world.start_all();
        world.until_healthy(REJOINED_MS).await
    });
}

#[test]
fn a_replica_does_not_answer_for_another_member() {
    each(3, [()], async |world, ()| {
        let stream = loaded(world, ALWAYS, 3).await?;
        let (asker, asked) = world.node(1).zip(world.id_of(0)).context("down")?;
        let (peers, spec) =
            (&asker.parts().context("closed")?.peers, stream.replica(0).context("closed")?.spec().clone());
        let (id, own) = (spec.stream.get(), spec.raft_id.get());
        for (numbers, answers) in [(vec![id], true), (vec![id, own], true), (vec![id, own + 1], false)] {
            let body: Vec<u8> = numbers.iter().flat_map(|number| number.to_le_bytes()).collect();
            #[expect(clippy::disallowed_methods, reason = "the simulator has the port, and no `Env`")]
            let json = peers.request(asked, PeerRequest::Standing, body.into(), Duration::from_secs(1)).await;
            let json = json.map_err(|error| anyhow!("{error}"))?;
            let answer: Option<Standing> = serde_json::from_slice(&json)?;
            ensure!(answer.is_some() == answers, "asked for {numbers:?}: {answer:?}");
        }
        Ok(())
    });
}

/// The second request may be refused, but must not start from a member that has no files yet.
#[test]
fn a_forced_recovery_that_is_repeated_at_once_keeps_the_stream() {
    each(3, 0..3, async |world, _luck| {
        let stream = loaded(world, NO_WAIT, 3).await?;
        world.crash_all(Crash::Kill);
        stream.distrust(1);
        stream.distrust(2);
        (0..2).for_each(|host| world.start(host));
        world.run_for(5000).await?;
        let mut statuses = Vec::new();
        for _ in 0..2 {
            let path = format!("/v1/groups/{}/recover", stream.entry().group);
            let body = json!({"voters": ["n0"], "accept_loss": true, "force": true});
            statuses.push(http::request(0, "POST", &path, &body).await.map(|answer| answer.status));
        }
        ensure!(statuses[0] == Some(200), "{statuses:?}");
        world.start(2);
        world.until_healthy(REJOINED_MS).await
    });
}

/// The leader does not step down when its followers fail, so the recovery must replace a group that it still leads.
#[test]
fn a_forced_recovery_continues_from_a_leader_that_has_lost_its_majority() {
    each(3, [1, 2], async |world, offset| {
        let stream = loaded(world, NO_WAIT, 3).await?;
        let leader = stream.leader()?;
        let (quarantined, absent) = ((leader + offset) % 3, (leader + 3 - offset) % 3);
        for host in [quarantined, absent] {
            world.crash(host, Crash::Kill);
            stream.distrust(host);
        }
        world.start(quarantined);
        world.run_for(10_000).await?;
        ensure!(stream.leader()? == leader, "the leader has changed");
        let path = format!("/v1/groups/{}/recover", stream.entry().group);
        let body = json!({"voters": [name_of(leader), name_of(quarantined)], "accept_loss": true});
        let status = http::request(leader, "POST", &path, &body).await.map(|answer| answer.status);
        ensure!(status == Some(200), "{status:?}");
        world.start(absent);
        world.until_healthy(REJOINED_MS).await
    });
}
