//! Stores a frame's messages and enforces the limits after each.

use super::SeqRange;
use crate::consumer::letters::Reason;
use crate::frame::{Record, RecordFlags};
use crate::ids::StreamSeq;
use crate::stream::remove::Removals;
use crate::stream::slice::{Source, Stop};
use crate::stream::{Discard, Retention, StreamState, headers, schedule};
use crate::subject_index::SubjectSlot;

/// Budget units for storing a message. A full frame of known subjects fits one slice.
const STORE_COST: u64 = 3;
/// Further units for each subject that is new.
const NEW_SUBJECT_COST: u64 = 8;

impl StreamState {
    pub(super) fn store_messages(
        &mut self,
        next: &mut u32,
        stored: &mut Option<SubjectSlot>,
        source: &Source<'_>,
        removals: &mut Removals,
    ) -> Result<Option<SeqRange>, Stop> {
        let Some(frame) = source.frame else { return Ok(None) };
        let limits = self.settings.limits;
        let limited = limits.max_msgs.is_some() || limits.max_bytes.is_some() || limits.max_msgs_per_subject.is_some();
        let drops_unwanted = self.settings.retention == Retention::Interest && frame.has_level_4_rules();
        for record in (*next..).map_while(|nth| frame.get(nth)) {
            let slot = match *stored {
                Some(slot) => slot,
                None => {
                    source.check()?;
                    // The sequencer allows this by settings that it has proposed, which may have been rejected.
                    if record.flags.has(RecordFlags::ROLLUP_SUBJECT) && self.cold_end().is_some() {
                        self.warm(source)?;
                    }
                    // This precedes the limits, so that a message that ends a schedule can use the space that it frees.
                    if self.settings.allow_msg_schedules {
                        self.update_schedules(&record, source, removals)?;
                    }
                    let subjects = self.subjects.subject_count();
                    let slot = *stored.insert(self.store(&record));
                    source.spend(STORE_COST + NEW_SUBJECT_COST * (self.subjects.subject_count() - subjects));
                    slot
                }
            };
            if drops_unwanted && !self.consumers.needs(record.seq, record.subject()) {
                self.roll_up(&record, slot, source, removals)?;
                self.remove_one(record.seq, source, removals)?;
            } else if limited || record.flags.bits() & RecordFlags::ROLLUPS != 0 {
                self.enforce_limits(&record, slot, source, removals)?;
            }
            (*next, *stored) = (*next + 1, None);
        }
        let header = frame.header();
        let id = match frame.get(header.count - 1) {
            Some(record) if record.flags.has(RecordFlags::HAS_MSG_ID) => headers::msg_id(record.headers()),
            _ => None,
        };
        if self.last_msg_id.as_deref() != id {
            self.last_msg_id = id.map(Into::into);
        }
        self.log_time = self.log_time.max(self.last_ts);
        Ok(Some(SeqRange { first: header.base_seq, last: self.last_seq }))
    }

    /// Adds a message to counters and indexes.
    fn store(&mut self, record: &Record<'_>) -> SubjectSlot {
        if self.messages == 0 {
            self.first_seq = record.seq;
        }
        self.last_seq = record.seq;
        self.last_ts = record.ts;
        self.messages += 1;
        self.bytes += self.len_of(record);
        self.digest.add(record.seq, record.crc);
        if record.flags.has(RecordFlags::HAS_MSG_ID)
            && let Some(id) = headers::msg_id(record.headers())
        {
            self.dedup.insert(id, record.seq, record.ts);
        }
        self.index_derived(record)
    }

    /// Adds a live message to the derived indexes: TTLs, schedules and subjects.
    pub(in crate::stream) fn index_derived(&mut self, record: &Record<'_>) -> SubjectSlot {
        if let Some(deadline) = headers::deadline(record) {
            self.ttls.insert((deadline, record.seq));
        }
        if let Some(due) = schedule::first_due(record) {
            self.schedules.insert(record.seq, due);
        }
        self.subjects.push_back(record.subject(), record.seq)
    }

    /// Enforces rollups and limits after a stored message. It never removes that message, and may be run again.
    fn enforce_limits(
        &mut self,
        record: &Record<'_>,
        slot: SubjectSlot,
        source: &Source<'_>,
        removals: &mut Removals,
    ) -> Result<(), Stop> {
        let before = StreamSeq::new(record.seq.get() - 1);
        let limits = self.settings.limits;
        self.roll_up(record, slot, source, removals)?;
        if let Some(max) = limits.max_msgs_per_subject {
            self.trim_subject(slot, max.max(1), Some(Reason::MaxMessagesPerSubject), source, removals)?;
        }
        if self.settings.discard == Discard::Old {
            self.enforce_totals(before, source, removals)?;
        }
        Ok(())
    }

    fn roll_up(
        &mut self,
        record: &Record<'_>,
        slot: SubjectSlot,
        source: &Source<'_>,
        removals: &mut Removals,
    ) -> Result<(), Stop> {
        if record.flags.has(RecordFlags::ROLLUP_ALL) {
            self.remove_front(StreamSeq::new(record.seq.get() - 1), None, source, removals, |_| true)?;
        } else if record.flags.has(RecordFlags::ROLLUP_SUBJECT) {
            // The marker of an expiry precedes it in the log, and removes the expired messages itself.
            let is_expiry = record.flags.has(RecordFlags::MARKER) && headers::marks_expiry(record.headers());
            self.trim_subject(slot, 1, is_expiry.then_some(Reason::Expired), source, removals)?;
        }
        Ok(())
    }

    fn trim_subject(
        &mut self,
        slot: SubjectSlot,
        keep: u64,
        limit: Option<Reason>,
        source: &Source<'_>,
        removals: &mut Removals,
    ) -> Result<(), Stop> {
        while self.subjects.at(slot).len() > keep {
            let Some(oldest) = self.subjects.at(slot).first() else {
                break;
            };
            if !self.remove_for(oldest, limit, source, removals)? {
                break;
            }
        }
        Ok(())
    }

    pub(super) fn enforce_totals(
        &mut self,
        bound: StreamSeq,
        source: &Source<'_>,
        removals: &mut Removals,
    ) -> Result<(), Stop> {
        let limits = self.settings.limits;
        if let Some(max) = limits.max_msgs {
            self.remove_front(bound, Some(Reason::MaxMessages), source, removals, |state| state.messages > max)?;
        }
        if let Some(max) = limits.max_bytes {
            self.remove_front(bound, Some(Reason::MaxBytes), source, removals, |state| state.bytes > max)?;
        }
        Ok(())
    }
}
