//! Removes messages from the state. Every removal by `apply` goes through this module.

use std::collections::BTreeSet;
use std::mem::take;

use super::apply::SeqRange;
use super::limits::stored_len;
use super::schedule::Schedules;
use super::slice::{Source, Stop};
use super::state::StreamState;
use super::{Outline, headers};
use crate::consumer::ConsumerId;
use crate::consumer::letters::{Body, Reason};
use crate::frame::Record;
use crate::ids::{StreamSeq, Timestamp};
use crate::subject_index::SubjectIndex;

/// Budget units for removing a message.
const REMOVE_COST: u64 = 10;
/// The most removed ranges that a sliced entry lists. Beyond that, the leader's consumers recount their pending
/// messages.
const RANGES_MAX: usize = 1 << 14;

/// Indexes that a purge detached. Freeing them takes time in proportion to their size.
pub(super) type Garbage = (SubjectIndex, BTreeSet<(Timestamp, StreamSeq)>, Schedules);

/// What an entry has removed.
#[derive(Debug, Default)]
pub(super) struct Removals {
    /// The sequences, adjacent ones joined.
    pub(super) ranges: Vec<SeqRange>,
    pub(super) count: u64,
    /// Each message with the filtered consumers that it matched.
    pub(super) matches: Vec<(ConsumerId, StreamSeq)>,
    /// Whether `ranges` or `matches` is incomplete.
    pub(super) is_unlisted: bool,
    /// How many ranges the consumers have been notified of, and the sequence at which the next range resumes.
    notified: (usize, StreamSeq),
}

impl Removals {
    fn push(&mut self, seq: StreamSeq) {
        self.count += 1;
        match self.ranges.last_mut() {
            Some(range) if range.last.next() == seq => range.last = seq,
            _ => self.ranges.push(SeqRange { first: seq, last: seq }),
        }
    }
}

impl StreamState {
    /// What purges have detached from the state, for another thread to drop.
    pub fn take_garbage(&mut self) -> Option<impl Send + use<>> {
        (!self.garbage.is_empty()).then(|| take(&mut self.garbage))
    }

    /// Notifies the consumers of the removed messages.
    pub(super) fn notify_consumers(&mut self, source: &Source<'_>, removals: &mut Removals) -> Result<(), Stop> {
        while let Some(range) = removals.ranges.get(removals.notified.0).filter(|_| !self.consumers.is_empty()) {
            source.check()?;
            let (at, first) = (removals.notified.0, range.first.max(removals.notified.1));
            let end = source.run(|budget| Some(self.consumers.messages_removed_within(first, range.last, budget)))?;
            removals.notified = if end < range.last { (at, end.next()) } else { (at + 1, StreamSeq::ZERO) };
        }
        Ok(())
    }

    /// Removes a live message. If this returns a [`Stop`], the message is untouched.
    pub(super) fn remove_one(
        &mut self,
        seq: StreamSeq,
        source: &Source<'_>,
        removals: &mut Removals,
    ) -> Result<(), Stop> {
        debug_assert!(self.is_live(seq), "{seq} is not live in {}..={}", self.first_seq, self.last_seq);
        source.check()?;
        if source.is_sliced && removals.ranges.len() >= RANGES_MAX {
            self.notify_consumers(source, removals)?;
            let highest = removals.ranges.drain(..).max_by_key(|range| range.last);
            removals.ranges.extend(highest);
            (removals.notified, removals.is_unlisted) = (Default::default(), true);
        }
        if self.cold_end().is_some_and(|end| seq < end) && seq > self.first_seq {
            self.list_predecessor(seq, source)?;
        }
        let subjects = self.subjects.subject_count();
        let records = source.records;
        let mut outline =
            if seq == self.first_seq { records.first_outline(seq) } else { records.resident_outline(seq) };
        if outline.is_none() {
            let read = source.with(seq, |record| {
                let len = self.len_of(record);
                self.unindex(seq, record.subject(), len, record.crc, headers::deadline(record), removals);
            });
            match read {
                // An unreadable message can still be removed, so that an R1 stream continues.
                Err(stop @ Stop::Damaged(_)) => {
                    outline = Some(source.records.outline(seq).ok_or(stop)?);
                    // After a transient error, the message is retained for its letters like any other.
                    if source.records.is_damaged(seq) {
                        self.consumers.letters.set_body(seq, Some(&Body::Damaged));
                    }
                }
                read => read?,
            }
        }
        if let Some(Outline { subject, headers_len, payload_len, crc, deadline }) = outline {
            let len = stored_len(self.settings.storage, subject.len(), headers_len, payload_len);
            self.unindex(seq, &subject, len, crc, deadline, removals);
        }
        if seq == self.first_seq {
            self.advance_first();
        } else {
            self.deleted.insert(seq.get());
            // Behind an old live message, the set would otherwise grow by a bit for every message ever removed.
            if seq.get().is_multiple_of(1 << 22) {
                self.deleted.optimize();
            }
        }
        // Dropping a subject costs as much again, and so does moving the start of the stream past a gap.
        let extras = subjects - self.subjects.subject_count() + u64::from(self.first_seq > seq.next());
        source.spend(REMOVE_COST * (1 + extras));
        removals.push(seq);
        Ok(())
    }

    fn unindex(
        &mut self,
        seq: StreamSeq,
        subject: &[u8],
        len: u64,
        crc: u32,
        deadline: Option<Timestamp>,
        removals: &mut Removals,
    ) {
        if !removals.is_unlisted {
            removals.is_unlisted = !self.consumers.list_matches(seq, subject, &mut removals.matches);
        }
        if self.consumers.letters.refers_to(seq) {
            self.consumers.letters.set_body(seq, Some(&Body::Retained { crc }));
        }
        self.subjects.remove(subject, seq);
        self.schedules.remove(seq);
        self.messages -= 1;
        self.bytes = self.bytes.saturating_sub(len);
        self.digest.remove(seq, crc);
        if let Some(deadline) = deadline {
            self.ttls.remove(&(deadline, seq));
        }
    }

    pub(super) fn len_of(&self, record: &Record<'_>) -> u64 {
        stored_len(self.settings.storage, record.subject().len(), record.headers().len(), record.payload_len())
    }

    /// Moves `first_seq` from a removed message to the next live one.
    pub(super) fn advance_first(&mut self) {
        if self.messages == 0 {
            self.first_seq = self.last_seq.next();
            self.deleted.clear();
            return self.subjects.starts_at(self.first_seq);
        }
        let next = self.first_seq.next();
        self.first_seq = self.next_live(next).unwrap_or(self.last_seq.next());
        self.subjects.starts_at(self.first_seq);
        if self.first_seq > next {
            self.deleted.remove_range(..self.first_seq.get());
        }
    }

    /// Removes every live message without reading one. Those that dead letters refer to must be retained first.
    pub(super) fn remove_all(&mut self, removals: &mut Removals) {
        if self.messages == 0 {
            return;
        }
        removals.is_unlisted = true;
        removals.count += self.messages;
        removals.ranges.push(SeqRange { first: self.first_seq, last: self.last_seq });
        self.messages = 0;
        self.bytes = 0;
        self.digest.clear();
        self.garbage.push((take(&mut self.subjects), take(&mut self.ttls), take(&mut self.schedules)));
        self.deleted.clear();
        self.first_seq = self.last_seq.next();
    }

    /// Removes a live message, because of a `limit` if there is one. Returns false if that limit must pause.
    #[inline]
    pub(super) fn remove_for(
        &mut self,
        seq: StreamSeq,
        limit: Option<Reason>,
        source: &Source<'_>,
        removals: &mut Removals,
    ) -> Result<bool, Stop> {
        match limit.filter(|_| self.consumers.makes_letters()) {
            Some(reason) => self.evict(seq, reason, self.is_full_of_letters(), source, removals),
            None => self.remove_one(seq, source, removals).map(|()| true),
        }
    }

    /// Removes the oldest messages up to `bound` while `more` returns true.
    pub(super) fn remove_front(
        &mut self,
        bound: StreamSeq,
        limit: Option<Reason>,
        source: &Source<'_>,
        removals: &mut Removals,
        more: impl Fn(&Self) -> bool,
    ) -> Result<(), Stop> {
        while self.messages > 0 && self.first_seq <= bound && more(self) {
            if !self.remove_for(self.first_seq, limit, source, removals)? {
                break;
            }
        }
        Ok(())
    }
}
