//! Paces the publishers of a stream that is full of dead letters (ADR 77).
//!
//! They are rejected only if the letters for failing targets alone fill the stream. Otherwise they wait, and each batch
//! that a target stores gives them *credit* for fewer bytes than it has freed. So they continue while a backlog drains,
//! and cannot outrun the target.

use std::collections::{BTreeSet, VecDeque};

use super::{Admission, Publish};
use crate::consumer::ConsumerOp;
use crate::consumer::letters::{LETTER_OVERHEAD, LetterQueue};
use crate::format_level::FormatLevel;
use crate::frame::RecordFlags;
use crate::ids::Ordinal;
use crate::stream::{FeatureError, PubRefusal, Records, StreamState};

#[derive(Debug, Default)]
pub(super) struct Pacing {
    /// The targets that did not store their last batch.
    failing: BTreeSet<String>,
    /// The bytes that may still be admitted while the stream is full. The last message can overdraw it.
    credit: i64,
    /// Below level 5, the recent entries that make letters, with the estimated size of those.
    expected: VecDeque<(Ordinal, u64)>,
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
        self.format_level < FormatLevel::RETAINED_LETTERS && self.settings(state).allow_rollup
    }

    /// Estimates the size of the letters that these operations make. It is 0 from level 5, where nothing needs it.
    #[doc(hidden)]
    pub fn estimate_letters(&self, state: &StreamState, records: &dyn Records, ops: &[ConsumerOp]) -> u64 {
        if self.format_level >= FormatLevel::RETAINED_LETTERS {
            return 0;
        }
        let has_target = |id| state.consumers().get(id).is_some_and(|it| it.config().dead_letter_stream.is_some());
        let runs = ops.iter().flat_map(|op| match op {
            ConsumerOp::Term { id, runs } | ConsumerOp::Exhausted { id, runs } if has_target(*id) => runs.as_slice(),
            _ => &[],
        });
        // The store knows the size of a large message without a read.
        let mean = state.bytes() / state.messages().max(1);
        let len = |seq| records.resident_outline(seq).map_or(mean, |it| (it.headers_len + it.payload_len) as u64);
        runs.flat_map(|run| run.iter()).map(|seq| LETTER_OVERHEAD + len(seq)).sum()
    }

    /// Records the [estimate](Self::estimate_letters) for an entry that was just proposed.
    #[doc(hidden)]
    pub fn expect_letters(&mut self, ordinal: Ordinal, bytes: u64) {
        if bytes > 0 {
            let oldest = self.in_flight.pending.front().map_or(ordinal, |entry| entry.ordinal);
            while self.pacing.expected.pop_front_if(|(earlier, _)| *earlier < oldest).is_some() {}
            self.pacing.expected.push_back((ordinal, bytes));
        }
    }

    /// Below level 5, the estimated size of the letters that the entries in flight make.
    #[doc(hidden)]
    pub fn letter_bytes_in_flight(&self) -> u64 {
        let Some(oldest) = self.in_flight.pending.front() else { return 0 };
        let newest_first = self.pacing.expected.iter().rev();
        newest_first.take_while(|(ordinal, _)| *ordinal >= oldest.ordinal).map(|(_, bytes)| bytes).sum()
    }

    /// Whether a rollup that is admitted now could make the replicas copy too many letters.
    fn is_rollup_unsafe(&self, state: &StreamState) -> bool {
        self.rollups_copy(state)
            && state.consumers().letters().bytes() + self.letter_bytes_in_flight() > state.max_copied_bytes()
    }

    /// Whether the caller must hold messages back until a target has stored letters, or has failed to.
    #[doc(hidden)]
    #[inline]
    pub fn waits_for_letters(&self, state: &StreamState) -> bool {
        if state.is_full_of_letters() {
            self.pacing.credit <= 0 && !self.is_stalled(state)
        } else {
            self.is_rollup_unsafe(state)
        }
    }

    pub(super) fn has_failing_target(&self) -> bool {
        !self.pacing.failing.is_empty()
    }

    fn is_stalled(&self, state: &StreamState) -> bool {
        let queues = self.pacing.failing.iter().filter_map(|target| state.consumers().letters().queue(target));
        queues.map(LetterQueue::bytes).sum::<u64>() >= state.max_held_bytes()
    }

    /// The failing targets in the order of their names, if their letters make the stream reject publishes. Otherwise
    /// none.
    #[doc(hidden)]
    pub fn blocking_targets(&self, state: &StreamState) -> Vec<&str> {
        if !self.is_stalled(state) {
            return Vec::new();
        }
        let failing = self.pacing.failing.iter().map(String::as_str);
        failing.filter(|target| state.consumers().letters().queue(target).is_some()).collect()
    }

    pub(super) fn check_held_letters(&self, state: &StreamState, flags: RecordFlags) -> Result<(), PubRefusal> {
        // A rollup gets here without its wait if too many publishes are waiting.
        let copies_too_much = flags.bits() & RecordFlags::ROLLUPS != 0 && self.is_rollup_unsafe(state);
        if copies_too_much || (state.is_full_of_letters() && self.is_stalled(state)) {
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
