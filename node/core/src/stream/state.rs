//! The replicated state of one stream, without message bodies.

use std::collections::{BTreeMap, BTreeSet};

use roaring::RoaringTreemap;

use super::apply::Applying;
use super::consumers::ConsumerSet;
use super::dead_letters::Received;
use super::dedup::DedupWindow;
use super::digest::Digest;
use super::history::HistoryReader;
use super::image::RebuildCounts;
use super::limits::Settings;
use super::origin::{Cursor, OriginId};
use super::remove::Garbage;
use super::schedule::Schedules;
use crate::durability::{Durability, DurabilityState};
use crate::ids::{Generation, LogPosition, Ordinal, StreamId, StreamSeq, Term, Timestamp};
use crate::subject_index::SubjectIndex;

/// What every replica of a stream agrees on at a log position.
///
/// ```text
///   first_seq          last_seq
///      │  live, or in `deleted`  │
/// ─────┴─────────────────────────┴──▶ sequences       messages = last − first + 1 − deleted
/// ```
///
/// `last_seq` never goes back, whatever is removed. An empty stream has `first_seq = last_seq + 1`.
#[derive(Debug)]
pub struct StreamState {
    pub(super) id: StreamId,
    pub(super) settings: Settings,
    pub(super) config_json: String,
    pub(super) generation: Generation,
    pub(super) created: Timestamp,
    pub(super) durability: DurabilityState,

    pub(super) first_seq: StreamSeq,
    pub(super) last_seq: StreamSeq,
    pub(super) messages: u64,
    pub(super) bytes: u64,
    pub(super) last_ts: Timestamp,
    /// The log's time: the latest timestamp of a message or an `Expire` entry.
    pub(super) log_time: Timestamp,
    /// The last sequence when the time was last set back. Removed records up to it may carry later times.
    pub(super) rewound_at: StreamSeq,
    pub(super) last_msg_id: Option<Box<[u8]>>,
    /// Removed sequences between the first and the last; never at or below the first live one.
    pub(super) deleted: RoaringTreemap,
    pub(super) digest: Digest,

    /// Derived, rebuilt from block frames.
    pub(super) subjects: SubjectIndex,
    pub(super) history: HistoryReader,
    /// Derived and rebuilt from block frames, except for the ids of removed messages.
    pub(super) dedup: DedupWindow,
    /// Derived: when messages with a TTL are due.
    pub(super) ttls: BTreeSet<(Timestamp, StreamSeq)>,
    /// Every live message below this sequence is exempt from the age limit.
    pub(super) age_from: StreamSeq,
    pub(super) schedules: Schedules,

    pub(super) consumers: ConsumerSet,
    pub(super) cursors: BTreeMap<OriginId, Cursor>,
    pub(super) received: Received,
    /// The stream from whose backup this one was restored, and the last sequence that they share.
    pub(super) restored_from: Option<Cursor>,

    pub(super) term: Term,
    pub(super) ordinal: Ordinal,
    pub(super) applied: LogPosition,
    pub(super) removed: bool,
    /// A live message that `apply` needed and could not read. Once it is set, no entry is applied.
    pub(super) damaged: Option<StreamSeq>,
    /// Set between `from_image` and `finish_rebuild`.
    pub(super) rebuild: Option<Box<RebuildCounts>>,
    pub(super) applying: Option<Box<Applying>>,
    pub(super) garbage: Vec<Garbage>,
}

/// A stream's counters between two entries.
#[derive(Clone, Copy, Debug)]
pub(super) struct Summary {
    pub(super) first_seq: StreamSeq,
    pub(super) last_seq: StreamSeq,
    pub(super) messages: u64,
    pub(super) bytes: u64,
    pub(super) subjects: u64,
    pub(super) last_ts: Timestamp,
    consumers: usize,
    digest: Digest,
    generation: Generation,
}

impl StreamState {
    /// A fresh stream. `first_seq` above 1 makes the first message take that sequence.
    pub fn new(
        id: StreamId,
        settings: Settings,
        config_json: String,
        generation: Generation,
        durability: Durability,
        created: Timestamp,
        first_seq: Option<StreamSeq>,
    ) -> Self {
        let first_seq = first_seq.unwrap_or(StreamSeq::FIRST).max(StreamSeq::FIRST);
        Self {
            id,
            settings,
            config_json,
            generation,
            created,
            durability: DurabilityState::new(durability, generation),
            first_seq,
            last_seq: StreamSeq::new(first_seq.get() - 1),
            messages: 0,
            bytes: 0,
            last_ts: Timestamp::ZERO,
            log_time: Timestamp::ZERO,
            rewound_at: StreamSeq::ZERO,
            last_msg_id: None,
            deleted: RoaringTreemap::new(),
            digest: Digest::default(),
            subjects: SubjectIndex::new(),
            history: HistoryReader::default(),
            dedup: DedupWindow::default(),
            ttls: BTreeSet::new(),
            age_from: StreamSeq::ZERO,
            schedules: Schedules::default(),
            consumers: ConsumerSet::default(),
            cursors: BTreeMap::new(),
            received: Received::default(),
            restored_from: None,
            term: Term::default(),
            ordinal: Ordinal::default(),
            applied: LogPosition::default(),
            removed: false,
            damaged: None,
            rebuild: None,
            applying: None,
            garbage: Vec::new(),
        }
    }

    #[inline]
    pub(super) fn summary(&self) -> Summary {
        if let Some(entry) = &self.applying {
            return entry.before;
        }
        let Self { first_seq, last_seq, messages, bytes, last_ts, digest, generation, .. } = *self;
        Summary {
            first_seq,
            last_seq,
            messages,
            bytes,
            subjects: self.subjects.subject_count(),
            consumers: self.consumers.len(),
            last_ts,
            digest,
            generation,
        }
    }

    /// The messages and bytes to which admission adds what is in flight. That includes a partly stored frame.
    pub(super) fn totals_for_admission(&self) -> (u64, u64) {
        let before = self.summary();
        if before.last_seq < self.last_seq { (before.messages, before.bytes) } else { (self.messages, self.bytes) }
    }

    /// The stream's id.
    pub fn id(&self) -> StreamId {
        self.id
    }

    /// The settings that admission and `apply` act on.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// The configuration as the API shows it.
    pub fn config_json(&self) -> &str {
        &self.config_json
    }

    /// Generation of the configuration in force.
    pub fn generation(&self) -> Generation {
        self.summary().generation
    }

    /// When the stream was created.
    pub fn created(&self) -> Timestamp {
        self.created
    }

    /// Desired and effective durability.
    pub fn durability(&self) -> &DurabilityState {
        &self.durability
    }

    /// The lowest live sequence, or one past the last if there is none.
    pub fn first_seq(&self) -> StreamSeq {
        self.summary().first_seq
    }

    /// The highest sequence ever stored; it never goes back.
    pub fn last_seq(&self) -> StreamSeq {
        self.summary().last_seq
    }

    /// Live messages.
    pub fn messages(&self) -> u64 {
        self.summary().messages
    }

    /// The bytes of the live messages, as [`super::stored_len`] counts them.
    pub fn bytes(&self) -> u64 {
        self.summary().bytes
    }

    /// Time of the last stored message; zero before the first.
    pub fn last_ts(&self) -> Timestamp {
        self.summary().last_ts
    }

    /// The log's time: the latest timestamp of a message or an `Expire` entry.
    pub fn log_time(&self) -> Timestamp {
        self.log_time
    }

    /// Id of the last stored message, if it had one.
    pub fn last_msg_id(&self) -> Option<&[u8]> {
        self.last_msg_id.as_deref()
    }

    /// Removed sequences between the first and the last.
    pub fn deleted(&self) -> &RoaringTreemap {
        &self.deleted
    }

    /// Which live messages each subject has.
    pub fn subjects(&self) -> &SubjectIndex {
        &self.subjects
    }

    /// The duplicate window.
    pub fn dedup(&self) -> &DedupWindow {
        &self.dedup
    }

    /// The consumers.
    pub fn consumers(&self) -> &ConsumerSet {
        &self.consumers
    }

    /// How many consumers there are.
    pub fn consumer_count(&self) -> usize {
        self.summary().consumers
    }

    /// Term and ordinal of the last effective entry.
    pub fn last_effective(&self) -> (Term, Ordinal) {
        (self.term, self.ordinal)
    }

    /// The last applied log position, void entries included.
    pub fn applied(&self) -> LogPosition {
        self.applied
    }

    /// Whether the stream's removal has been applied, after which every entry is void.
    pub fn is_removed(&self) -> bool {
        self.removed
    }

    /// The live message that `apply` needed and could not read, if any.
    pub fn damaged(&self) -> Option<StreamSeq> {
        self.damaged
    }

    /// Identifies the live messages, sequences and configuration. Equal states have equal digests.
    pub fn digest(&self) -> u64 {
        let Summary { digest, first_seq, last_seq, generation, .. } = self.summary();
        digest.read(first_seq, last_seq, generation)
    }

    /// Whether this message exists.
    pub fn is_live(&self, seq: StreamSeq) -> bool {
        self.messages > 0 && seq >= self.first_seq && seq <= self.last_seq && !self.deleted.contains(seq.get())
    }
}
