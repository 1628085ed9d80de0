//! Queries over a stream's live messages.

mod gaps;
pub(super) mod scan;
pub(super) mod search;

use std::ops::RangeInclusive;

use headwater_protocol::subject;
use roaring::RoaringTreemap;

use super::state::{StreamState, Summary};
use super::{Cursor, FRAME_COUNT_MAX, Live, Load, Records};
use crate::budget::Budget;
use crate::ids::{StreamSeq, Timestamp};
use crate::seq_set::SeqSet;
use crate::subject_index::{Selection, is_everything};

impl Live for StreamState {
    fn includes(&self, seq: StreamSeq) -> bool {
        self.is_live(seq)
    }

    fn live_count(&self, seqs: RangeInclusive<StreamSeq>) -> u64 {
        let (first, last) = (self.first_seq.max(*seqs.start()), self.last_seq.min(*seqs.end()));
        if self.messages == 0 || first > last {
            return 0;
        }
        // Every checkpoint calls this for every block, so its cost must depend on the range and not on all removals.
        last.get() + 1 - first.get() - self.deleted.range_cardinality(first.get()..=last.get())
    }

    fn live_seqs(&self, seqs: RangeInclusive<StreamSeq>) -> SeqSet {
        let (first, last) = (self.first_seq.max(*seqs.start()), self.last_seq.min(*seqs.end()));
        let mut live = RoaringTreemap::new();
        if self.messages > 0 && first <= last {
            live.insert_range(first.get()..=last.get());
            live -= &self.deleted;
        }
        SeqSet::Many(Box::new(live))
    }

    fn retained(&self, seqs: RangeInclusive<StreamSeq>) -> Vec<StreamSeq> {
        self.consumers.letters.retained_in(&seqs)
    }
}

/// Counters as stream info shows them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamCounts {
    /// Live messages.
    pub messages: u64,
    /// Their bytes.
    pub bytes: u64,
    /// First sequence. As in nats-server, it is zero for a stream that never stored anything, unless that was restored
    /// from a backup of nats-server.
    pub first_seq: u64,
    /// Last sequence.
    pub last_seq: u64,
    /// Subjects with live messages.
    pub num_subjects: u64,
    /// Removed sequences between first and last.
    pub num_deleted: u64,
    /// Time of the last stored message.
    pub last_ts: Timestamp,
}

impl StreamState {
    /// Whether the filters are known to cover every live message, so that a query can ignore them.
    pub(super) fn is_covered_by<F: AsRef<[u8]>>(&self, filters: &[F]) -> bool {
        filters.is_empty()
            || filters.iter().any(|filter| is_everything(filter.as_ref()))
            || self.subjects.is_covered_by(filters)
    }

    /// Counters as stream info shows them.
    pub fn counts(&self) -> StreamCounts {
        let Summary { first_seq, last_seq, messages, bytes, subjects, last_ts, .. } = self.summary();
        let is_new = last_seq == StreamSeq::ZERO && self.restored_from != Some(Cursor::default());
        StreamCounts {
            messages,
            bytes,
            first_seq: if is_new { 0 } else { first_seq.get() },
            last_seq: last_seq.get(),
            num_subjects: subjects,
            num_deleted: (last_seq.get() + 1).saturating_sub(first_seq.get() + messages),
            last_ts,
        }
    }

    /// An estimate, in [`Budget`] units, of the most that a search or count of the matches from `from` on costs. A
    /// query that exceeds a slice should use [`select`](Self::select).
    pub fn query_cost<F: AsRef<[u8]>>(&self, filters: &[F], from: StreamSeq) -> u64 {
        if self.is_cold(filters, from) {
            return u64::MAX;
        }
        let seqs = from.max(self.first_seq).get()..self.last_seq.get() + 1;
        // The common cases need no plan: one literal subject, or a reader at the end of the stream.
        let is_plain = filters.len() <= 1 && !filters.iter().any(|filter| subject::has_wildcards(filter.as_ref()));
        if is_plain || seqs.end.saturating_sub(seqs.start) <= 16 {
            return 1;
        }
        self.subjects.query_cost(filters, seqs)
    }

    /// Runs one slice of a selection. The last slice returns the selected messages that are live then.
    pub fn select(&self, selection: &mut Selection, budget: &mut Budget) -> Option<RoaringTreemap> {
        let mut found = self.advance_selection(selection, Load::Start, budget, |_, _, _| true).ok()?;
        found.remove_range(..self.first_seq.get());
        found -= &self.deleted;
        Some(found)
    }

    /// The lowest live message at or above `from`.
    pub fn next_live(&self, from: StreamSeq) -> Option<StreamSeq> {
        if self.messages == 0 || from > self.last_seq {
            return None;
        }
        let next = StreamSeq::new(gaps::next_absent(&self.deleted, from.max(self.first_seq).get()));
        (next <= self.last_seq).then_some(next)
    }

    /// How many live messages are at or below `seq`.
    pub fn live_count_up_to(&self, seq: StreamSeq) -> u64 {
        let seq = seq.min(self.last_seq);
        if self.messages == 0 || seq < self.first_seq {
            return 0;
        }
        // Counting costs in proportion to the range, and most readers are near one end.
        if seq.get() - self.first_seq.get() < self.last_seq.get() - seq.get() {
            self.live_count(self.first_seq..=seq)
        } else {
            self.messages - self.live_count(seq.next()..=self.last_seq)
        }
    }

    /// How many live messages are at or above `seq`.
    pub fn live_count_from(&self, seq: StreamSeq) -> u64 {
        match seq.get().checked_sub(1) {
            None => self.messages,
            Some(below) => self.messages - self.live_count_up_to(StreamSeq::new(below)),
        }
    }

    /// The highest live message at or below `seq`.
    pub fn last_live_up_to(&self, seq: StreamSeq) -> Option<StreamSeq> {
        let last = StreamSeq::new(gaps::last_absent(&self.deleted, seq.min(self.last_seq).get()));
        (self.messages > 0 && last >= self.first_seq).then_some(last)
    }

    /// Live messages at or above `from`, in order.
    pub fn live_from(&self, from: StreamSeq) -> impl Iterator<Item = StreamSeq> + '_ {
        std::iter::successors(self.next_live(from), |seq| self.next_live(seq.next()))
    }

    /// The lowest live message at or above `from` that any filter covers. An empty list covers all.
    pub fn next_matching<F: AsRef<[u8]>>(&self, filters: &[F], from: StreamSeq) -> Option<StreamSeq> {
        if self.is_covered_by(filters) {
            self.next_live(from)
        } else if self.is_cold(filters, from) {
            self.matching_now(filters, from, 1).pop()
        } else {
            self.subjects.next_matching(filters, from)
        }
    }

    /// The lowest `max` live messages at or above `from` that any filter covers, ascending. An empty list covers all.
    pub fn matching_from<F: AsRef<[u8]>>(&self, filters: &[F], from: StreamSeq, max: usize) -> Vec<StreamSeq> {
        if self.is_covered_by(filters) {
            self.live_from(from).take(max).collect()
        } else {
            self.matching_now(filters, from, max)
        }
    }

    /// How many live messages at or above `from` any filter covers. An empty list covers all.
    pub fn count_matching<F: AsRef<[u8]>>(&self, filters: &[F], from: StreamSeq) -> u64 {
        if self.is_covered_by(filters) { self.live_count_from(from) } else { self.count_now(filters, from) }
    }

    /// The highest live message at or below `up_to` that any filter covers. An empty list covers all.
    pub fn last_matching<F: AsRef<[u8]>>(&self, filters: &[F], up_to: StreamSeq) -> Option<StreamSeq> {
        if self.is_covered_by(filters) {
            self.last_live_up_to(up_to)
        } else if self.cold_end().is_some_and(|end| up_to.get() < end.get() - 1) {
            self.last_now(filters, up_to)
        } else {
            self.subjects.last_matching(filters, up_to)
        }
    }

    /// The last live message of a subject.
    pub fn last_by_subject(&self, subject: &[u8]) -> Option<StreamSeq> {
        self.subjects.last_by_subject(subject)
    }

    /// The timestamp of a live message. For an unreadable message it is that of the next readable one, which is an
    /// upper bound because timestamps never decrease.
    pub(super) fn time_of(&self, seq: StreamSeq, records: &dyn Records) -> Timestamp {
        // Corruption usually affects one frame, so search no further. The fallback, `last_ts`, is an upper bound too.
        let near = self.live_from(seq).take(FRAME_COUNT_MAX as usize);
        let found = near.flat_map(|seq| records.stored_record(seq)).next().flatten();
        found.map_or(self.last_ts, |stored| stored.as_record().ts)
    }

    /// The lowest live message stored at or after `ts`, if any. Timestamps never decrease, so this is a binary search
    /// that reads one record per step. If unreadable messages directly precede the match, it returns the first of
    /// those: that may be the right answer, and the caller detects the corruption when it reads the message.
    pub fn first_at_or_after(&self, ts: Timestamp, records: &dyn Records) -> Option<StreamSeq> {
        let late_enough = |seq: StreamSeq| self.time_of(seq, records) >= ts;
        let (mut low, mut high) = (self.first_seq.get(), self.last_seq.get() + 1);
        while low < high {
            let middle = low + (high - low) / 2;
            match self.next_live(StreamSeq::new(middle)) {
                Some(seq) if !late_enough(seq) => low = seq.get() + 1,
                _ => high = middle,
            }
        }
        self.next_live(StreamSeq::new(low))
    }

    /// When an `Expire` would next remove something: the first message's age limit or the first TTL.
    /// Messages that never expire at the front make this early, not late.
    pub fn next_expiry(&self, records: &dyn Records) -> Option<Timestamp> {
        let by_age =
            self.settings.limits.max_age_ns.and_then(|max_age_ns| {
                Some(self.time_of(self.next_live(StreamSeq::FIRST)?, records).plus_ns(max_age_ns))
            });
        let by_ttl = self.next_ttl();
        match (by_age, by_ttl) {
            (Some(age), Some(ttl)) => Some(age.min(ttl)),
            (age, ttl) => age.or(ttl),
        }
    }

    /// The earliest deadline of a per-message TTL.
    pub fn next_ttl(&self) -> Option<Timestamp> {
        self.ttls.first().map(|(deadline, _)| *deadline)
    }
}
