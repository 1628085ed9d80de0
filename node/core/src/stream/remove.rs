//! Removing messages: the one place where a message leaves the state.

use super::apply::{Damaged, SeqRange};
use super::limits::stored_len;
use super::schedule::Schedules;
use super::state::StreamState;
use super::{Outline, Records, headers};
use crate::frame::{Frame, Record, StoredRecord};
use crate::ids::{StreamSeq, Timestamp};

/// Where `apply` finds records: the frame at hand holds messages the store does not have yet.
pub(super) struct Source<'a> {
    pub(super) frame: Option<&'a Frame>,
    pub(super) records: &'a dyn Records,
}

impl Source<'_> {
    pub(super) fn with<T>(&self, seq: StreamSeq, read: impl FnOnce(&Record<'_>) -> T) -> Result<T, Damaged> {
        if let Some(record) = self.frame.and_then(|frame| frame.by_seq(seq)) {
            return Ok(read(&record));
        }
        let stored = self.records.stored_record(seq)?;
        match stored.as_ref().map(StoredRecord::as_record) {
            Some(record) if record.seq == seq => Ok(read(&record)),
            _ => Err(Damaged { seq }),
        }
    }
}

/// Removed sequences, adjacent ones joined.
#[derive(Debug, Default)]
pub(super) struct Removals {
    pub(super) ranges: Vec<SeqRange>,
    pub(super) count: u64,
    /// The messages that were removed one by one. Filled only if the stream has consumers.
    pub(super) subjects: RemovedSubjects,
    /// Whether the stream was emptied at once. `subjects` does not list those messages.
    pub(super) all: bool,
}

/// Sequences and subjects of removed messages, in the order of their removal.
#[derive(Debug, Default)]
pub(super) struct RemovedSubjects {
    text: Vec<u8>,
    /// Each message, and where its subject ends in `text`.
    ends: Vec<(StreamSeq, usize)>,
}

impl RemovedSubjects {
    fn push(&mut self, seq: StreamSeq, subject: &[u8]) {
        self.text.extend_from_slice(subject);
        self.ends.push((seq, self.text.len()));
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (StreamSeq, &[u8])> {
        let mut start = 0;
        self.ends.iter().map(move |&(seq, end)| (seq, &self.text[std::mem::replace(&mut start, end)..end]))
    }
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
    /// Removes a live message.
    pub(super) fn remove_one(
        &mut self,
        seq: StreamSeq,
        source: &Source<'_>,
        removals: &mut Removals,
    ) -> Result<(), Damaged> {
        debug_assert!(self.is_live(seq), "{seq} is not live in {}..={}", self.first_seq, self.last_seq);
        let mut outline = source.records.resident_outline(seq);
        if outline.is_none() {
            let read = source.with(seq, |record| {
                let len = self.len_of(record);
                self.forget(seq, record.subject(), len, record.crc, headers::deadline(record), removals);
            });
            if let Err(damaged) = read {
                // An unreadable message can still be removed, so that an R1 stream continues.
                outline = Some(source.records.outline(seq).ok_or(damaged)?);
            }
        }
        if let Some(Outline { subject, headers_len, payload_len, crc, deadline }) = outline {
            let len = stored_len(self.settings.storage, subject.len(), headers_len, payload_len);
            self.forget(seq, &subject, len, crc, deadline, removals);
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
        removals.push(seq);
        Ok(())
    }

    fn forget(
        &mut self,
        seq: StreamSeq,
        subject: &[u8],
        len: u64,
        crc: u32,
        deadline: Option<Timestamp>,
        removals: &mut Removals,
    ) {
        if !self.consumers.is_empty() {
            removals.subjects.push(seq, subject);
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
            return;
        }
        let next = self.first_seq.next();
        self.first_seq = self.next_live(next).unwrap_or(self.last_seq.next());
        if self.first_seq > next {
            self.deleted.remove_range(..self.first_seq.get());
        }
    }

    /// Removes every live message without reading one.
    pub(super) fn remove_all(&mut self, removals: &mut Removals) {
        if self.messages == 0 {
            return;
        }
        removals.all = true;
        removals.count += self.messages;
        removals.ranges.push(SeqRange { first: self.first_seq, last: self.last_seq });
        self.messages = 0;
        self.bytes = 0;
        self.digest.clear();
        self.subjects.clear();
        self.ttls.clear();
        self.schedules = Schedules::default();
        self.deleted.clear();
        self.first_seq = self.last_seq.next();
    }

    /// Removes from the front while `more` says so and messages up to `bound` remain.
    pub(super) fn remove_front(
        &mut self,
        bound: StreamSeq,
        source: &Source<'_>,
        removals: &mut Removals,
        more: impl Fn(&Self) -> bool,
    ) -> Result<(), Damaged> {
        while self.messages > 0 && self.first_seq <= bound && more(self) {
            self.remove_one(self.first_seq, source, removals)?;
        }
        Ok(())
    }
}
