//! Builds a new stream's state from an archive, which may be forged.
//!
//! An archive holds an *image* (a stream's serialized state) and the frames of its live messages and of those that it
//! retains for dead letters. Their *digest*, a checksum over sequences and record CRCs, must match the image's. That
//! detects corruption but not forgery, so sizes, counters and subjects are checked as well.

use super::{ConsumerSet, Cursor, Head, Settings, Span, StreamState};
use crate::archive::ArchiveError;
use crate::codec::{DecodeError, Reader};
use crate::durability::{Durability, DurabilityState};
use crate::frame::{Frame, Record};
use crate::ids::{Generation, LogIndex, LogPosition, Ordinal, StreamId, StreamSeq, Term, Timestamp};

/// In a long run, this many deleted sequences take about one byte of memory.
pub(super) const DELETED_PER_BYTE: u64 = 1024;
/// The API shows times as signed numbers.
pub(super) const TIME_MAX: Timestamp = Timestamp::new(i64::MAX as u64);

/// Where a restore stops. The default restores everything.
#[derive(Clone, Copy, Debug, Default)]
pub struct RestorePoint {
    /// The last sequence to keep.
    pub seq: Option<StreamSeq>,
    /// The first message that is newer is dropped, with all that follow.
    pub time: Option<Timestamp>,
}

/// Checks an archive's frames against its image, and indexes those that are kept as opening the stream will.
#[derive(Debug)]
pub struct Restoration {
    state: StreamState,
    point: RestorePoint,
    received: Span,
    last_kept: (StreamSeq, Timestamp),
}

impl Restoration {
    /// Rejects an image that is larger than `memory_max`, or whose runs of sequences would expand beyond it.
    pub fn new(image: &[u8], point: RestorePoint, memory_max: u64) -> Result<Self, ArchiveError> {
        if image.len() as u64 > memory_max {
            return Err(ArchiveError::TooLarge(image.len() as u64));
        }
        // The head follows the magic and the version. It is read first, to bound what decoding the rest allocates.
        let head = Reader::new(image.get(5..).unwrap_or_default()).bytes()?;
        let head: Head = serde_json::from_slice(head).map_err(|_| DecodeError::Unknown("state image: head"))?;
        let needed = head.last_seq.get().saturating_sub(head.first_seq.get()) / DELETED_PER_BYTE;
        if needed > memory_max {
            return Err(ArchiveError::TooLarge(needed));
        }
        if head.removed || head.first_seq == StreamSeq::ZERO || head.last_ts.max(head.log_time) > TIME_MAX {
            return Err(DecodeError::Unknown("state image: head").into());
        }
        let state = StreamState::from_image_within(image, memory_max.saturating_mul(DELETED_PER_BYTE), None)?;
        if state.consumers.iter().any(|(_, consumer)| !consumer.delivered().consumer.is_countable()) {
            return Err(DecodeError::Unknown("state image: consumers").into());
        }
        let first = state.next_kept(StreamSeq::FIRST).unwrap_or(state.first_seq);
        let last_kept = (StreamSeq::new(first.get() - 1), Timestamp::ZERO);
        Ok(Self { state, point, received: Span::default(), last_kept })
    }

    /// The configuration of the stream that was backed up, as JSON.
    #[doc(hidden)]
    pub fn config_json(&self) -> &str {
        self.state.config_json()
    }

    /// The settings of the stream that was backed up.
    pub fn settings(&self) -> &Settings {
        &self.state.settings
    }

    /// Indexes only the ids that the new stream's window has at `now`. Call it before the first frame.
    #[doc(hidden)]
    pub fn set_duplicate_window(&mut self, window_ns: u64, now: Timestamp) {
        self.state.settings.duplicate_window_ns = window_ns;
        self.state.log_time = self.state.log_time.max(now);
    }

    /// The consumers, for the caller to check or drop.
    pub fn consumers_mut(&mut self) -> &mut ConsumerSet {
        &mut self.state.consumers
    }

    /// Bytes of the messages kept so far, as limits count them, and of those that are retained for dead letters.
    pub fn bytes(&self) -> u64 {
        self.state.rebuild.as_ref().map_or(0, |counts| counts.bytes) + self.state.consumers.letters.retained_bytes()
    }

    /// Verifies the next frame, and returns the part of it to store.
    pub fn add(&mut self, frame: Frame) -> Result<Option<Frame>, ArchiveError> {
        let span = Span::of(&frame)?;
        match self.state.next_kept(self.received.last.next()) {
            Some(next) if next < span.first => return Err(ArchiveError::Missing(next)),
            Some(next) if next == span.first && frame.header().stream == self.state.id => {}
            _ => return Err(ArchiveError::Message(span.first)),
        }
        self.received.extend(span);
        for record in frame.records() {
            // The account is charged for the size that the image states.
            let bytes = (record.subject().len() + record.headers().len() + record.payload_len()) as u64;
            let is_retained = || self.state.consumers.letters.retained(record.seq).is_some_and(|it| it.bytes == bytes);
            if !(self.state.is_live(record.seq) || is_retained()) || !is_deliverable(&record) {
                return Err(ArchiveError::Message(record.seq));
            }
            match self.point {
                RestorePoint { seq: Some(last), .. } if record.seq > last => {}
                RestorePoint { time: Some(time), .. } if record.ts > time => self.point.seq = Some(self.last_kept.0),
                _ => self.last_kept = (record.seq, record.ts),
            }
        }
        let kept = match self.last_kept.0 {
            last if last == span.last => Some(frame),
            last => frame.parts(|seq| seq <= last).pop().map(Frame::parse_trusted).transpose()?,
        };
        Ok(kept.inspect(|frame| self.state.rebuild(frame)))
    }

    /// The state of the new stream. Like any new stream it has generation 0, so its first leader logs the catalog's
    /// configuration, which enforces the limits.
    pub fn finish(
        self,
        id: StreamId,
        settings: Settings,
        config_json: String,
        created: Timestamp,
    ) -> Result<StreamState, ArchiveError> {
        let Self { mut state, point, received, last_kept } = self;
        state.check_complete(&received)?;
        if let Some(last) = point.seq.filter(|last| *last < state.last_seq) {
            state.truncate(last, last_kept.1);
        }
        state.consumers.letters.number_after(created);
        // The opened stream loads the ids that are in the window at this time, and has no headroom for older ones.
        state.log_time = state.log_time.max(created);
        state.settings.duplicate_window_ns = settings.duplicate_window_ns;
        state.finish_rebuild().map_err(|_| ArchiveError::Digest)?;
        let pending = state.consumers.iter().flat_map(|(_, consumer)| consumer.iter_pending());
        let dangling: Vec<StreamSeq> = pending.map(|entry| entry.seq).filter(|seq| !state.is_live(*seq)).collect();
        for seq in dangling {
            state.consumers.messages_removed(seq, seq);
        }
        Ok(StreamState {
            id,
            settings,
            config_json,
            created,
            generation: Generation::default(),
            durability: DurabilityState::new(Durability::default(), Generation::default()),
            // A stream's creation time tells it apart from others of the same name.
            restored_from: Some(Cursor { incarnation: state.created.get(), seq: state.last_seq }),
            // A backup holds no other removed records.
            rewound_at: if state.consumers.letters.has_retained() {
                state.rewound_at.min(state.last_seq)
            } else {
                StreamSeq::ZERO
            },
            age_from: state.age_from.min(state.last_seq.next()),
            term: Term::default(),
            ordinal: Ordinal::default(),
            // Above zero, so that further replicas start from a snapshot and not from an empty log.
            applied: LogPosition { term: Term::new(1), index: LogIndex::new(1) },
            ..state
        })
    }
}

/// Whether a record is safe to deliver. Deliveries copy its bytes to a client's connection unchanged.
fn is_deliverable(record: &Record<'_>) -> bool {
    is_deliverable_subject(record.subject()) && record.bytes().ends_with(b"\r\n") && record.ts <= TIME_MAX
}

pub(in crate::stream) fn is_deliverable_subject(subject: &[u8]) -> bool {
    !subject.is_empty() && !subject.iter().any(|byte| b" \t\r\n".contains(byte))
}

impl StreamState {
    /// Truncates the stream after `last`. The rebuild must have stopped at that sequence.
    fn truncate(&mut self, last: StreamSeq, last_ts: Timestamp) {
        if let Some(counts) = &self.rebuild {
            (self.messages, self.bytes, self.digest) = (counts.messages, counts.bytes, counts.digest);
        }
        (self.last_seq, self.last_ts, self.last_msg_id) = (last, last_ts, None);
        self.first_seq = self.first_seq.min(last.next());
        self.deleted.remove_range(last.next().get()..);
        self.consumers.clamp(last.next());
    }
}
