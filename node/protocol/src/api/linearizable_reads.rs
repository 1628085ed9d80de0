//! The stream setting that makes direct gets linearizable on every node. It is a metadata key.

use super::error::{self, ApiError};
use super::stream_config::StreamConfig;

/// [`ON`], or `false` or an empty value to turn it off. An absent key means "unchanged".
pub const KEY: &str = "headwater.linearizable_reads";
/// The only value that is stored.
pub const ON: &str = "true";

/// Whether the stream's direct gets are linearizable.
pub fn is_on(config: &StreamConfig) -> bool {
    config.metadata.get(KEY).is_some_and(|value| value == ON)
}

/// Rejects an invalid value, and removes one that turns the setting off.
pub(crate) fn normalize(config: &mut StreamConfig) -> Result<(), ApiError> {
    match config.metadata.get(KEY).map(String::as_str) {
        None | Some(ON) => {}
        Some("" | "false") => drop(config.metadata.remove(KEY)),
        Some(other) => {
            return Err(error::stream_invalid_config(format_args!("{KEY} must be true or false, not {other:?}")));
        }
    }
    Ok(())
}
