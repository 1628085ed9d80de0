//! Decides which messages a stream still accepts near the limits on memory, account storage and message ids.

use headwater_protocol::headers::HeaderBlock;

use super::{Admission, Publish};
use crate::frame::RecordFlags;
use crate::ids::Timestamp;
use crate::memory::{GroupBudget, Growth, Limit, Pressure};
use crate::stream::image::id_copy_bytes;
use crate::stream::in_flight::Net;
use crate::stream::{FeatureError, PubRefusal, StreamState, stored_len};

/// An idle stream with fewer ids than this keeps them after they expire, which saves a log entry.
const STALE_IDS_MAX: usize = 256;
/// Ids are freed this long after they expire, so that one entry frees many.
const ID_GRACE_NS: u64 = 1_000_000_000;
/// The longest history of a key-value bucket.
const HISTORY_MAX: u64 = 64;
/// A delete marker may exceed a limit on bytes only if its headers and payload fit in this size.
const MARKER_BYTES_MAX: usize = 256;

fn is_key_marker(publish: &Publish<'_>) -> bool {
    matches!(HeaderBlock(publish.headers).get("KV-Operation"), Some(b"DEL" | b"PURGE"))
}

impl Admission {
    /// Makes admission obey `budget`. Without one, it rejects nothing for memory.
    pub fn set_budget(&mut self, budget: GroupBudget) {
        self.budget = Some(budget);
    }

    /// Sets the bytes that the account's storage limit leaves for each replica of the stream. `None` means no limit.
    pub fn set_account_room(&mut self, bytes: Option<u64>) {
        self.account_capacity = bytes;
    }

    /// Rejects an otherwise valid message that would take its account over the limit. Delete markers are exempt,
    /// because they free space.
    pub(super) fn check_account(
        &self,
        state: &StreamState,
        publish: &Publish<'_>,
        flags: RecordFlags,
        net: Net,
    ) -> Result<(), PubRefusal> {
        let Some(capacity) = self.account_capacity else { return Ok(()) };
        let capacity = capacity.saturating_sub(state.consumers().letters().retained_bytes());
        let after = state.totals_for_admission().1.saturating_add_signed(self.in_flight.net.bytes + net.bytes);
        let is_marker =
            publish.headers.len() + publish.payload.len() <= MARKER_BYTES_MAX && self.deletes(state, publish, flags);
        let fits = after.min(self.settings(state).limits.max_bytes.unwrap_or(u64::MAX)) <= capacity;
        if fits || is_marker { Ok(()) } else { Err(PubRefusal::AccountFull) }
    }

    /// Whether the message deletes or purges an existing key, which must be possible in a bucket that is full.
    pub(super) fn is_key_removal(&self, state: &StreamState, publish: &Publish<'_>, flags: RecordFlags) -> bool {
        publish.headers.len() + publish.payload.len() <= MARKER_BYTES_MAX
            && is_key_marker(publish)
            && self.deletes(state, publish, flags)
    }

    pub(super) fn pressure(&self) -> Pressure {
        self.budget.as_ref().map_or(Pressure::Normal, GroupBudget::pressure)
    }

    /// Rejects an otherwise valid message if there is no memory for it.
    pub(super) fn check_growth(
        &self,
        state: &StreamState,
        publish: &Publish<'_>,
        flags: RecordFlags,
    ) -> Result<(), PubRefusal> {
        let Some(budget) = &self.budget else { return Ok(()) };
        let adds_id = flags.has(RecordFlags::HAS_MSG_ID) && self.settings(state).duplicate_window_ns > 0;
        if adds_id && !budget.node().admit_count(Limit::MessageIds, state.dedup().len() + self.in_flight.ids.len()) {
            return Err(FeatureError::MessageIdLimit.into());
        }
        if adds_id {
            // The pressure shows the copies too, but only from the next measurement on.
            let copies = budget.node().copy_bytes() + id_copy_bytes(&self.in_flight.ids);
            if copies > 0 && !budget.node().admit_headroom(Growth::Message, copies) {
                return Err(FeatureError::MemoryLimit.into());
            }
        }
        let pressure = budget.pressure();
        if pressure.admits(Growth::Message) {
            return Ok(());
        }
        // A replacement leaves a gap in the indexes until its block is compacted, so it is rejected under critical
        // pressure. It frees nothing if the evicted message may stay as a held letter.
        let may_replace = pressure < Pressure::Critical && !self.has_failing_target();
        let is_neutral = self.deletes(state, publish, flags) || (may_replace && self.replaces(state, publish));
        if is_neutral && !adds_id && !flags.has(RecordFlags::SCHEDULE) {
            return Ok(());
        }
        budget.node().count_rejection(Growth::Message);
        Err(FeatureError::MemoryLimit.into())
    }

    /// Whether the message is a rollup of stored messages or the delete marker of an existing key.
    fn deletes(&self, state: &StreamState, publish: &Publish<'_>, flags: RecordFlags) -> bool {
        // The bucket's history bounds the number of markers on a key.
        let is_marker = self.settings(state).limits.max_msgs_per_subject.is_some_and(|max| max <= HISTORY_MAX)
            && is_key_marker(publish);
        let deletes_subject = is_marker || flags.has(RecordFlags::ROLLUP_SUBJECT);
        flags.has(RecordFlags::ROLLUP_ALL) || (deletes_subject && state.subjects().get(publish.subject).is_some())
    }

    /// Whether the subject exists and a limit evicts an older message for this one.
    fn replaces(&self, state: &StreamState, publish: &Publish<'_>) -> bool {
        let Some(stored) = state.subjects().get(publish.subject) else { return false };
        let settings = self.settings(state);
        let len = stored_len(settings.storage, publish.subject.len(), publish.headers.len(), publish.payload.len());
        settings.limits.max_msgs_per_subject.is_some_and(|max| stored.len() >= max)
            || settings.limits.max_msgs.is_some_and(|max| state.messages() >= max)
            || settings.limits.max_bytes.is_some_and(|max| state.bytes() + len > max)
    }

    /// Whether expired ids are worth a log entry. They expire by the log's time, which does not advance while the
    /// stream is idle or rejects every message.
    pub(super) fn has_stale_ids(&self, state: &StreamState, now: Timestamp) -> bool {
        let Some(budget) = &self.budget else { return false };
        let ids = state.dedup();
        let is_short =
            budget.pressure() >= Pressure::High || ids.len() >= budget.node().limits().max(Limit::MessageIds);
        let deciding = if is_short { ids.entries().next() } else { ids.entries().next_back() };
        let stale_ns = state.settings().duplicate_window_ns.saturating_add(ID_GRACE_NS);
        (is_short || ids.len() >= STALE_IDS_MAX) && deciding.is_some_and(|entry| now.since_ns(entry.ts) >= stale_ns)
    }
}
