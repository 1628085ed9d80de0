//! Streams in sync mode `always`, used only through the client protocol. No fault may cost them a message.

use std::sync::Arc;

use anyhow::{Context as _, Result};
use headwater_protocol::api::stream_config::StreamConfig;
use headwater_sim::sleep_ms;
use serde_json::{Value, json};

use crate::client::TIMEOUT_MS;
use crate::stream::{ALWAYS, Changes, Stream, config};
use crate::world::World;

/// A message that was read from a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Stored {
    pub(super) seq: u64,
    pub(super) payload: String,
}

/// Creates a stream that the nemesis may resize. `fields` are added to its configuration.
pub(super) async fn create(world: &Arc<World>, name: &str, fields: Value) -> Result<Arc<Stream>> {
    let num_replicas = super::random_replicas(world);
    let mut config = json!(StreamConfig { name: name.into(), num_replicas, ..config(ALWAYS) });
    for (field, value) in fields.as_object().context("the fields are no object")? {
        config[field] = value.clone();
    }
    let stream = Stream::create_by_api(world, &serde_json::from_value(config)?).await?;
    stream.allow(Changes { replicas: true, ..Changes::default() });
    Ok(stream)
}

/// Publishes with the payload as the message id until that is acknowledged. Returns the sequence.
pub(super) async fn store(stream: &Stream, subject: &str, payload: &str) -> u64 {
    loop {
        let ack = stream.client.any().await.request(subject, &[("Nats-Msg-Id", payload)], payload.as_bytes()).await;
        if let Some(seq) = ack.and_then(|ack| ack.acked_seq()) {
            return seq;
        }
        sleep_ms(200).await;
    }
}

/// A number from the `state` in the stream's info. `None` if the request fails.
pub(super) async fn state(stream: &Stream, field: &str) -> Option<u64> {
    let subject = format!("STREAM.INFO.{}", stream.name);
    stream.client.any().await.api(&subject, &Value::Null).await?["state"][field].as_u64()
}

/// Waits until that number has the wanted value.
pub(super) async fn until_state(stream: &Stream, field: &str, wanted: u64, limit_ms: u64) -> Result<()> {
    let deadline = stream.world.now_ms() + limit_ms;
    loop {
        let found = state(stream, field).await;
        if found == Some(wanted) {
            return Ok(());
        }
        let is_early = stream.world.now_ms() < deadline;
        anyhow::ensure!(is_early, "after {limit_ms} ms, {} has {field} {found:?}, not {wanted}", stream.name);
        stream.world.run_for(250).await?;
    }
}

/// Reads from `first` on with one direct get. It may end early, and leaves out nothing before its end.
pub(super) async fn read(stream: &Stream, first: u64) -> Vec<Stored> {
    let connection = stream.client.any().await;
    let (mut inbox, mut found) = (connection.inbox(), Vec::<Stored>::new());
    let request = json!({"seq": first, "batch": 500}).to_string();
    connection.publish(&format!("$JS.API.DIRECT.GET.{}", stream.name), Some(&inbox.subject), &[], request.as_bytes());
    while let Some(message) = inbox.next(TIMEOUT_MS).await.filter(|message| message.status().is_none()) {
        let number = |name| message.header(name).and_then(|text| text.parse().ok()).expect("a batch is numbered");
        // A link between two nodes that breaks can lose a part of the answer.
        if number("Nats-Last-Sequence") != found.last().map_or(0, |last| last.seq) {
            break;
        }
        found.push(Stored { seq: number("Nats-Sequence"), payload: String::from_utf8_lossy(&message.payload).into() });
    }
    found
}
