//! The entries that the leader has sequenced but not applied yet, and their predicted effects. Admission checks each
//! publish against these as well as the applied state.

mod notes;

use std::collections::VecDeque;

use bytes::Bytes;
use notes::SubjectNotes;

use super::command::Purge;
use super::counter::Counter;
use super::dedup::DedupWindow;
use super::limits::Settings;
use crate::consumer::Filters;
use crate::frame::{Frame, FrameBuilder, FrameKind};
use crate::ids::{Ordinal, StreamSeq, Timestamp};
use crate::memory::trim;
use crate::message_size::excess;
use crate::subject_index::SubjectIndex;

/// A sealed frame that is not applied yet.
#[derive(Debug)]
pub(super) struct Pending {
    pub(super) ordinal: Ordinal,
    pub(super) kind: FrameKind,
    pub(super) frame: Bytes,
    /// Last message sequence up to and including this frame.
    pub(super) last_seq: StreamSeq,
    pub(super) net: Net,
}

/// The predicted net effect of frames on a stream's totals.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Net {
    pub(super) messages: i64,
    pub(super) bytes: i64,
}

impl Net {
    pub(super) fn add(&mut self, other: Self) {
        self.messages += other.messages;
        self.bytes += other.bytes;
    }

    fn subtract(&mut self, other: Self) {
        self.messages -= other.messages;
        self.bytes -= other.bytes;
    }
}

/// What an entry in flight will remove.
#[derive(Debug)]
pub(super) enum Removal {
    /// These messages, ascending.
    Listed(Vec<StreamSeq>),
    /// Every message up to this one.
    Through(StreamSeq),
    /// Messages stored at or before this time.
    StoredBy(Timestamp),
    Purge(Purge),
    /// Possibly any message up to this one, for example because a limit is lowered.
    AnyThrough(StreamSeq),
}

/// Everything in flight.
#[derive(Debug, Default)]
pub(super) struct InFlight {
    pub(super) pending: VecDeque<Pending>,
    pub(super) pending_bytes: usize,
    /// The part of those that is the [`excess`] of large frames.
    pub(super) excess_bytes: usize,
    pub(super) net: Net,
    /// Ids of messages in flight.
    pub(super) ids: DedupWindow,
    /// Id of the newest message in flight; the inner `None` if it has none.
    pub(super) last_msg_id: Option<(StreamSeq, Option<Box<[u8]>>)>,
    /// The subjects of messages in flight. Built on demand, and dropped when nothing is in flight.
    subjects: Option<SubjectIndex>,
    /// Stored lengths of messages that a later one may replace under `max_bytes`, ascending.
    pub(super) lens: VecDeque<(StreamSeq, u64)>,
    /// Removals, in log order.
    pub(super) removals: VecDeque<(Ordinal, Removal)>,
    /// Filters that may gain a consumer, in log order.
    pub(super) interest: VecDeque<(Ordinal, Filters)>,
    /// New values of counters.
    pub(super) counters: SubjectNotes<Counter>,
    /// New schedules.
    pub(super) schedules: SubjectNotes<()>,
    /// Subjects whose schedule is removed.
    pub(super) ended_schedules: SubjectNotes<()>,
    /// The newest settings in flight.
    pub(super) settings: Option<(Ordinal, Box<Settings>)>,
    /// The entry that removes the stream, if one is in flight.
    pub(super) stream_removal: Option<Ordinal>,
}

/// A point to which [`InFlight::roll_back_to`] can return.
pub(super) struct Mark {
    net: Net,
    last_msg_id: Option<(StreamSeq, Option<Box<[u8]>>)>,
    removals: usize,
}

impl InFlight {
    pub(super) fn mark(&self) -> Mark {
        Mark { net: self.net, last_msg_id: self.last_msg_id.clone(), removals: self.removals.len() }
    }

    /// Discards the messages after `last_seq`, which were added since `mark` and are in no sealed frame.
    pub(super) fn roll_back_to(&mut self, mark: Mark, last_seq: StreamSeq) {
        self.net = mark.net;
        self.last_msg_id = mark.last_msg_id;
        self.removals.truncate(mark.removals);
        self.counters.pop_after(last_seq);
        self.schedules.pop_after(last_seq);
        self.ended_schedules.pop_after(last_seq);
        self.ids.pop_after(last_seq);
        while self.lens.pop_back_if(|(seq, _)| *seq > last_seq).is_some() {}
        // The next lookup rebuilds this from the sealed frames.
        self.subjects = None;
    }

    pub(super) fn trim(&mut self) {
        trim!(self.pending, self.lens, self.removals, self.interest);
        self.counters.trim();
        self.schedules.trim();
        self.ended_schedules.trim();
    }

    pub(super) fn push(&mut self, pending: Pending) {
        self.pending_bytes += pending.frame.len();
        self.excess_bytes += excess(pending.frame.len());
        self.pending.push_back(pending);
    }

    /// Drops the entries up to `ordinal`, which the state has applied.
    pub(super) fn applied(&mut self, ordinal: Ordinal) {
        while self.pending.front().is_some_and(|pending| pending.ordinal <= ordinal) {
            let Some(pending) = self.pending.pop_front() else {
                break;
            };
            self.pending_bytes -= pending.frame.len();
            self.excess_bytes -= excess(pending.frame.len());
            self.net.subtract(pending.net);
            if pending.kind != FrameKind::Messages {
                continue;
            }
            self.ids.pop_through(pending.last_seq);
            while self.lens.pop_front_if(|(seq, _)| *seq <= pending.last_seq).is_some() {}
            self.counters.pop_through(pending.last_seq);
            self.schedules.pop_through(pending.last_seq);
            self.ended_schedules.pop_through(pending.last_seq);
            if let Some(subjects) = &mut self.subjects {
                each_subject(&pending.frame, |subject, seq| {
                    subjects.remove(subject, seq);
                });
            }
            if self.last_msg_id.as_ref().is_some_and(|(seq, _)| *seq <= pending.last_seq) {
                self.last_msg_id = None;
            }
        }
        while self.removals.pop_front_if(|(at, _)| *at <= ordinal).is_some() {}
        while self.interest.pop_front_if(|(at, _)| *at <= ordinal).is_some() {}
        if self.settings.as_ref().is_some_and(|(at, _)| *at <= ordinal) {
            self.settings = None;
        }
        if self.stream_removal.is_some_and(|at| at <= ordinal) {
            self.stream_removal = None;
        }
    }

    pub(super) fn len_of(&self, seq: StreamSeq) -> Option<u64> {
        self.lens.binary_search_by_key(&seq, |(seq, _)| *seq).ok().map(|at| self.lens[at].1)
    }

    /// Drops the subject index. Call this when nothing is in flight.
    pub(super) fn drop_subjects(&mut self) {
        self.subjects = None;
    }

    pub(super) fn note_subject(&mut self, subject: &[u8], seq: StreamSeq) {
        if let Some(subjects) = &mut self.subjects {
            subjects.push_back(subject, seq);
        }
    }

    /// The subjects of all messages in flight, including those of the open frame. The first call builds the index from
    /// the frames, and it is then updated incrementally.
    pub(super) fn subjects(&mut self, open: Option<&FrameBuilder>, wildcards: bool) -> &SubjectIndex {
        self.subjects.take_if(|subjects| wildcards && subjects.is_for_literals());
        let pending = &self.pending;
        self.subjects.get_or_insert_with(|| {
            let mut subjects = if wildcards { SubjectIndex::new() } else { SubjectIndex::for_literals() };
            for pending in pending.iter().filter(|p| p.kind == FrameKind::Messages) {
                each_subject(&pending.frame, |subject, seq| {
                    subjects.push_back(subject, seq);
                });
            }
            for (seq, subject) in open.iter().flat_map(|open| open.subjects()) {
                subjects.push_back(subject, seq);
            }
            subjects
        })
    }
}

fn each_subject(frame: &Bytes, mut visit: impl FnMut(&[u8], StreamSeq)) {
    let frame = Frame::parse_trusted(frame.clone()).expect("admission sealed this frame itself");
    for record in frame.records() {
        visit(record.subject(), record.seq);
    }
}
