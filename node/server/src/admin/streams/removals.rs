//! `GET /v1/streams/{account}/{name}/removals`: how many messages an edit would remove. It changes nothing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};
use headwater_admin::wire::removal::{Accuracy, Removal};
use headwater_core::consumer::Filters;
use headwater_core::stream::{ConsumerEdits, RemovalCount, Removed, Settings, StreamState};
use headwater_protocol::api::stream_config::{Discard, Retention, StreamConfig};
use headwater_protocol::subject;
use headwater_replica::Replica;
use serde::Deserialize;
use tokio::time::timeout;

use crate::admin::console::{Asked, Leaders};
use crate::admin::http::error::Refusal;
use crate::admin::http::query;

/// A count that takes longer, or waits that long for its turn, ends with an estimate or an upper bound.
const COUNT_TIMEOUT: Duration = Duration::from_secs(2);

/// The new filters of consumers by name, or null for one that is deleted.
type NamedEdits = BTreeMap<String, Option<Vec<String>>>;

/// What changes.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Edit {
    retention: Option<Retention>,
    discard: Option<Discard>,
    discard_new_per_subject: Option<bool>,
    max_msgs: Option<i64>,
    max_bytes: Option<i64>,
    max_age: Option<i64>,
    max_msgs_per_subject: Option<i64>,
    /// [`NamedEdits`] as JSON.
    consumers: Option<String>,
}

pub(crate) async fn get(
    State(leaders): State<Arc<Leaders>>,
    Path((account, name)): Path<(String, String)>,
    asked: Asked<Edit>,
) -> Result<Json<Removal>, Refusal> {
    let Asked { query: edit, origin } = asked;
    let consumers = edit.consumers()?;
    let turns = Arc::clone(&leaders.removal_counts);
    let count = move |replica: Replica| async move {
        replica.between_entries().await;
        let mut count = replica.read(|view| edit.start(view.state, consumers))?;
        if !count.is_complete() {
            let counting = async {
                let _turn = turns.acquire().await;
                replica.read_in_slices(|view, budget| count.advance(view.state, view.store, budget)).await
            };
            let _unfinished = timeout(COUNT_TIMEOUT, counting).await;
        }
        let accuracy = match count.result() {
            Removed::Exactly(_) => Accuracy::Exact,
            Removed::About(_) => Accuracy::Estimate,
            Removed::AtMost(_) => Accuracy::UpperBound,
        };
        Ok(Removal { messages: count.messages(), removed: count.result().count(), accuracy })
    };
    Ok(Json(leaders.ask(&origin, &format!("{account}/{name}"), count).await?))
}

impl Edit {
    fn consumers(&self) -> Result<NamedEdits, Refusal> {
        let Some(text) = &self.consumers else { return Ok(NamedEdits::new()) };
        let is_valid =
            |edits: &NamedEdits| edits.values().flatten().flatten().all(|it| subject::is_valid(it.as_bytes()));
        let edits = serde_json::from_str(text).ok().filter(is_valid);
        edits.ok_or_else(|| {
            query::invalid("consumers", text, "a JSON object with a list of filters, or null, for each name")
        })
    }

    fn start(&self, state: &StreamState, consumers: NamedEdits) -> Result<RemovalCount, Refusal> {
        let by_id = consumers.into_iter().map(|(name, filters)| match state.consumers().id_of(&name) {
            Some(id) => Ok((id, filters.map(Filters::new))),
            None => Err(Refusal::not_found(format!("the stream has no consumer {name}"))),
        });
        let edited = by_id.collect::<Result<ConsumerEdits, _>>()?;
        Ok(RemovalCount::new(state, &self.settings(state)?, edited, headwater_host::clock::now()))
    }

    fn settings(&self, state: &StreamState) -> Result<Settings, Refusal> {
        let mut config: StreamConfig = serde_json::from_str(state.config_json())
            .map_err(|why| Refusal::unavailable("no_leader", format!("the stream has no configuration yet: {why}")))?;
        config.retention = self.retention.unwrap_or(config.retention);
        config.discard = self.discard.unwrap_or(config.discard);
        config.discard_new_per_subject = self.discard_new_per_subject.unwrap_or(config.discard_new_per_subject);
        config.max_msgs = self.max_msgs.unwrap_or(config.max_msgs);
        config.max_bytes = self.max_bytes.unwrap_or(config.max_bytes);
        config.max_age = self.max_age.unwrap_or(config.max_age);
        config.max_msgs_per_subject = self.max_msgs_per_subject.unwrap_or(config.max_msgs_per_subject);
        Ok(headwater_replica::config::settings(&config))
    }
}
