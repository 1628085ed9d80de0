//! One direct get as a state machine that advances a slice at a time.

use headwater_core::budget::Budget;
use headwater_core::ids::StreamSeq;
use headwater_core::seq_set::SeqSet;
use headwater_core::stream::{Damaged, Records};
use headwater_core::subject_index::{PerSubject, Selection};
use headwater_protocol::direct::{self, BatchPosition, DirectGet, Pick};
use headwater_protocol::status::Status;
use headwater_protocol::subject::has_wildcards;
use headwater_replica::View;

use super::Outbox;
use crate::jetstream::pick::{Picker, first_since};

/// Bytes of a batch that one slice sends.
pub(super) const SLICE_BYTES: u64 = 1 << 20;
/// A single message up to this size is sent without a reservation, like any other small reply.
const UNRESERVED_BYTES: usize = 8 << 10;
/// Messages of a batch that one slice sends.
const SLICE_MESSAGES: usize = 1024;
/// The same for cold messages. Each may end the slice with a read, which repeats the search for the others.
const COLD_MESSAGES: usize = 32;
/// The most bytes in one batch, even if the request sets no limit.
const BATCH_BYTES_MAX: u64 = 64 << 20;

/// Whether a request needs no search, because it asks for few messages and has no wildcard.
pub(super) fn is_simple(request: &DirectGet) -> bool {
    const MESSAGES_MAX: u64 = 16;
    let is_literal = |subject: &String| !has_wildcards(subject.as_bytes());
    let is_direct = |pick: &Pick| match pick {
        Pick::NextBySubject { subject, .. } | Pick::NextSince { subject, .. } | Pick::LastBySubject(subject) => {
            is_literal(subject)
        }
        Pick::Seq(_) | Pick::Since(_) => true,
    };
    match request {
        DirectGet::One { pick, .. } => is_direct(pick),
        DirectGet::Batch { pick, batch, .. } => *batch <= MESSAGES_MAX && is_direct(pick),
        DirectGet::MultiLast { subjects, .. } => {
            subjects.len() as u64 <= MESSAGES_MAX && subjects.iter().all(is_literal)
        }
    }
}

/// Why a slice did not complete the answer.
pub(super) enum Stop {
    /// It needs another slice, perhaps after a read from disk.
    Later,
    /// The answer ends with this status.
    Status(Status),
    Unreadable,
}

impl From<Damaged> for Stop {
    fn from(_: Damaged) -> Self {
        Self::Unreadable
    }
}

pub(super) enum Get {
    One {
        picker: Picker,
        no_hdr: bool,
    },
    /// Looks for the start of a batch and counts its matches.
    Count(Picker, Batch),
    /// Looks for the last message of each subject.
    Lasts(Lasts, Batch),
    Send(Batch),
}

pub(super) struct Lasts {
    subjects: Vec<String>,
    up_to_seq: Option<u64>,
    up_to_ns: Option<u64>,
    selection: Option<Box<Selection>>,
}

#[derive(Default)]
pub(super) struct Batch {
    filter: Option<String>,
    /// The matches, if they were collected in slices.
    listed: Option<SeqSet>,
    /// The sequence as of which a multi-get answers.
    as_of: Option<u64>,
    no_hdr: bool,
    messages_left: u64,
    bytes_left: u64,
    pending: u64,
    next: StreamSeq,
    /// The last message sent, or zero.
    last: u64,
}

impl Get {
    pub(super) fn new(request: DirectGet) -> Self {
        match request {
            DirectGet::One { pick, no_hdr } => Self::One { picker: Picker::new(pick), no_hdr },
            DirectGet::Batch { pick, batch, max_bytes, no_hdr } => {
                let filter = match &pick {
                    Pick::NextBySubject { subject, .. } | Pick::NextSince { subject, .. } => Some(subject.clone()),
                    Pick::Seq(_) | Pick::LastBySubject(_) | Pick::Since(_) => None,
                };
                Self::Count(Picker::new(pick), Batch { filter, no_hdr, ..Batch::new(batch, max_bytes) })
            }
            DirectGet::MultiLast { subjects, up_to_seq, up_to_ns, batch, max_bytes, seq } => {
                let batch = Batch::new(if batch == 0 { u64::MAX } else { batch }, max_bytes);
                Self::Lasts(
                    Lasts { subjects, up_to_seq, up_to_ns, selection: None },
                    Batch { next: StreamSeq::new(seq), ..batch },
                )
            }
        }
    }

    /// Runs one slice, and succeeds if that completes the answer.
    pub(super) fn advance(&mut self, out: &mut Outbox<'_>, view: &View<'_>, budget: &mut Budget) -> Result<(), Stop> {
        match self {
            Self::One { picker, no_hdr } => {
                let seq = picker.choose(view, budget).ok_or(Stop::Later)?;
                let seq = seq.ok_or(Stop::Status(direct::MESSAGE_NOT_FOUND))?;
                out.prepare(view, seq, UNRESERVED_BYTES, 0)?;
                let sent = out.send(view, seq, *no_hdr, None)?;
                return sent.map(drop).ok_or(Stop::Status(direct::MESSAGE_NOT_FOUND));
            }
            Self::Count(picker, batch) => {
                batch.count(picker, view, budget)?;
                *self = Self::Send(std::mem::take(batch));
            }
            Self::Lasts(lasts, batch) => {
                lasts.find(batch, view, budget)?;
                *self = Self::Send(std::mem::take(batch));
            }
            Self::Send(batch) => return batch.send(out, view, budget),
        }
        self.advance(out, view, budget)
    }
}

impl Lasts {
    fn find(&mut self, batch: &mut Batch, view: &View<'_>, budget: &mut Budget) -> Result<(), Stop> {
        let selection = match &mut self.selection {
            Some(selection) => selection,
            None => {
                let newest = self.newest(view)?;
                batch.as_of = Some(newest.get());
                let lasts = Selection::new(&self.subjects, StreamSeq::FIRST..=newest, PerSubject::LastUpTo(newest));
                self.selection.insert(Box::new(lasts))
            }
        };
        let found = view.state.select(selection, budget);
        if found.as_ref().map_or(selection.found_count(), |found| found.len()) > direct::MULTI_LAST_MAX as u64 {
            return Err(Stop::Status(direct::TOO_MANY_RESULTS));
        }
        let found = found.ok_or(Stop::Later)?;
        if found.is_empty() {
            return Err(Stop::Status(direct::NO_RESULTS));
        }
        batch.pending = batch.listed.insert(SeqSet::Many(Box::new(found))).count_from(batch.next);
        Ok(())
    }

    fn newest(&self, view: &View<'_>) -> Result<StreamSeq, Stop> {
        let last = view.state.last_seq();
        match (self.up_to_seq.map(StreamSeq::new), self.up_to_ns) {
            (Some(future), _) if future > last => Err(Stop::Status(direct::NO_RESULTS)),
            (Some(seq), _) => Ok(seq),
            (None, Some(ns)) => {
                let after = first_since(view, ns).filter(|after| view.store.is_ready(*after)).ok_or(Stop::Later)?;
                // If this message is unreadable, its time is unknown, and so is whether it belongs to the answer.
                view.store.stored_record(after)?;
                Ok(StreamSeq::new(after.get() - 1))
            }
            (None, None) => Ok(last),
        }
    }
}

impl Batch {
    fn new(messages: u64, max_bytes: u64) -> Self {
        let bytes_left = if max_bytes == 0 { BATCH_BYTES_MAX } else { max_bytes.min(BATCH_BYTES_MAX) };
        Self { messages_left: messages, bytes_left, ..Self::default() }
    }

    fn count(&mut self, picker: &mut Picker, view: &View<'_>, budget: &mut Budget) -> Result<(), Stop> {
        self.next = if self.messages_left > 0 && matches!(picker.pick, Pick::LastBySubject(_)) {
            picker.one(view, budget).ok_or(Stop::Later)?.ok_or(Stop::Status(direct::MESSAGE_NOT_FOUND))?
        } else {
            picker.start(view).ok_or(Stop::Later)?
        };
        let (state, filter) = (view.state, self.filter.as_slice());
        let (cold, rest) = picker.search.count_cold(state, filter, self.next, budget).ok_or(Stop::Later)?;
        if picker.search.is_cheap(state, filter, rest, budget) {
            self.pending = cold + state.count_matching(filter, rest);
        } else {
            let listed = picker.search.all(state, filter, rest, budget).ok_or(Stop::Later)?;
            self.pending = cold + listed.len();
            self.listed = (cold == 0).then_some(listed);
        }
        Ok(())
    }

    fn send(&mut self, out: &mut Outbox<'_>, view: &View<'_>, budget: &mut Budget) -> Result<(), Stop> {
        // One more than a slice sends, to tell whether another slice is needed.
        let wanted = usize::try_from(self.messages_left).unwrap_or(usize::MAX).min(SLICE_MESSAGES + 1);
        // Where the search continues after `seqs`, if that is among cold messages.
        let mut rest = None;
        let seqs = match &self.listed {
            Some(listed) => std::iter::successors(listed.next_from(self.next), |seq| listed.next_after(*seq))
                .take(SLICE_MESSAGES + 1)
                .collect(),
            None if wanted > 0 && view.state.is_cold(self.filter.as_slice(), self.next) => {
                let found = view.state.find_cold(self.filter.as_slice(), self.next, wanted.min(COLD_MESSAGES), budget);
                let (seqs, next) = found.ok_or(Stop::Later)?;
                rest = Some(next);
                seqs
            }
            None => view.state.matching_from(self.filter.as_slice(), self.next, wanted),
        };
        let pause_at = self.bytes_left.saturating_sub(SLICE_BYTES);
        let last = seqs.len().min(wanted).saturating_sub(1);
        for (count, seq) in seqs.into_iter().enumerate() {
            if self.bytes_left == 0 || self.messages_left == 0 {
                break;
            }
            if self.bytes_left <= pause_at || count == SLICE_MESSAGES {
                return Err(Stop::Later);
            }
            out.prepare(view, seq, 0, last.saturating_sub(count))?;
            self.next = seq.next();
            if !self.no_hdr {
                // nats-server counts down only in the headers of messages. Without headers, the end-of-batch status has
                // the total.
                self.pending = self.pending.saturating_sub(1);
            }
            // A multi-get is a snapshot, so it includes what was replaced since.
            if self.as_of.is_none() && !view.state.is_live(seq) {
                continue;
            }
            let Some((len, is_taken)) = out.send(view, seq, self.no_hdr, Some(self.position()))? else { continue };
            if !is_taken {
                // The requester is gone, or does not keep up.
                return Ok(());
            }
            (self.messages_left, self.bytes_left) = (self.messages_left - 1, self.bytes_left.saturating_sub(len));
            self.last = seq.get();
        }
        if let Some(rest) = rest.filter(|_| self.bytes_left > 0 && self.messages_left > 0) {
            self.next = rest;
            return Err(Stop::Later);
        }
        if self.last == 0 && self.messages_left > 0 && self.as_of.is_none() {
            return Err(Stop::Status(direct::MESSAGE_NOT_FOUND));
        }
        out.push(&direct::end_of_batch(self.position(), self.as_of), &[]);
        Ok(())
    }

    fn position(&self) -> BatchPosition {
        BatchPosition { num_pending: self.pending, last_sequence: self.last }
    }
}
