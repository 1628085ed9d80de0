//! Faults in the middle of a rejoin.

use anyhow::Context as _;
use headwater_core::catalog::CatalogCommand;
use headwater_core::rejoin::Standing;
use headwater_replica::ports::PeerRequest;

use super::*;
use crate::faults::partition;
use crate::stream::{ALWAYS, NO_WAIT};
use crate::world::{name_of, random_id};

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
        world.commit(CatalogCommand::RejoinReplica { id: entry.id, node: name_of(host), from, to: random_id() });
        world.heal();
        let is_new = || stream.replica(host).is_some_and(|replica| replica.spec().raft_id != from);
        world.until(REJOINED_MS, "it has its new id", is_new).await?;
        world.until_healthy(REJOINED_MS).await
    });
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
        world.start(second)?;
        world.until_healthy(REJOINED_MS).await
    });
}

#[test]
fn all_nodes_crash_before_they_learn_of_a_new_id() {
    each(7, 0..3, async |world, host| {
        let stream = loaded(world, NO_WAIT, 3).await?;
        stream.stop_load();
        world.run_for(2000).await?;
        world.crash_all(Crash::Kill);
        let entry = stream.entry();
        let from = entry.replica_on(name_of(host).as_str()).context("no replica")?.raft_id;
        world.commit(CatalogCommand::RejoinReplica { id: entry.id, node: name_of(host), from, to: random_id() });
        // These three cannot update their catalogs until the others start.
        (0..3).try_for_each(|host| world.start(host))?;
        let has_resumed = || stream.replicas().any(|(_, replica)| replica.raft().is_some());
        let end_ms = world.now_ms() + 3000;
        world.until(4000, "the wait ends", || has_resumed() || world.now_ms() >= end_ms).await?;
        anyhow::ensure!(!has_resumed(), "a replica resumed from an outdated catalog");
        world.start_all()?;
        world.until_healthy(REJOINED_MS).await
    });
}

#[test]
fn a_replica_does_not_answer_for_another_member() {
    each(3, [()], async |world, ()| {
        let stream = loaded(world, ALWAYS, 3).await?;
        let (node, spec) = (world.node(0).context("down")?, stream.replica(0).context("closed")?.spec().clone());
        let (id, own) = (spec.stream.get(), spec.raft_id.get());
        for (numbers, answers) in [(vec![id], true), (vec![id, own], true), (vec![id, own + 1], false)] {
            let body: Vec<u8> = numbers.iter().flat_map(|number| number.to_le_bytes()).collect();
            let json = node.replicas().serve(PeerRequest::Standing, body.into()).await?;
            let answer: Option<Standing> = serde_json::from_slice(&json)?;
            anyhow::ensure!(answer.is_some() == answers, "asked for {numbers:?}: {answer:?}");
        }
        Ok(())
    });
}
