//! Runs the server's own validation on manifests, so that `dev --dry-run` rejects what a node would.
//!
//! Rules that depend on a running cluster are left out: its nodes, tags and remotes, and the streams that it has.

use std::collections::{BTreeMap, HashMap};

use headwater_plan::Desired;
use headwater_plan::consumer::DesiredConsumer;
use headwater_plan::wire::StreamPut;
use headwater_protocol::api::consumer_config::ConsumerConfig;
use headwater_protocol::api::consumer_rules::validate_consumer_config;
use headwater_protocol::api::error::ApiError;
use headwater_protocol::api::stream_config::{Retention, StreamConfig};
use headwater_protocol::api::stream_rules::{Context, check_origins, validate_stream_config};
use headwater_protocol::api::{consumer_settings, dead_letters, limits};
use headwater_protocol::json;
use headwater_protocol::subject::FilterSet;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::keeper::label;

/// The admin API's limit on a request body.
const BODY_BYTES_MAX: usize = 1 << 20;
const ANY_CLUSTER: Context = Context { clustered: true, nodes: usize::MAX, pedantic: false };

/// Why a node would reject a manifest.
#[derive(Debug, thiserror::Error)]
pub(super) enum Rejection {
    #[error("spec: has {bytes} bytes as JSON, and the server accepts at most {BODY_BYTES_MAX}")]
    TooLarge { bytes: usize },
    #[error("spec: {0}")]
    Malformed(json::JsonError),
    #[error("spec: {0}")]
    Invalid(ApiError),
}

/// The configuration that a node would store for this stream, or why it would reject it.
pub(super) fn stream(desired: &Desired) -> Result<StreamConfig, Rejection> {
    let config: StreamConfig = received(desired.new_config().cloned().unwrap_or_default(), desired)?;
    limits::check_stream(&config, None)
        .and_then(|()| validate_stream_config(config, &ANY_CLUSTER))
        .map_err(Rejection::Invalid)
}

/// Checks a consumer's limits. [`DesiredConsumer::new`] has checked the other rules that need no stream.
pub(super) fn consumer(desired: &DesiredConsumer) -> Result<ConsumerConfig, Rejection> {
    let config: ConsumerConfig = received(desired.new_config(), &desired.object)?;
    limits::check_consumer(&config, None).map_err(Rejection::Invalid)?;
    Ok(config)
}

/// Checks mirrors and sources against their origins, and consumers against their streams and dead-letter streams, where
/// those have manifests too. Returns the place and the text of each error.
pub(super) fn together(streams: &[Desired], consumers: &[DesiredConsumer]) -> Vec<(String, String)> {
    let streams: BTreeMap<&str, StreamConfig> =
        streams.iter().filter_map(|desired| Some((desired.name.as_str(), stream(desired).ok()?))).collect();
    let mut errors = Vec::new();
    for (name, config) in &streams {
        if let Err(error) = check_origins(config, |origin| streams.get(origin).cloned()) {
            errors.push((format!("stream {name}"), Rejection::Invalid(error).to_string()));
        }
    }
    let consumers: Vec<(&DesiredConsumer, ConsumerConfig)> =
        consumers.iter().filter_map(|desired| Some((desired, consumer(desired).ok()?))).collect();
    // For each work queue, its consumers' filters and the consumer of each filter.
    let mut queues: HashMap<&str, (FilterSet<'_>, Vec<&str>)> = HashMap::new();
    for (desired, config) in &consumers {
        let place = format!("consumer {}", label(desired));
        let target = config.metadata.get(consumer_settings::DEAD_LETTER_STREAM);
        if let Some(target) = target.and_then(|name| streams.get(name.as_str()))
            && !dead_letters::sources(target).any(|source| source == desired.stream)
        {
            let why = format!("stream {} does not list {} in its deadLettersFrom", target.name, desired.stream);
            errors.push((place.clone(), format!("spec.deadLetterStream: {why}")));
        }
        let Some(stream) = streams.get(desired.stream.as_str()) else { continue };
        if let Err(error) = validate_consumer_config(config.clone(), stream, true) {
            errors.push((place, Rejection::Invalid(error).to_string()));
        } else if stream.retention == Retention::WorkQueue {
            let (taken, owners) = queues.entry(desired.stream.as_str()).or_default();
            let filters = if config.filters().is_empty() { vec![">"] } else { config.filters() };
            if let Some(other) = filters.iter().find_map(|filter| taken.overlapping(filter.as_bytes())) {
                let why = "each message of a work queue may have only one consumer";
                errors.push((place, format!("spec: its filters overlap those of {}; {why}", owners[other])));
            }
            for filter in filters {
                taken.insert(filter.as_bytes());
                owners.push(desired.object.name.as_str());
            }
        }
    }
    errors
}

/// The configuration as a node reads it from the admin request.
fn received<T: DeserializeOwned>(config: Value, desired: &Desired) -> Result<T, Rejection> {
    let put = StreamPut { config, owner: Some(desired.owner.clone()), generation: 0, fence: 0 };
    let bytes = serde_json::to_vec(&put).map_or(0, |body| body.len());
    if bytes > BODY_BYTES_MAX {
        return Err(Rejection::TooLarge { bytes });
    }
    json::from_value(put.config).map_err(Rejection::Malformed)
}
