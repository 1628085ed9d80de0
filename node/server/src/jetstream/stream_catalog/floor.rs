//! Rejects what `--min-sync-mode` and `--min-replicas` forbid, in a client's terms.

use headwater_admin::floor::{Floor, Shortfall, Strength};
use headwater_core::durability::SYNC_MODE_KEY;
use headwater_protocol::api::error::{self, ApiError};
use headwater_protocol::api::in_memory;
use headwater_protocol::api::stream_config::StreamConfig;

pub(crate) fn strength(config: &StreamConfig) -> Strength {
    Strength::of(&serde_json::to_value(config).expect("a configuration is plain data"))
}

/// Checks a new stream, or a change from `current`.
pub(super) fn check(floor: Floor, current: Option<&StreamConfig>, next: &StreamConfig) -> Result<(), ApiError> {
    if floor == Floor::default() {
        return Ok(());
    }
    let reasons: Vec<String> = floor.forbids(current.map(strength), strength(next)).map(explain).collect();
    if reasons.is_empty() { Ok(()) } else { Err(error::stream_invalid_config(reasons.join("; "))) }
}

pub(crate) fn explain(shortfall: Shortfall) -> String {
    match shortfall {
        Shortfall::SyncMode { has, floor } => {
            format!(
                "sync mode {has} is below the server's min-sync-mode {floor}: set metadata {SYNC_MODE_KEY} to {floor}"
            )
        }
        Shortfall::InMemory { floor } => format!(
            "an in-memory stream is below the server's min-sync-mode {floor}: use file storage, or set metadata {} to false",
            in_memory::KEY
        ),
        Shortfall::Replicas { has, floor } => {
            format!(
                "replica count {has} is below the server's min-replicas {floor}: set num_replicas to {floor} or more"
            )
        }
    }
}
