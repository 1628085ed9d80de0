//! How large a message may be, and how a large one counts against the limits of queues.
//!
//! One message can exceed a queue's whole limit. If it counted in full, the queue would reject every other message
//! until it had left.

use crate::format_level::FormatLevel;

/// The highest `max_payload`.
pub const PAYLOAD_BYTES_MAX: usize = 64 << 20;
/// The highest `max_payload` of builds without format level 4.
pub const OLDER_PAYLOAD_BYTES_MAX: usize = 32 << 20;
/// A message, or a frame around it, is *large* above this size.
pub const LARGE_BYTES: usize = 4 << 20;

/// The bytes of a large message that do not count against a limit that it shares with small ones.
pub const fn excess(bytes: usize) -> usize {
    bytes.saturating_sub(LARGE_BYTES)
}

/// Whether a message of this size needs a higher format level than `level`.
pub fn exceeds_level(bytes: usize, level: FormatLevel) -> bool {
    bytes > OLDER_PAYLOAD_BYTES_MAX && level < FormatLevel::LARGE_MESSAGES
}
