//! A stream with a ledger, a random retention policy and every kind of load.

use std::sync::Arc;

use anyhow::Result;
use headwater_protocol::api::stream_config::{Retention, StreamConfig};
use headwater_sim::random;

use super::{Check, Workload};
use crate::invariants::CONSUMERS;
use crate::stream::{ALWAYS, Changes, MODES, Stream, config, set_max_age};
use crate::world::{HEAL_MS, World};

pub(super) const WORKLOAD: Workload = Workload {
    name: "messages",
    start: |world| Box::pin(start(world)),
    effects: &[
        "acknowledged",
        "redelivered",
        "ack-confirmed",
        "removed-by-purge",
        "removed-by-delete",
        "removed-by-limit",
        "removed-by-subject-limit",
        "removed-by-age",
        "removed-from-work-queue",
        "removed-without-interest",
    ],
};

/// Puts a stream with a random configuration under load.
async fn start(world: Arc<World>) -> Result<Check> {
    let mut config = config(if random::one_in(4) { ALWAYS } else { random::pick(&MODES) });
    let [a, b, both] = CONSUMERS;
    let (retention, consumers) = match random::below(4) {
        0 => (Retention::Limits, vec![]),
        1 => (Retention::Limits, vec![both]),
        2 => (Retention::Interest, vec![a, both]),
        _ => (Retention::WorkQueue, vec![a, b]),
    };
    if random::one_in(5) {
        set_max_age(&mut config, 5000);
    }
    // Its consumers keep an interest stream short, so only a low limit is reached when an unwanted message arrives.
    if retention == Retention::Interest && random::one_in(2) {
        config.max_msgs = 5;
    }
    let num_replicas = super::random_replicas(&world);
    let config = StreamConfig { name: "S".into(), subjects: vec!["S.>".into()], retention, num_replicas, ..config };
    let stream = Stream::create_by_api(&world, &config).await?;
    stream.allow(Changes {
        replicas: true,
        durability: true,
        limits: true,
        retention: retention != Retention::WorkQueue,
    });
    consumers.iter().for_each(|name| stream.start_consumer(name));
    (0..3).for_each(|_| stream.start_publisher(400));
    stream.start_remover();
    stream.until_progress(HEAL_MS).await?;
    Ok(Box::pin(async move {
        stream.stop_load();
        Ok(())
    }))
}
