//! The stream setting that keeps a `memory` stream's messages and consumers off the disk. It is a metadata key.

use super::error::{self, ApiError};
use super::stream_config::{Storage, StreamConfig};

/// [`ON`] or `false`. A stream without it is stored in files. It cannot change after the stream's creation.
pub const KEY: &str = "headwater.in_memory";
/// The value that turns it on.
pub const ON: &str = "true";

/// Whether the stream lives in memory.
pub fn is_on(config: &StreamConfig) -> bool {
    config.metadata.get(KEY).is_some_and(|value| value == ON)
}

/// Turns it on for a `memory` stream that makes no choice of its own.
pub fn turn_on_by_default(config: &mut StreamConfig) {
    if config.storage == Storage::Memory {
        config.metadata.entry(KEY.to_owned()).or_insert_with(|| ON.to_owned());
    }
}

pub(crate) fn check(config: &StreamConfig) -> Result<(), ApiError> {
    match config.metadata.get(KEY).map(String::as_str) {
        Some(ON) if config.storage != Storage::Memory => {
            Err(error::stream_invalid_config(format_args!("{KEY} needs storage type memory")))
        }
        None | Some(ON | "false") => Ok(()),
        Some(other) => Err(error::stream_invalid_config(format_args!("{KEY} must be true or false, not {other:?}"))),
    }
}
