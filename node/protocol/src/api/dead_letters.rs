//! The stream settings and the headers of *dead letters*: copies of messages that a consumer has given up or missed.
//! The settings are metadata keys. In an update, an absent key means "unchanged" and an empty value removes it.

use super::error::{self, ApiError};
use super::stream_config::StreamConfig;
use crate::subject;

/// On a target: the streams whose consumers may send it dead letters, separated by commas.
pub const FROM_KEY: &str = "headwater.dead_letters_from";
/// On a source: the bytes of dead letters that it holds for their targets before it rejects publishes.
pub const MAX_HELD_KEY: &str = "headwater.dead_letter_max_held_bytes";
/// Replicas apply entries by this value, so changing it needs a new format level.
pub const HELD_BYTES_DEFAULT: u64 = 8 << 20;
/// The lowest value of [`MAX_HELD_KEY`].
pub const HELD_BYTES_MIN: u64 = 1 << 10;
/// Held letters are in memory and in every checkpoint.
pub const HELD_BYTES_MAX: u64 = 64 << 20;
const FROM_BYTES_MAX: usize = 64 << 10;

/// The headers that a dead letter has after those of its message.
pub mod header {
    /// What their names start with.
    pub const PREFIX: &str = "Headwater-Dead-Letter-";
    /// The stream that stored the message.
    pub const STREAM: &str = "Headwater-Dead-Letter-Stream";
    /// The consumer that did not process it.
    pub const CONSUMER: &str = "Headwater-Dead-Letter-Consumer";
    /// Its sequence in that stream.
    pub const SEQUENCE: &str = "Headwater-Dead-Letter-Sequence";
    /// When that stream stored it, in RFC 3339.
    pub const TIME: &str = "Headwater-Dead-Letter-Time";
    /// How often the consumer delivered it.
    pub const DELIVERIES: &str = "Headwater-Dead-Letter-Deliveries";
    /// `max_deliver`, `terminated`, `expired`, `max_msgs`, `max_bytes` or `max_msgs_per_subject`.
    pub const REASON: &str = "Headwater-Dead-Letter-Reason";
    /// The reason that a client gave when it terminated the message.
    pub const DETAIL: &str = "Headwater-Dead-Letter-Detail";
    /// `true` if the message's headers and payload were unreadable.
    pub const DAMAGED: &str = "Headwater-Dead-Letter-Damaged";
    /// The position by which the target recognizes a repeat. It is always the last header.
    pub const POSITION: &str = "Headwater-Dead-Letter-Position";
}

/// The streams that may send dead letters to this one.
pub fn sources(config: &StreamConfig) -> impl Iterator<Item = &str> {
    config.metadata.get(FROM_KEY).into_iter().flat_map(|names| names.split(',')).map(str::trim)
}

/// The limit that the stream sets on its held letters, if any.
pub fn max_held_bytes(config: &StreamConfig) -> Option<u64> {
    config.metadata.get(MAX_HELD_KEY)?.parse().ok().filter(|bytes| (HELD_BYTES_MIN..=HELD_BYTES_MAX).contains(bytes))
}

/// Why `target` takes no dead letters from `source`, and how to change that.
pub fn not_listed(target: &str, source: &str) -> String {
    format!("stream {target:?} takes no dead letters from {source:?}: add that name to its metadata key {FROM_KEY}")
}

/// Whether a setting can hold this stream name.
pub(crate) fn is_stream_name(name: &str) -> bool {
    subject::is_valid_name(name) && name.len() <= subject::NAME_BYTES_MAX && !name.contains([',', '/', '\\'])
}

/// Rejects invalid settings, and removes empty ones.
pub(crate) fn normalize(config: &mut StreamConfig) -> Result<(), ApiError> {
    config.metadata.retain(|key, value| !(value.is_empty() && [FROM_KEY, MAX_HELD_KEY].contains(&key.as_str())));
    problem(config).map_or(Ok(()), |why| Err(error::stream_invalid_config(why)))
}

fn problem(config: &StreamConfig) -> Option<String> {
    if let Some(value) = config.metadata.get(MAX_HELD_KEY).filter(|_| max_held_bytes(config).is_none()) {
        let range = format!("from {HELD_BYTES_MIN} to {HELD_BYTES_MAX}");
        return Some(format!("{MAX_HELD_KEY} must be a number of bytes {range}, not {value:?}"));
    }
    let why = if config.metadata.get(FROM_KEY)?.len() > FROM_BYTES_MAX {
        format!("is longer than {FROM_BYTES_MAX} bytes")
    } else if let Some(name) = sources(config).find(|name| !is_stream_name(name)) {
        format!("must list stream names separated by commas, and {name:?} is not one")
    } else if sources(config).any(|name| name == config.name) {
        "forms a cycle: it names the stream itself".to_owned()
    } else if config.mirror.is_some() || config.allow_msg_counter {
        "can not be set on a mirror or a counter stream".to_owned()
    } else {
        return None;
    };
    Some(format!("{FROM_KEY} {why}"))
}
