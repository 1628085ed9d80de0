//! An administrator who keeps switching a loaded stream between a weak sync mode and a stricter one. Faults then hit
//! during and just after a change, which is when `status` has the most to find.

use std::sync::Arc;

use anyhow::Result;
use headwater_protocol::api::stream_config::StreamConfig;
use headwater_sim::{random, sleep_ms};
use serde_json::json;

use super::{Check, Workload};
use crate::stream::{ALWAYS, INTERVAL, MODES, NO_WAIT, Stream, config, set_mode};
use crate::world::{HEAL_MS, Phase, World};

pub(super) const WORKLOAD: Workload =
    Workload { name: "modes", start: |world| Box::pin(start(world)), effects: &["mode-switched"] };

async fn start(world: Arc<World>) -> Result<Check> {
    let config = StreamConfig {
        name: "SWITCHED".into(),
        subjects: vec!["SWITCHED.>".into()],
        num_replicas: super::random_replicas(&world),
        ..config(random::pick(&[INTERVAL, NO_WAIT]))
    };
    let stream = Stream::create_by_api(&world, &config).await?;
    stream.start_publisher(200);
    let switcher = tokio::spawn(switch(Arc::clone(&stream), config));
    Ok(Box::pin(async move {
        switcher.await?;
        stream.stop_load();
        world.until_healthy(HEAL_MS).await
    }))
}

async fn switch(stream: Arc<Stream>, mut config: StreamConfig) {
    let (journal, subject) = (&stream.world.journal, format!("STREAM.UPDATE.{}", stream.name));
    for is_strict in [true, false].into_iter().cycle() {
        sleep_ms(random::below(if is_strict { 4000 } else { 8000 })).await;
        if *stream.world.phase.lock() == Phase::Healing {
            return;
        }
        set_mode(
            &mut config,
            if is_strict { random::pick(&[ALWAYS, ALWAYS, INTERVAL]) } else { random::pick(&MODES[2..]) },
        );
        let answer = stream.client.any().await.api(&subject, &json!(config)).await;
        journal.count("mode-switched", answer.is_some_and(|answer| answer["error"].is_null()).into());
    }
}
