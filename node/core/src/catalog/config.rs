//! A stream's desired configuration in its parsed form.
//!
//! The catalog replicates a configuration as JSON, and parses it once for its readers. Builds differ in what they can
//! parse, so [`Catalog::apply`] must never decide by the parsed form, and no image contains it.

use std::sync::Arc;

use headwater_protocol::api::error::{self, ApiError};
use headwater_protocol::api::stream_config::{PersistMode, StreamConfig};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Catalog, StreamEntry};
use crate::durability::{Durability, MetadataError, SyncMode};
use crate::ids::StreamId;

/// A configuration that this build understands in full.
#[derive(Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ParsedConfig {
    /// As the JetStream API shows it.
    pub api: StreamConfig,
    /// The durability that it asks for.
    pub durability: Durability,
}

/// A configuration that this build cannot parse, such as one with a newer build's field. Nothing may stand in for it:
/// other limits or another retention policy could remove messages.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the configuration of stream {stream:?} cannot be read: {cause}")]
pub struct UnreadableConfig {
    stream: String,
    cause: Arc<Cause>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Cause {
    #[error("it is not a JSON object")]
    NotAnObject,
    #[error("field {name:?}: {why}")]
    Field { name: String, why: String },
    #[error("field \"metadata\": {0}")]
    Durability(#[from] MetadataError),
}

impl From<UnreadableConfig> for ApiError {
    fn from(why: UnreadableConfig) -> Self {
        error::stream_general(why)
    }
}

/// The durability that a configuration asks for: `headwater.*` metadata over the defaults, or R1 `persist_mode: async`.
#[doc(hidden)]
pub fn durability_of(config: &StreamConfig) -> Result<Durability, MetadataError> {
    let mut base = Durability::default();
    if config.persist_mode == PersistMode::Async {
        base.sync = SyncMode::NoWait;
    }
    base.with_metadata(|key| config.metadata.get(key).map(String::as_str))
}

pub(super) type Parsed = Result<Arc<ParsedConfig>, UnreadableConfig>;

pub(super) fn parse(entry: &StreamEntry) -> Parsed {
    parse_json(&entry.config)
        .map(Arc::new)
        .map_err(|cause| UnreadableConfig { stream: entry.key.name.clone(), cause: Arc::new(cause) })
}

fn parse_json(config: &Value) -> Result<ParsedConfig, Cause> {
    // serde would read an empty array as the default configuration.
    let fields = config.as_object().ok_or(Cause::NotAnObject)?;
    let api = StreamConfig::deserialize(config).map_err(|error| {
        // Most errors do not name their field. Every field is optional, so each can be tried alone.
        let culprit = fields.iter().find(|(name, value)| StreamConfig::deserialize(json!({ *name: value })).is_err());
        let error = error.to_string();
        let why = error.split(", expected one of").next().unwrap_or_default().to_owned();
        Cause::Field { name: culprit.map(|(name, _)| name.clone()).unwrap_or_default(), why }
    })?;
    Ok(ParsedConfig { durability: durability_of(&api)?, api })
}

impl Catalog {
    /// The configuration of a live stream.
    #[doc(hidden)]
    pub fn config(&self, id: StreamId) -> Option<Result<&ParsedConfig, &UnreadableConfig>> {
        self.streams.with_config(&id).map(|(_, config)| config.as_deref())
    }

    /// The configuration in `entry`. It is parsed again only if the stream has changed or gone since `entry` was read.
    #[doc(hidden)]
    pub fn config_in(&self, entry: &StreamEntry) -> Result<Arc<ParsedConfig>, UnreadableConfig> {
        match self.streams.with_config(&entry.id) {
            Some((own, config)) if std::ptr::eq(own, entry) || own.config == entry.config => config.clone(),
            _ => parse(entry),
        }
    }

    /// Whether the stream never replies to publishers, even if the rest of its configuration cannot be read.
    #[doc(hidden)]
    pub fn is_no_ack(&self, id: StreamId) -> bool {
        self.streams.with_config(&id).is_some_and(|(entry, config)| {
            config.as_ref().map_or_else(|_| entry.config["no_ack"] == true, |config| config.api.no_ack)
        })
    }
}
