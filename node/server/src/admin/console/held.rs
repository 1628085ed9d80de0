//! The dead letters that a stream holds until their targets have stored them.

use headwater_replica::DeadLetterStatus;
use serde::{Deserialize, Serialize};

use super::text;

const TARGETS_SHOWN: usize = 10;

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Held {
    bytes: u64,
    bytes_max: u64,
    is_full: bool,
    /// Those with an error first.
    targets: Vec<Target>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Target {
    stream: String,
    messages: u64,
    error: Option<String>,
}

impl Held {
    /// `None` if the stream holds none.
    pub(super) fn of(status: &DeadLetterStatus) -> Option<Self> {
        if status.targets.is_empty() {
            return None;
        }
        let mut targets: Vec<_> = status.targets.iter().collect();
        targets.sort_by_key(|target| target.error.is_none());
        let targets = targets.into_iter().take(TARGETS_SHOWN).map(|target| Target {
            stream: target.stream.clone(),
            messages: target.messages,
            error: target.error.as_ref().map(text::line),
        });
        Some(Self {
            bytes: status.held_bytes,
            bytes_max: status.max_held_bytes,
            is_full: status.is_full,
            targets: targets.collect(),
        })
    }

    /// Whether a target rejects its letters. Otherwise they are only in transit.
    pub(super) fn is_blocked(&self) -> bool {
        self.targets.iter().any(|target| target.error.is_some())
    }
}
