//! The shares of the memory limit that a restore may take, and what to tell a user whose archive exceeds one.

use std::sync::Arc;

use headwater_core::memory::{Growth, MemoryBudget, NO_MEMORY_FOR_STREAM, Reading};
use headwater_protocol::api::backup::rejected;
use headwater_protocol::api::error::ApiError;
use parking_lot::Mutex;

/// The share of the memory limit that an archive's image, or one of its frames, may take.
pub(super) const ADMIN_MEMORY_DIVISOR: u64 = 4;
pub(super) const CLIENT_MEMORY_DIVISOR: u64 = 64;
/// A frame with a large message may take this share instead.
pub(super) const FRAME_MEMORY_DIVISOR: u64 = 8;
const MIB: u64 = 1 << 20;
const CONSUMERS: &str = "consumers and their unacknowledged messages";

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

/// Keeps restores from decoding more state than the node has memory for. It takes several times its encoded size, and
/// is allocated faster than the node measures its use.
pub(super) struct StateMemory {
    pub(super) budget: Arc<MemoryBudget>,
    /// One restore of the node decodes at a time, so that the next one sees what it has taken.
    pub(super) turn: Arc<Mutex<()>>,
    /// The stream is a target of dead letters, and writes were already rejected. Taking its letters frees memory.
    pub(super) may_use_reserve: bool,
}

/// The part of a state that needs the most headroom.
#[derive(Clone, Copy)]
pub(super) enum Cause {
    Consumers,
    MessageIds,
}

impl StateMemory {
    /// Checks that writes are still accepted with `headroom` more, which `cause` needs. The measured use includes
    /// `uploaded_bytes` that are about to be freed.
    pub(super) fn check_headroom(&self, cause: Cause, headroom: u64, uploaded_bytes: u64) -> Result<(), ApiError> {
        let needed = (self.budget.copy_bytes() + headroom).saturating_sub(uploaded_bytes);
        if headroom == 0 || self.may_use_reserve || self.budget.has_headroom(Growth::Stream, needed) {
            return Ok(());
        }
        let (what, or_else) = match cause {
            Cause::Consumers => (CONSUMERS, ", or restore without consumers"),
            Cause::MessageIds => ("long message ids", ", or restore once their duplicate window has passed"),
        };
        let need = format!("{} MiB of headroom, which would stop all publishes", headroom.div_ceil(MIB));
        Err(self.reject(what, &need, or_else))
    }

    fn reject(&self, what: &str, need: &str, or_else: &str) -> ApiError {
        self.budget.count_rejection(Growth::Stream);
        let (used, limit) = (self.budget.used() / MIB, self.budget.limit() / MIB);
        let description = format!(
            "insufficient memory resources available: the stream's state, such as its {what}, needs {need}; \
             with this restore the node uses {used} of {limit} MiB; raise its memory limit{or_else}"
        );
        ApiError { description: description.into(), ..NO_MEMORY_FOR_STREAM }
    }

    /// Runs `decode`, which keeps `kept_bytes`, if there are `more_bytes` to spare beyond those. Blocking.
    pub(super) fn decode<T>(
        &self,
        kept_bytes: u64,
        more_bytes: u64,
        decode: impl FnOnce() -> T,
    ) -> Result<T, ApiError> {
        let _turn = self.turn.lock();
        if !Reading::of(&self.budget).has_reserve(kept_bytes + more_bytes) {
            let need = format!("{} MiB more", (kept_bytes + more_bytes).div_ceil(MIB));
            return Err(self.reject(CONSUMERS, &need, ""));
        }
        let before = self.budget.used();
        let decoded = decode();
        // A measurement meanwhile has seen only a part.
        self.budget.count_allocation((before + kept_bytes).saturating_sub(self.budget.used()));
        Ok(decoded)
    }
}

/// Why a node with this memory limit would not take such an image from a client.
pub(super) fn unrestorable(image_bytes: u64, memory_limit: u64) -> Option<String> {
    (image_bytes > memory_limit / CLIENT_MEMORY_DIVISOR).then(|| Part::State.explain(image_bytes, false))
}
