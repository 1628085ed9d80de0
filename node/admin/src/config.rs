//! What planners read from a stream's JetStream configuration.

use headwater_protocol::api::backup::{META_RESTORE, META_RESTORED_FROM};
use headwater_protocol::api::in_memory;
use headwater_protocol::api::stream_config::StreamSource;
#[doc(hidden)]
pub use headwater_protocol::api::{dead_letters, linearizable_reads, replay_limit};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::duration::GoDuration;

/// Stream metadata key of `allowAsyncFlush`; `true` or `false`.
pub const META_ALLOW_ASYNC_FLUSH: &str = "headwater.allow_async_flush";

/// Stream metadata key of `syncMode`; `always`, `interval` or `noWait`.
pub const META_SYNC_MODE: &str = "headwater.sync_mode";

/// Stream metadata key of `syncInterval`; a Go duration.
pub const META_SYNC_INTERVAL: &str = "headwater.sync_interval";

/// `memory` is also stored in files, unless the nodes have `HEADWATER_MEMORY_STREAMS=memory`. Immutable. Default: file.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
pub enum Storage {
    #[default]
    File,
    Memory,
}

/// When a publish is acknowledged. `always`: a quorum has fsynced it. `interval`: a quorum has written it, and fsync
/// runs every `syncInterval`. `noWait`: a quorum has it in memory. Default: always.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[serde(rename_all = "camelCase")]
pub enum SyncMode {
    #[default]
    Always,
    Interval,
    NoWait,
}

impl SyncMode {
    /// The spelling used in manifests, stream metadata and status.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Always => "always",
            Self::Interval => "interval",
            Self::NoWait => "noWait",
        }
    }
}

impl std::fmt::Display for SyncMode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.as_str())
    }
}

/// One key that differs between the server's configuration and the desired one.
#[derive(Clone, Debug, PartialEq)]
pub struct FieldChange {
    /// Key in the JetStream configuration; metadata keys as `metadata.<key>`.
    pub field: String,
    /// The server's value; null if absent.
    pub from: Value,
    /// The wanted value; null to remove.
    pub to: Value,
}

impl FieldChange {
    /// Whether the server cannot make this change to an existing stream. `wanted` is the whole new configuration.
    pub fn is_impossible(&self, wanted: &Value) -> bool {
        match self.field.as_str() {
            "storage" | "first_seq" | "allow_msg_counter" => true,
            "mirror" => !self.to.is_null(),
            "retention" => self.from == "workqueue" || self.to == "workqueue",
            // A rollup purges, so no stream has both.
            "allow_rollup_hdrs" | "deny_purge"
                if wanted["allow_rollup_hdrs"] == true && wanted["deny_purge"] == true =>
            {
                true
            }
            "deny_delete" | "deny_purge" | "allow_msg_ttl" | "allow_msg_schedules" => self.to == false,
            "allow_rollup_hdrs" => self.to == false && requires_rollup(wanted),
            _ => false,
        }
    }
}

/// `syncMode` of a JetStream configuration. Without the key it is `always`, or `noWait` with the async persist mode.
pub fn sync_mode(config: &Value) -> SyncMode {
    match metadata_text(config, META_SYNC_MODE) {
        Some("interval") => SyncMode::Interval,
        Some("noWait") => SyncMode::NoWait,
        None if has_implied_sync_mode(config) => SyncMode::NoWait,
        _ => SyncMode::Always,
    }
}

/// Whether the sync mode follows from `persist_mode: async` alone.
#[doc(hidden)]
pub fn has_implied_sync_mode(config: &Value) -> bool {
    config["persist_mode"] == "async" && metadata_text(config, META_SYNC_MODE).is_none()
}

/// `syncInterval` of a JetStream configuration, in milliseconds.
pub fn sync_interval_ms(config: &Value) -> Option<u64> {
    metadata_text(config, META_SYNC_INTERVAL)
        .and_then(|text| text.parse::<GoDuration>().ok())
        .map(GoDuration::as_millis)
}

/// `allowAsyncFlush` of a JetStream configuration; true where the key is absent.
pub fn allow_async_flush(config: &Value) -> bool {
    metadata_text(config, META_ALLOW_ASYNC_FLUSH) != Some("false")
}

/// Whether the stream lives in memory, where its durability settings have no effect.
#[doc(hidden)]
pub fn is_in_memory(config: &Value) -> bool {
    metadata_text(config, in_memory::KEY) == Some(in_memory::ON)
}

/// The backup that a stream came from.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoredFrom<'a> {
    Backup {
        id: &'a str,
        started: &'a str,
    },
    /// The restore ended at a time or a sequence, or was made by a release up to 0.2.0.
    Unknown,
}

/// `None` unless a restore with a restore id has created the stream.
#[doc(hidden)]
pub fn restored_from(config: &Value) -> Option<RestoredFrom<'_>> {
    metadata_text(config, META_RESTORE)?;
    let backup = metadata_text(config, META_RESTORED_FROM).and_then(|text| text.split_once(' '));
    Some(backup.map_or(RestoredFrom::Unknown, |(id, started)| RestoredFrom::Backup { id, started }))
}

fn metadata_text<'a>(config: &'a Value, key: &str) -> Option<&'a str> {
    config.get("metadata")?.get(key)?.as_str()
}

/// Whether the stream leaves a marker when a subject's last message expires.
pub fn has_delete_markers(config: &Value) -> bool {
    config["subject_delete_marker_ttl"].as_i64().is_some_and(|ttl| ttl > 0)
}

/// Whether the server turns `allow_rollup_hdrs` on in this configuration, whatever was requested.
pub fn requires_rollup(config: &Value) -> bool {
    (has_delete_markers(config) || config["allow_msg_schedules"] == true) && config["sealed"] != true
}

/// A mirror or source in a form that is equal whenever the meaning is. Any other value is returned as it is.
pub fn canonical_origin(origin: &Value) -> Value {
    let Ok(mut origin) = StreamSource::deserialize(origin) else { return origin.clone() };
    for transform in origin.subject_transforms.iter_mut().filter(|transform| transform.src.is_empty()) {
        transform.src.push('>');
    }
    if let Some(external) = &mut origin.external {
        external.deliver.clear();
    }
    serde_json::json!(origin)
}

/// Where a stream with this configuration keeps its messages.
pub fn storage(config: &Value) -> Storage {
    match config.get("storage").and_then(Value::as_str) {
        Some("memory") => Storage::Memory,
        _ => Storage::File,
    }
}
