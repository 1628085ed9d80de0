//! Paces the publishers of a stream that is full of dead letters (ADR 77).
//!
//! They are rejected only if the letters for failing targets alone fill the stream. Otherwise they wait, and each batch
//! that a target stores gives them *credit* for fewer bytes than it has freed. So they continue while a backlog drains,
//! and cannot outrun the target.

use std::collections::BTreeSet;

use super::{Admission, Publish};
use crate::consumer::letters::{LETTER_OVERHEAD, LetterQueue};
use crate::consumer::{ConsumerOp, decode_ops};
use crate::format_level::FormatLevel;
use crate::frame::RecordFlags;
use crate::ids::Ordinal;
use crate::stream::{FeatureError, PubRefusal, StreamState};

#[derive(Debug, Default)]
pub(super) struct Pacing {
    /// The targets that did not store their last batch.
    failing: BTreeSet<String>,
    /// The bytes that may still be admitted while the stream is full. The last message can overdraw it.
    credit: i64,
    /// Below level 5, the last entry that terminates or exhausts a message of a consumer with a target.
    last_letters: Option<Ordinal>,
}

impl Admission {
    /// Records that `target` has not stored its next letter.
    #[doc(hidden)]
    pub fn target_failed(&mut self, target: &str) {
        self.pacing.failing.insert(target.to_owned());
    }

    /// Records that `target` has stored letters of this size, which `state` no longer holds.
    #[doc(hidden)]
    pub fn target_stored(&mut self, state: &StreamState, target: &str, bytes: u64) {
        self.pacing.failing.remove(target);
        let earned = bytes / (2 * state.consumers().letters_per_message().max(1) as u64);
        self.pacing.credit = if !self.rollups_copy(state) && state.is_full_of_letters() {
            self.pacing.credit.min(0).saturating_add_unsigned(earned)
        } else {
            0
        };
    }

    /// Below level 5, one rollup could make a replica copy the whole backlog.
    fn rollups_copy(&self, state: &StreamState) -> bool {
        self.format_level < FormatLevel::FIVE && self.settings(state).allow_rollup
    }

    pub(super) fn note_letters(&mut self, state: &StreamState, ordinal: Ordinal, body: &[u8]) {
        let makes_letters = |op: &ConsumerOp| match op {
            ConsumerOp::Term { id, .. } | ConsumerOp::Exhausted { id, .. } => {
                state.consumers().get(*id).is_some_and(|consumer| consumer.config().dead_letter_stream.is_some())
            }
            _ => false,
        };
        if self.format_level < FormatLevel::FIVE
            && state.consumers().letters_per_message() > 0
            && decode_ops(body).is_ok_and(|ops| ops.iter().any(makes_letters))
        {
            self.pacing.last_letters = Some(ordinal);
        }
    }

    /// Whether, below level 5, an entry in flight makes letters. What a removal would copy is not known until then.
    #[doc(hidden)]
    #[inline]
    pub fn has_letters_in_flight(&self) -> bool {
        self.pacing.last_letters.is_some_and(|last| self.in_flight.pending.front().is_some_and(|it| it.ordinal <= last))
    }

    /// Whether the caller must hold messages back until a target has stored letters, or has failed to. Messages that
    /// may be rollups also wait for the letters in flight.
    #[doc(hidden)]
    #[inline]
    pub fn waits_for_letters(&self, state: &StreamState) -> bool {
        (state.is_full_of_letters() && self.pacing.credit <= 0 && !self.is_stalled(state))
            || (self.has_letters_in_flight() && self.rollups_copy(state))
    }

    pub(super) fn has_failing_target(&self) -> bool {
        !self.pacing.failing.is_empty()
    }

    fn is_stalled(&self, state: &StreamState) -> bool {
        let queues = self.pacing.failing.iter().filter_map(|target| state.consumers().letters().queue(target));
        queues.map(LetterQueue::bytes).sum::<u64>() >= state.max_held_bytes()
    }

    pub(super) fn check_held_letters(&self, state: &StreamState, flags: RecordFlags) -> Result<(), PubRefusal> {
        // A rollup gets here without its wait if too many publishes are waiting.
        let copies_too_much = || {
            flags.bits() & RecordFlags::ROLLUPS != 0
                && self.rollups_copy(state)
                && state.consumers().letters().bytes() > state.max_copied_bytes()
        };
        if state.is_full_of_letters() && (self.is_stalled(state) || copies_too_much()) {
            Err(FeatureError::HeldLetters.into())
        } else {
            Ok(())
        }
    }

    pub(super) fn spend_credit(&mut self, state: &StreamState, stored: &Publish<'_>) {
        if state.is_full_of_letters() {
            let bytes = (stored.subject.len() + stored.headers.len() + stored.payload.len()) as u64;
            self.pacing.credit = self.pacing.credit.saturating_sub_unsigned(LETTER_OVERHEAD + bytes);
        }
    }
}
