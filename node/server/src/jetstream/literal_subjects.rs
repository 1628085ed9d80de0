//! Warns of subjects that are valid, but probably match less than their author means.

use headwater_core::ids::Account;
use headwater_protocol::api::consumer_config::ConsumerConfig;
use headwater_protocol::api::stream_config::StreamConfig;
use headwater_protocol::subject::likely_mistake;

/// Logs one line at most, however many subjects the stream has.
pub(super) fn check_stream(account: &Account, config: &StreamConfig) {
    let origins: Vec<String> = config.mirror.iter().chain(&config.sources).flat_map(|it| it.filters()).collect();
    let transformed =
        config.subject_transform.iter().map(|it| &it.src).chain(config.republish.iter().map(|it| &it.src));
    if let Some(why) = config.subjects.iter().chain(&origins).chain(transformed).find_map(|it| likely_mistake(it)) {
        tracing::warn!(%account, stream = ?config.name, "the subject {why}");
    }
}

/// Ephemeral consumers are too many to log.
pub(super) fn check_consumer(account: &Account, stream: &str, config: &ConsumerConfig) {
    if config.is_durable()
        && let Some(why) = config.filters().into_iter().find_map(likely_mistake)
    {
        tracing::warn!(%account, ?stream, consumer = ?config.name, "the filter {why}");
    }
}
