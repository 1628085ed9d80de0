//! What a restore accepts, whatever the format of its archive.

use std::fmt::Display;

use headwater_core::consumer::UpdateConsumer;
use headwater_core::format_level::FormatLevel;
use headwater_core::frame::Frame;
use headwater_core::message_size::exceeds_level;
use headwater_core::stream::Settings;
use headwater_protocol::api::backup::{RestoreOptions, rejected};
use headwater_protocol::api::consumer_config::ConsumerConfig;
use headwater_protocol::api::consumer_rules::validate_consumer_update;
use headwater_protocol::api::consumer_settings;
use headwater_protocol::api::error::{self, ApiError};
use headwater_protocol::api::limits::check_stream;
use headwater_protocol::api::stream_config::StreamConfig;
use headwater_protocol::subject;
use headwater_replica::config::settings;

use super::Limits;
use crate::jetstream::backup::Caller;
use crate::jetstream::consumers::create::META_OWNER;
use crate::jetstream::convert;

pub(super) struct Rules {
    pub(super) caller: Caller,
    pub(super) options: RestoreOptions,
    pub(super) limits: Limits,
}

impl Rules {
    /// Takes the settings and the configuration of the stream that was backed up, if the archive has them.
    pub(super) fn check_stream(&self, original: Option<(&Settings, &str)>) -> Result<(), ApiError> {
        let config = &self.options.config;
        // The configuration may exceed a limit only where the stream that was backed up already did.
        let old_config: Option<StreamConfig> = original.and_then(|(_, json)| serde_json::from_str(json).ok());
        check_stream(config, old_config.as_ref())?;
        let Some((old, _)) = original else { return Ok(()) };
        let new = settings(config);
        if (old.storage, old.retention, old.allow_msg_counter) != (new.storage, new.retention, new.allow_msg_counter) {
            return Err(rejected("a restore cannot change storage, retention or allow_msg_counter"));
        }
        if (old.allow_msg_ttl && !new.allow_msg_ttl) || (old.allow_msg_schedules && !new.allow_msg_schedules) {
            return Err(rejected("a restore cannot turn off allow_msg_ttl or allow_msg_schedules"));
        }
        Ok(())
    }

    pub(super) fn check_consumers(&self, count: usize, needs_level_4: bool) -> Result<(), ApiError> {
        if count as u64 > self.limits.consumers {
            return Err(error::MAXIMUM_CONSUMERS_LIMIT);
        }
        if needs_level_4 && self.limits.format_level < FormatLevel::ENTRY_RULES {
            return Err(rejected(
                "a consumer whose filter was widened, or that has had an order or dead letters, needs format level 4",
            ));
        }
        Ok(())
    }

    pub(super) fn check_frame(&self, frame: &Frame) -> Result<(), ApiError> {
        let is_too_large = |bytes: usize| exceeds_level(bytes, self.limits.format_level);
        if is_too_large(frame.bytes().len())
            && let Some(record) = frame.records().find(|record| is_too_large(record.payload_len()))
        {
            return Err(rejected(format_args!("message {} is above 32 MiB, which needs format level 4", record.seq)));
        }
        Ok(())
    }

    /// The new stream's settings.
    pub(super) fn settings(&self, original: Option<&Settings>) -> Settings {
        let mut new = settings(&self.options.config);
        // A stream with origins is restored whole, so it still has what its former sources copied.
        if let Some(old) = original
            && self.options.config.has_origins()
            && self.limits.format_level >= FormatLevel::REPLACED_SOURCES
        {
            new.replaced_sources.clone_from(&old.replaced_sources);
        }
        new
    }

    /// A consumer's configuration in the new stream, where it has no owner and shares the stream's replicas.
    pub(super) fn adapt(&self, name: &str, mut config: ConsumerConfig) -> Result<UpdateConsumer, ApiError> {
        let stream = &self.options.config;
        if !subject::is_valid_name(name) || name.len() > subject::NAME_BYTES_MAX {
            return Err(bad_consumer(name, "its name is invalid"));
        }
        if let Some(key) =
            consumer_settings::first_in_use(&config).filter(|_| self.limits.format_level < FormatLevel::WORKER_FEATURES)
        {
            return Err(bad_consumer(name, format_args!("{key} needs format level 4")));
        }
        config.metadata.remove(META_OWNER);
        if config.num_replicas != stream.num_replicas {
            config.num_replicas = 0;
        }
        // The stream may have changed since the consumer was created, and that must not fail a disaster recovery.
        if !self.caller.is_admin {
            // Clients cannot create the implicit consumer of a mirror or source, so only that flag is exempt.
            let sourcing = std::mem::take(&mut config.sourcing);
            // As an update that changes nothing, because `consumer_limits` may have been lowered since.
            let current = config.clone();
            let valid = validate_consumer_update(config, &current, stream, true);
            config = ConsumerConfig { sourcing, ..valid.map_err(|why| bad_consumer(name, why.description))? };
        }
        let config_json = serde_json::to_string(&config).expect("a configuration is plain data");
        name.clone_into(&mut config.name);
        Ok(UpdateConsumer { config: convert::consumer(&config), config_json })
    }
}

pub(super) fn consumer_config(name: &str, json: &str) -> Result<ConsumerConfig, ApiError> {
    serde_json::from_str(json).map_err(|why| bad_consumer(name, why))
}

/// Shortens `why`, which may quote the archive.
pub(super) fn bad_consumer(name: &str, why: impl Display) -> ApiError {
    let why = why.to_string();
    rejected(format_args!("consumer {name:?} cannot be restored: {why:.500}"))
}
