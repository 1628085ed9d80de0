//! The shares of the memory limit that a restore may take, and what to tell a user whose archive exceeds one.

use headwater_protocol::api::backup::rejected;
use headwater_protocol::api::error::ApiError;

/// The share of the memory limit that an archive's image, or one of its frames, may take.
pub(super) const ADMIN_MEMORY_DIVISOR: u64 = 4;
pub(super) const CLIENT_MEMORY_DIVISOR: u64 = 64;
/// A frame with a large message may take this share instead.
pub(super) const FRAME_MEMORY_DIVISOR: u64 = 8;
const MIB: u64 = 1 << 20;

/// What a restore holds in memory at once.
#[derive(Clone, Copy)]
pub(super) enum Part {
    State,
    Frame,
}

impl Part {
    /// The error for a part of `bytes` that exceeds its share.
    pub(super) fn too_large(self, bytes: u64, is_admin: bool) -> ApiError {
        rejected(self.explain(bytes, is_admin))
    }

    fn explain(self, bytes: u64, is_admin: bool) -> String {
        let (what, for_clients) = match self {
            Self::State => ("the stream's state, with its consumers and held dead letters,", CLIENT_MEMORY_DIVISOR),
            Self::Frame => ("a message", FRAME_MEMORY_DIVISOR),
        };
        let rule = |command: &str, divisor: u64| {
            let needed = bytes.saturating_mul(divisor).div_ceil(MIB);
            format!("`{command}` allows it 1/{divisor} of the node's memory limit, and needs a limit of {needed}MiB")
        };
        let for_admins = rule("headwater backup", ADMIN_MEMORY_DIVISOR);
        if is_admin {
            format!("{what} takes {bytes} bytes; {for_admins}")
        } else {
            format!("{what} takes {bytes} bytes; {}; {for_admins}", rule("nats stream restore", for_clients))
        }
    }
}

/// Why a node with this memory limit would not take such an image from a client.
pub(super) fn unrestorable(image_bytes: u64, memory_limit: u64) -> Option<String> {
    (image_bytes > memory_limit / CLIENT_MEMORY_DIVISOR).then(|| Part::State.explain(image_bytes, false))
}
