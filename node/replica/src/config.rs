//! Converts a stream's API configuration to what its state machine uses.

use headwater_core::catalog::{StreamEntry, durability_of};
use headwater_core::durability::{Durability, MetadataError};
use headwater_core::ids::StreamSeq;
use headwater_core::stream as core_stream;
use headwater_protocol::api::dead_letters;
use headwater_protocol::api::stream_config::{Discard, Retention, Storage, StreamConfig};
use headwater_protocol::mapping::Mapping;

/// The configuration in a catalog record, or the default one if it cannot be parsed. Use `Catalog::config_in`, which
/// reports that instead.
#[doc(hidden)]
pub fn config_of(entry: &StreamEntry) -> StreamConfig {
    serde_json::from_value(entry.config.clone()).unwrap_or_default()
}

/// `-1` and `0` mean "no limit" in the API.
fn limit(value: i64) -> Option<u64> {
    u64::try_from(value).ok().filter(|v| *v > 0)
}

pub fn settings(config: &StreamConfig) -> core_stream::Settings {
    core_stream::Settings {
        name: config.name.clone(),
        subjects: config.subjects.clone(),
        limits: core_stream::Limits {
            max_msgs: limit(config.max_msgs),
            max_bytes: limit(config.max_bytes),
            max_age_ns: limit(config.max_age),
            max_msg_size: limit(i64::from(config.max_msg_size)),
            max_msgs_per_subject: limit(config.max_msgs_per_subject),
        },
        discard: match config.discard {
            Discard::Old => core_stream::Discard::Old,
            Discard::New => core_stream::Discard::New,
        },
        discard_new_per_subject: config.discard_new_per_subject,
        retention: match config.retention {
            Retention::Limits => core_stream::Retention::Limits,
            Retention::Interest => core_stream::Retention::Interest,
            Retention::WorkQueue => core_stream::Retention::WorkQueue,
        },
        storage: match config.storage {
            Storage::File => core_stream::StorageKind::File,
            Storage::Memory => core_stream::StorageKind::Memory,
        },
        duplicate_window_ns: limit(config.duplicate_window).unwrap_or(0),
        allow_rollup: config.allow_rollup_hdrs,
        allow_msg_ttl: config.allow_msg_ttl,
        allow_atomic: config.allow_atomic,
        allow_batched: config.allow_batched,
        deny_delete: config.deny_delete,
        deny_purge: config.deny_purge,
        no_ack: config.no_ack,
        sealed: config.sealed,
        first_seq: (config.first_seq > 1).then_some(StreamSeq::new(config.first_seq)),
        // A validated mapping fails to parse only if its destination is empty, which turns it off.
        subject_transform: config.subject_transform.as_ref().and_then(|text| Mapping::new(&text.src, &text.dest).ok()),
        republish: config.republish.as_ref().and_then(|rule| {
            let mapping = Mapping::new(&rule.src, &rule.dest).ok()?;
            Some(core_stream::RepublishRule { mapping, headers_only: rule.headers_only })
        }),
        // Whole seconds, as in nats-server.
        marker_ttl_ns: limit(config.subject_delete_marker_ttl / 1_000_000_000 * 1_000_000_000),
        allow_msg_counter: config.allow_msg_counter,
        allow_msg_schedules: config.allow_msg_schedules,
        origins: core_stream::Origin::all(config).map(|origin| origin.id).collect(),
        replaced_sources: Vec::new(),
        dead_letters_from: dead_letters::sources(config).map(str::to_owned).collect(),
        max_held_bytes: dead_letters::max_held_bytes(config),
    }
}

/// The durability that a configuration asks for: `headwater.*` metadata over the defaults, or R1 `persist_mode: async`.
pub fn durability(config: &StreamConfig) -> Result<Durability, MetadataError> {
    durability_of(config)
}
