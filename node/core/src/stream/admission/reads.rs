//! Finds the stored messages that admission will read, so that its caller can load them first without blocking.

use std::cell::Cell;

use super::{Admission, Publish};
use crate::frame::{OwnedRecord, StoredRecord};
use crate::ids::{StreamSeq, Timestamp};
use crate::stream::headers::{FeatureHeaders, PublishHeaders};
use crate::stream::in_flight::Removal;
use crate::stream::{Damaged, Discard, Outline, Records, StreamState};

/// Reads only the records that are already in memory. After one miss every read returns `None`, and the caller must
/// discard its result.
pub(super) struct Probe<'a> {
    pub(super) records: &'a dyn Records,
    has_missed: Cell<bool>,
}

impl<'a> Probe<'a> {
    pub(super) fn new(records: &'a dyn Records) -> Self {
        Self { records, has_missed: Cell::new(false) }
    }

    pub(super) fn has_missed(&self) -> bool {
        self.has_missed.get()
    }
}

impl Records for Probe<'_> {
    fn is_ready(&self, seq: StreamSeq) -> bool {
        self.has_missed.set(self.has_missed() || !self.records.is_ready(seq));
        !self.has_missed()
    }

    fn record(&self, seq: StreamSeq) -> Result<Option<OwnedRecord>, Damaged> {
        if self.is_ready(seq) { self.records.record(seq) } else { Ok(None) }
    }

    fn stored_record(&self, seq: StreamSeq) -> Result<Option<StoredRecord>, Damaged> {
        if self.is_ready(seq) { self.records.stored_record(seq) } else { Ok(None) }
    }

    fn resident_outline(&self, seq: StreamSeq) -> Option<Outline> {
        self.records.resident_outline(seq)
    }
}

impl Admission {
    /// Whether [`admit`](Self::admit) would not wait for the disk; see [`Records::is_ready`].
    pub fn is_ready(&mut self, state: &StreamState, records: &dyn Records, publish: &Publish<'_>) -> bool {
        if self.rewind_needs_read(state, records, publish.now) {
            return false;
        }
        if !self.settings(state).allow_msg_counter && !self.measures_evictions(state) && !self.is_expiring() {
            return true;
        }
        self.sync(state);
        let (probe, found) = (Probe::new(records), PublishHeaders::scan(publish.headers));
        let mut earlier = Vec::new();
        if let Some(id) = found.batch_id {
            if found.batch_commit.is_none() {
                return true;
            }
            earlier
                .extend(self.buffered_messages(id).map(|[subject, headers, _]| (subject.to_vec(), headers.to_vec())));
        }
        let messages = earlier.iter().map(|(subject, headers)| (&subject[..], &headers[..]));
        for (nth, message) in messages.chain([(publish.subject, publish.headers)]).enumerate() {
            let repeats = earlier[..nth].iter().filter(|(subject, _)| subject == message.0).count();
            self.probe(state, &probe, message, repeats as u64, publish.now);
            if probe.has_missed() {
                return false;
            }
        }
        true
    }

    /// Whether `max_bytes` depends on the size of the message that a new one replaces.
    fn measures_evictions(&self, state: &StreamState) -> bool {
        let settings = self.settings(state);
        settings.discard == Discard::New
            && settings.limits.max_bytes.is_some()
            && settings.limits.max_msgs_per_subject.is_some()
    }

    /// Whether a subject's last message depends on its time.
    fn is_expiring(&self) -> bool {
        self.in_flight.removals.iter().any(|(_, removal)| matches!(removal, Removal::StoredBy(_)))
    }

    /// `repeats` counts the earlier messages of the same batch on this subject.
    fn probe(
        &mut self,
        state: &StreamState,
        probe: &Probe<'_>,
        (subject, headers): (&[u8], &[u8]),
        repeats: u64,
        now: Timestamp,
    ) {
        let Ok(mapped) = self.transformed(state, subject, now) else { return };
        let subject = mapped.as_deref().unwrap_or(subject);
        if self.settings(state).allow_msg_counter
            && let Some(last) = self.last_of(state, probe, subject, self.last_seq).seq
        {
            probe.is_ready(last);
        }
        if self.is_expiring() {
            let found = PublishHeaders::scan(headers);
            let republished = self.settings(state).republish.as_ref().map(|_| subject);
            let expected = found.expected_last_subject_seq.map(|_| found.expected_last_subject.unwrap_or(subject));
            let scheduler =
                FeatureHeaders::scan(headers).scheduler.map(|named| self.stored_subject(state, probe, named, now));
            for filter in [republished, expected, scheduler.as_deref()].into_iter().flatten() {
                self.last_of(state, probe, filter, self.last_seq);
            }
        }
        if self.measures_evictions(state)
            && let Some(max) = self.settings(state).limits.max_msgs_per_subject
            && let Some(stored) = state.subjects().get(subject)
        {
            let in_flight = self.in_flight.subjects(self.open.as_ref().map(|open| &open.builder), false).get(subject);
            let total = stored.len() + in_flight.map_or(0, |seqs| seqs.len()) + repeats;
            let evicted = total.checked_sub(max.max(1)).and_then(|nth| stored.nth(nth));
            if let Some(evicted) = evicted.filter(|seq| probe.resident_outline(*seq).is_none()) {
                probe.is_ready(evicted);
            }
        }
    }
}

impl StreamState {
    /// Whether [`first_at_or_after`](Self::first_at_or_after) would not wait for the disk; see [`Records::is_ready`].
    pub fn is_search_ready(&self, ts: Timestamp, records: &dyn Records) -> bool {
        let probe = Probe::new(records);
        self.first_at_or_after(ts, &probe);
        !probe.has_missed()
    }
}
