//! Sets the stream's time back after a leader with a wrong clock has moved it into the future (ADR 47).

use super::Admission;
use crate::format_level::FormatLevel;
use crate::frame::FrameKind;
use crate::ids::{Ordinal, Timestamp};
use crate::stream::command::BeginBody;
use crate::stream::in_flight::Removal;
use crate::stream::{Records, StreamState};

/// How far the stream's time may stay ahead of the leader's clock. A mirror tolerates the same skew.
const AHEAD_NS_MAX: u64 = 5_000_000_000;

impl Admission {
    /// Call this before assigning a timestamp.
    #[inline]
    pub(super) fn rewind_if_ahead(&mut self, state: &StreamState, records: &dyn Records, now: Timestamp) {
        if self.is_ahead(now) {
            self.rewind(state, records, now);
        }
    }

    /// Whether a rewind must wait for the newest message to be loaded. Publishes wait too, or they would get timestamps
    /// in the future.
    #[inline]
    pub(super) fn rewind_needs_read(&self, state: &StreamState, records: &dyn Records, now: Timestamp) -> bool {
        self.is_ahead(now)
            && !state.is_applying()
            && state.last_live_up_to(state.last_seq()).is_some_and(|seq| !records.is_ready(seq))
    }

    fn is_ahead(&self, now: Timestamp) -> bool {
        self.last_ts.since_ns(now) > AHEAD_NS_MAX && self.format_level >= FormatLevel::TIME_REWINDS
    }

    /// Live messages keep their timestamps, which must stay ordered, so this rewinds only if none of them is in the
    /// future.
    #[cold]
    fn rewind(&mut self, state: &StreamState, records: &dyn Records, now: Timestamp) {
        if self.halted || state.is_removed() || self.in_flight.stream_removal.is_some() {
            return;
        }
        let Some(newest) = self.newest_time(state, records).filter(|ts| ts.since_ns(now) <= AHEAD_NS_MAX) else {
            return;
        };
        let to = now.max(newest);
        self.seal_open();
        self.last_ts = to;
        self.copies.rewind(to);
        self.timers.rewind();
        let after = BeginBody { after_term: self.term, after_ordinal: Ordinal::new(self.next_ordinal.get() - 1) };
        self.push_command(FrameKind::Begin, &after.encode_rewinding(to)).expect("24 bytes fit a frame");
    }

    /// The time of the newest message that is live once everything in flight is applied. `None` if it is not known.
    fn newest_time(&self, state: &StreamState, records: &dyn Records) -> Option<Timestamp> {
        let empties = |removal: &Removal| match removal {
            Removal::Purge(purge) => purge.up_to_last >= self.last_seq && purge.is_total(),
            _ => false,
        };
        if self.in_flight.removals.iter().any(|(_, removal)| empties(removal)) {
            return Some(Timestamp::ZERO);
        }
        if state.is_applying() || self.last_seq != state.last_seq() {
            return None;
        }
        match state.last_live_up_to(self.last_seq) {
            Some(seq) => records.is_ready(seq).then(|| state.time_of(seq, records)),
            None => Some(Timestamp::ZERO),
        }
    }
}
