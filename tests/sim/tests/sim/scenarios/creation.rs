//! New clusters and streams.

use anyhow::ensure;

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
