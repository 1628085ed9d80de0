//! The stream setting that limits how much a replica replays after a crash. It is a metadata key.

use super::error::{self, ApiError};
use super::stream_config::StreamConfig;

/// A number of bytes in decimal. An absent key means "unchanged", so [`NONE`] removes the limit.
pub const KEY: &str = "headwater.max_replay_bytes";
/// The value that removes the limit. It is never stored.
pub const NONE: &str = "0";
/// The lowest limit. A lower one would take a checkpoint, with its fsyncs, for every few messages.
pub const BYTES_MIN: u64 = 1 << 20;

/// The limit that a value of [`KEY`] sets, if it sets one.
pub fn parse(value: &str) -> Option<u64> {
    value.parse().ok().filter(|bytes| *bytes >= BYTES_MIN)
}

/// Rejects an invalid limit, and removes [`NONE`].
pub(crate) fn normalize(config: &mut StreamConfig) -> Result<(), ApiError> {
    let Some(value) = config.metadata.remove(KEY).filter(|value| value != NONE) else { return Ok(()) };
    let Some(bytes) = parse(&value) else {
        return Err(error::stream_invalid_config(format_args!(
            "{KEY} must be a number of bytes, at least {BYTES_MIN}, or {NONE} for no limit, not {value:?}"
        )));
    };
    config.metadata.insert(KEY.to_owned(), bytes.to_string());
    Ok(())
}
