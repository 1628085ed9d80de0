//! `GET /ui/api/consumers`: one page of a stream's consumers, by name.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use headwater_host::clock;
use headwater_replica::{DeadLetterStatus, Replica};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::Instant;

use super::kind::Kind;
use super::lag::{OLDEST_TIMEOUT, Oldest};
use super::leaders::{Asked, Leaders, stopped};
use super::selection::{PAGE_SIZE, Paging};
use super::settings::Settings;
use super::{millis, respond};
use crate::admin::http::error::Refusal;
use crate::admin::streams::consumers::oldest_messages_here;
use crate::runtime::TimeSlice;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ConsumersQuery {
    stream: String,
    /// Part of a consumer's name.
    #[serde(default)]
    filter: String,
    #[serde(default)]
    page: usize,
}

#[derive(Serialize, Deserialize)]
struct Page {
    /// The leader's clock, which also timestamps the messages.
    now_ms: u64,
    consumers: Vec<Consumer>,
    paging: Paging,
}

#[derive(Serialize, Deserialize)]
struct Consumer {
    name: String,
    settings: Settings,
    pending: u64,
    ack_pending: u64,
    redelivered: u64,
    waiting_pulls: u64,
    delivered_seq: u64,
    ack_floor_seq: u64,
    is_paused: bool,
    oldest: Oldest,
    dead_letters_held: u64,
}

pub(crate) async fn get(
    State(leaders): State<Arc<Leaders>>,
    asked: Asked<ConsumersQuery>,
) -> Result<Response, Refusal> {
    let ConsumersQuery { stream, filter, page } = asked.query;
    Ok(respond(&leaders.ask(&asked.origin, &stream, move |replica| list(replica, filter, page)).await?))
}

async fn list(replica: Replica, filter: String, page: usize) -> Result<Page, Refusal> {
    let deadline = Instant::now() + OLDEST_TIMEOUT;
    replica.between_entries().await;
    let (names, paging) = replica.read(|view| {
        let all = view.state.consumers().iter_by_name().map(|(name, _)| name);
        let found: Vec<&str> = all.filter(|name| name.contains(filter.as_str())).collect();
        let paging = Paging::new(page, found.len());
        let names: Vec<String> = found.into_iter().skip(paging.offset()).take(PAGE_SIZE).map(str::to_owned).collect();
        (names, paging)
    });
    let (held, mut consumers, mut slice) = (replica.dead_letter_status(), Vec::<Consumer>::new(), TimeSlice::start());
    for name in names {
        consumers.extend(describe(&replica, name, &held).await);
        slice.yield_if_spent().await;
    }
    let names: Vec<String> = consumers.iter().map(|consumer| consumer.name.clone()).collect();
    let found = oldest_messages_here(replica.clone(), names, deadline).await;
    for consumer in &mut consumers {
        consumer.oldest = found.get(&consumer.name).map(Oldest::from).unwrap_or_default();
    }
    if !replica.leads() {
        return Err(stopped());
    }
    Ok(Page { now_ms: millis(clock::now()), consumers, paging })
}

/// `None` if the consumer was deleted meanwhile.
async fn describe(replica: &Replica, name: String, held: &DeadLetterStatus) -> Option<Consumer> {
    let counts = replica.consumer_counts(&name).await?;
    let config = replica.read(|view| {
        let (_, consumer) = view.state.consumers().by_name(&name)?;
        serde_json::from_str::<Value>(consumer.config_json()).ok()
    })?;
    let dead_letters_held: u64 = held.targets.iter().filter_map(|target| target.by_consumer.get(&name)).sum();
    Some(Consumer {
        name,
        settings: Settings::of_consumer(&config, Kind::of(&replica.spec().name)),
        pending: counts.num_pending,
        ack_pending: counts.num_ack_pending,
        redelivered: counts.num_redelivered,
        waiting_pulls: counts.num_waiting,
        delivered_seq: counts.delivered.stream.get(),
        ack_floor_seq: counts.ack_floor.stream.get(),
        is_paused: counts.paused_until.is_some(),
        oldest: Oldest::default(),
        dead_letters_held,
    })
}
