//! In-memory streams under load, which the nemesis resizes. `invariants::memory` judges them as the run proceeds.

use std::sync::Arc;

use anyhow::Result;
use headwater_protocol::api::stream_config::StreamConfig;
use headwater_sim::random;

use super::{Check, Workload};
use crate::stream::{Changes, MODES, Stream, in_memory};
use crate::world::{HEAL_MS, World};

pub(super) const WORKLOAD: Workload = Workload {
    name: "memory",
    start: |world| Box::pin(start(world)),
    effects: &["memory-rejoined", "memory-regrouped", "memory-emptied"],
};

async fn start(world: Arc<World>) -> Result<Check> {
    let mut streams = Vec::new();
    for number in 0..2 {
        let (name, num_replicas) = (format!("M{number}"), super::random_replicas(&world));
        let subjects = vec![format!("{name}.>")];
        let config = StreamConfig { name, subjects, num_replicas, ..in_memory(random::pick(&MODES)) };
        let stream = Stream::create_by_api(&world, &config).await?;
        stream.allow(Changes { replicas: true, durability: true, ..Changes::default() });
        if random::one_in(2) {
            stream.create_consumer("a").await;
        }
        (0..2).for_each(|_| stream.start_publisher(400));
        stream.until_progress(HEAL_MS).await?;
        streams.push(stream);
    }
    Ok(Box::pin(async move {
        streams.iter().for_each(|stream| stream.stop_load());
        Ok(())
    }))
}
