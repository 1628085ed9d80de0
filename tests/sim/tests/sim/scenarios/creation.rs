//! New clusters and streams.

use std::collections::BTreeSet;

use anyhow::{Context as _, ensure};
use headwater_core::catalog::CatalogCommand;

use super::*;
use crate::stream::ALWAYS;

#[test]
fn a_replica_that_opens_first_leads_before_an_election_timeout() {
    each(3, [()], async |world, ()| {
        loaded(world, ALWAYS, 3).await?.stop_load();
        for _ in 0..5 {
            let stream = Stream::create(world, config(ALWAYS), 0..3).await?;
            let deadline_ms = world.now_ms() + 800;
            // The others answer its first requests before they have opened their replicas.
            (1..3).filter_map(|host| world.node(host)).for_each(|node| node.process.set_disk_hung(true));
            world.until(800, "the first replica opens", || stream.replica(0).is_some()).await?;
            world.run_for(random::below(100)).await?;
            ensure!(stream.replicas().count() == 1, "another replica has opened");
            world.heal();
            world
                .until(deadline_ms.saturating_sub(world.now_ms()), "a replica leads", || stream.leader().is_ok())
                .await?;
        }
        Ok(())
    });
}

#[test]
fn a_cluster_whose_nodes_crash_while_it_forms_takes_a_stream() {
    let settings = || Settings { disturbs_bootstrap: true, ..Settings::quiet(3) };
    each_with(settings, 0..40, async |world, _| Stream::create(world, config(ALWAYS), 0..3).await.map(drop));
}

#[test]
fn a_stream_whose_first_replica_is_replaced_before_its_first_election_gets_a_leader() {
    each(3, 0..3, async |world, _| {
        let old = world.id_of(0);
        world.wipe(0);
        world.run_for(RESUMED_MS).await?;
        let stream = Stream::create(world, config(ALWAYS), 0..3).await?;
        world.start(0);
        world.until(RECOVERED_MS, "the new store is registered", || world.id_of(0) != old).await?;
        // The catalog's leader does the same, but perhaps only after the bootstrap delay.
        let mut replicas = stream.entry().replicas;
        replicas[0].raft_id = world.id_of(0).context("it has joined")?;
        // The repetition syncs the commit index, so that the nodes know of the change as soon as they restart.
        for _ in 0..2 {
            world.commit(CatalogCommand::PlaceStream { id: stream.id, replicas: replicas.clone() }).await?;
            world.run_for(200).await?;
        }
        ensure!(stream.entry().replaced, "the replica was not replaced");
        for host in 1..3 {
            let state = stream.replica(host).and_then(|replica| replica.raft_state()).context("no Raft member runs")?;
            ensure!(state.term.get() == 0 && state.members.voters().is_empty(), "n{host} has bootstrapped the group");
            world.crash(host, Crash::Power);
        }
        world.start_all();
        world.until_healthy(REJOINED_MS).await?;
        let voters = || stream.replica(0).and_then(|replica| replica.raft_state()).map(|state| state.members.voters());
        let placed = Some(BTreeSet::from_iter(replicas.iter().map(|replica| replica.raft_id)));
        world.until(REJOINED_MS, "the new member votes instead of the old one", || voters() == placed).await
    });
}
