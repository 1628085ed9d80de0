//! Checks the routes of dead letters against the other streams of their account.

use headwater_core::ids::Account;
use headwater_protocol::api::consumer_settings::DEAD_LETTER_STREAM;
use headwater_protocol::api::error::{self, ApiError};
use headwater_protocol::api::stream_config::StreamConfig;
use headwater_protocol::api::{dead_letters, stream_rules};

use crate::meta::Meta;

/// Whether a stream accepts dead letters from one that exists.
pub(super) fn lists_existing_source(meta: &Meta, account: &Account, config: &StreamConfig) -> bool {
    dead_letters::sources(config).any(|source| meta.stream_id(account, source).is_some())
}

/// Whether both streams count against the same limit of their account.
pub(super) fn share_storage(meta: &Meta, account: &Account, source: &str, target: &str) -> bool {
    let storage = |name: &str| Some(meta.config_named(account, name).ok()??.api.storage);
    storage(source) == storage(target)
}

/// Whether a configuration makes messages pass between this stream and others.
pub(super) fn is_linked(config: &StreamConfig) -> bool {
    config.has_origins() || config.republish.is_some() || dead_letters::sources(config).next().is_some()
}

/// Describes the cycle of dead letters that `config` would be part of, if any.
pub(super) fn letter_cycle(meta: &Meta, account: &Account, config: &StreamConfig) -> Option<String> {
    let all: Vec<_> = meta.read(|c| c.streams_of(account.as_str()).flat_map(|entry| c.config_in(entry)).collect());
    let has_target = |config: &StreamConfig| config.metadata.contains_key(dead_letters::FROM_KEY);
    (has_target(config) || all.iter().any(|other| has_target(&other.api)))
        .then(|| stream_rules::dead_letter_cycle(config, all.iter().map(|other| &other.api)))?
}

/// Checks the dead-letter stream that a consumer of `source` is given. A missing one is checked when letters reach it.
pub(super) fn check_target(meta: &Meta, account: &Account, source: &str, target: &str) -> Result<(), ApiError> {
    let Some(config) = meta.config_named(account, target)? else { return Ok(()) };
    let why = match dead_letters::sources(&config.api).any(|name| name == source) {
        // The source may have been created after a stream that republishes to its subjects.
        true => letter_cycle(meta, account, &config.api),
        false => Some(dead_letters::not_listed(target, source)),
    };
    why.map_or(Ok(()), |why| Err(error::consumer_create(format_args!("{DEAD_LETTER_STREAM}: {why}"))))
}
