//! A counter that sums two origins and its own increments. Each increment is 1, so every total must equal its sequence.

use std::sync::Arc;

use anyhow::{Result, ensure};
use headwater_sim::{random, sleep_ms};
use serde_json::json;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::{Check, Workload, durable};
use crate::stream::Stream;
use crate::world::{HEAL_MS, World};

const ORIGINS: [&str; 2] = ["EAST", "WEST"];
const TOTAL: &str = "TOTAL";
/// A fetch that a fault left without an answer ends after 15 s, and the copy retries about once a second.
const CATCH_UP_MS: u64 = 20_000;

pub(super) const WORKLOAD: Workload =
    Workload { name: "sums", start: |world| Box::pin(start(world)), effects: &["summed"] };

async fn start(world: Arc<World>) -> Result<Check> {
    let mut streams = Vec::new();
    for name in ORIGINS {
        streams.push(durable::create(&world, name, json!({"subjects": [name], "allow_msg_counter": true})).await?);
    }
    let sources = ORIGINS.map(|name| json!({"name": name, "subject_transforms": [{"src": name, "dest": TOTAL}]}));
    let fields = json!({"subjects": [TOTAL], "sources": sources, "allow_msg_counter": true, "allow_direct": true});
    let total = durable::create(&world, TOTAL, fields).await?;
    streams.push(Arc::clone(&total));
    let load = CancellationToken::new();
    let publishers = Vec::from_iter(streams.into_iter().map(|stream| tokio::spawn(increment(stream, load.clone()))));
    Ok(Box::pin(async move {
        load.cancel();
        let is_stopped = || publishers.iter().all(JoinHandle::is_finished);
        world.until(HEAL_MS, "the counters take the last increments", is_stopped).await?;
        let count: u64 = futures::future::try_join_all(publishers).await?.into_iter().sum();
        durable::until_state(&total, "messages", count, CATCH_UP_MS).await?;
        check_totals(&total, count).await
    }))
}

/// Returns the number of increments.
async fn increment(stream: Arc<Stream>, load: CancellationToken) -> u64 {
    let mut count = 0;
    while !load.is_cancelled() {
        count += 1;
        let id = format!("{}-{count}", stream.name);
        let headers = [("Nats-Msg-Id", id.as_str()), ("Nats-Incr", "1")];
        loop {
            let ack = stream.client.any().await.request(&stream.name, &headers, b"").await;
            if ack.and_then(|ack| ack.acked_seq()).is_some() {
                break;
            }
            sleep_ms(200).await;
        }
        sleep_ms(random::below(random::pick(&[5, 1200]))).await;
    }
    count
}

async fn check_totals(total: &Stream, count: u64) -> Result<()> {
    let (mut next, deadline) = (1, total.world.now_ms() + CATCH_UP_MS);
    while next <= count {
        ensure!(total.world.now_ms() < deadline, "{TOTAL} is unreadable at {next}");
        for message in durable::read(total, next).await {
            let is_exact = message.seq == next && message.payload == format!(r#"{{"val":"{next}"}}"#);
            ensure!(is_exact, "{TOTAL} has {message:?} in place of the total {next}");
            next += 1;
        }
        total.world.run_for(50).await?;
    }
    total.world.journal.count("summed", count as usize);
    Ok(())
}
