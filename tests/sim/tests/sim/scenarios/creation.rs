//! New streams.

use super::*;
use crate::stream::ALWAYS;

/// The nodes learn of each stream at different times.
#[test]
fn a_new_stream_has_a_leader_before_an_election_timeout() {
    each(3, [()], async |world, ()| {
        loaded(world, ALWAYS, 3).await?.stop_load();
        for _ in 0..30 {
            let stream = Stream::create(world, config(ALWAYS), 0..3);
            world.until(800, "a replica leads", || stream.leader().is_ok()).await?;
        }
        Ok(())
    });
}
