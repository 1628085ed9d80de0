//! New streams.

use super::*;
use crate::stream::ALWAYS;

#[test]
fn a_replica_that_opens_first_leads_before_an_election_timeout() {
    each(3, [()], async |world, ()| {
        loaded(world, ALWAYS, 3).await?.stop_load();
        for _ in 0..5 {
            let stream = Stream::create(world, config(ALWAYS), 0..3);
            // The others learn of the stream at their next tick.
            world.node(0).expect("it runs").follow_catalog();
            world.until(800, "a replica leads", || stream.leader().is_ok()).await?;
        }
        Ok(())
    });
}
