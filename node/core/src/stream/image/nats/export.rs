//! Writes a stream as nats-server's archive, a piece at a time.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use headwater_nats_archive::{LISTED_MAX, Message, RawValue, State, Writer};
use headwater_protocol::api::stream::StreamState as ApiState;
use headwater_protocol::rfc3339::ApiTime;

use super::{Carried, id_to_text};
use crate::archive;
use crate::consumer::{ConsumerId, ConsumerState, NatsStarts};
use crate::frame::{Frame, FrameError, OwnedRecord, RecordFlags};
use crate::ids::{StreamSeq, Timestamp};
use crate::stream::headers::{self, FeatureHeaders};
use crate::stream::{Retention, StreamState};

const PIECE_BYTES_MAX: usize = 1 << 20;

/// Why a stream cannot be written as nats-server's archive.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NatsExportError {
    /// A frame does not decode.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// A payload does not decompress.
    #[error("the message at or after sequence {0} is corrupt")]
    Message(StreamSeq),
    /// A consumer's configuration is not JSON.
    #[error("the configuration of consumer {0:?} is corrupt")]
    Consumer(String),
    /// nats-server would take the messages that are not listed for acknowledged, and remove them.
    #[error(
        "consumer {0:?} keeps more than {LISTED_MAX} messages that it is not delivering, which this format cannot \
         list; use `headwater backup`, or leave out the consumers"
    )]
    TooManyKept(String),
}

/// The result of a step of a [`NatsExport`].
#[derive(Debug)]
pub enum NatsOutput {
    /// The next bytes of the archive. Empty after its end.
    Piece(Bytes),
    /// [Supply](NatsExport::supply) frames from this message on, and try again.
    NeedsFrames(StreamSeq),
}

/// An archive in progress.
#[derive(Debug)]
pub struct NatsExport {
    writer: Writer,
    consumers: VecDeque<ConsumerId>,
    starts: NatsStarts,
    /// How many of the messages written so far each consumer of a work queue has skipped. The queue keeps them, but
    /// nats-server takes them for acknowledged when it restores the stream.
    skipped: BTreeMap<ConsumerId, u64>,
    frames: VecDeque<Frame>,
    /// The next record of the first frame.
    nth: u32,
    /// The messages below this are written.
    next: StreamSeq,
    has_ended: bool,
    ready: Bytes,
}

impl NatsExport {
    /// Whether the format can list every message that the stream keeps for its consumers, so that nats-server delivers
    /// it. It has no place for dead letters.
    pub fn can_hold(state: &StreamState) -> bool {
        let fits = |(_, consumer): (_, &ConsumerState)| consumer.fits_nats();
        state.consumers.letters().is_empty()
            && !state.consumers.iter().any(|(_, consumer)| consumer.loses_backfill_in_nats())
            && (state.settings.retention == Retention::Limits || state.consumers.iter().all(fits))
    }

    /// What the stream's consumers would do differently in nats-server, losses first. It is complete once the archive
    /// has ended.
    #[doc(hidden)]
    pub fn caveats(&self, state: &StreamState) -> impl Iterator<Item = String> {
        let losses = self.skipped.iter().filter_map(|(id, count)| {
            let name = &state.consumers.get(*id)?.config().name;
            Some(format!("consumer {name} removes the messages that it skipped ({count})"))
        });
        losses.chain(state.consumers.iter().flat_map(|(_, consumer)| consumer.nats_caveats()))
    }

    /// Makes `last_per_subject` consumers start at their first message in nats-server too.
    #[doc(hidden)]
    #[must_use]
    pub fn with_starts(self, starts: NatsStarts) -> Self {
        Self { starts, ..self }
    }

    /// `state` must be [read from an image](StreamState::from_image) and not rebuilt. `shown` provides what an image
    /// lacks: the first message's time and the number of subjects.
    pub fn new(state: &StreamState, shown: &ApiState, now: Timestamp) -> Self {
        // Without `..`, so that a new field does not compile until it is carried or listed here.
        let StreamState {
            settings,
            config_json,
            created,
            log_time,
            last_msg_id,
            schedules,
            cursors,
            received,
            consumers,
            rebuild,
            // In the archive's state, or implied by its messages.
            first_seq: _,
            last_seq: _,
            messages: _,
            bytes: _,
            last_ts: _,
            deleted: _,
            digest: _,
            subjects: _,
            history: _,
            dedup: _,
            ttls: _,
            age_from: _,
            // A restore resets these.
            id: _,
            generation: _,
            durability: _,
            rewound_at: _,
            restored_from: _,
            term: _,
            ordinal: _,
            applied: _,
            removed: _,
            damaged: _,
            applying: _,
            garbage: _,
        } = state;
        let removed = rebuild.iter().flat_map(|counts| &counts.ids);
        let carried = Carried {
            settings: settings.clone(),
            config_json: config_json.clone(),
            created: *created,
            log_time: *log_time,
            last_msg_id: last_msg_id.as_deref().map(id_to_text),
            removed_ids: removed.map(|entry| (id_to_text(&entry.id), entry.seq, entry.ts)).collect(),
            schedules: schedules.moved(),
            cursors: cursors.clone(),
            received: received.clone(),
        };
        let carried = serde_json::to_string(&carried).and_then(RawValue::from_string);
        let counts = state.counts();
        let last_ts =
            if state.last_ts == Timestamp::ZERO { ApiTime::ZERO } else { ApiTime::from_ns(state.last_ts.get()) };
        let head = State {
            messages: counts.messages,
            bytes: counts.bytes,
            first_seq: counts.first_seq,
            first_ts: Some(shown.first_ts.to_string()),
            last_seq: counts.last_seq,
            last_ts: Some(last_ts.to_string()),
            num_subjects: shown.num_subjects,
            num_deleted: counts.num_deleted,
            consumer_count: consumers.len() as u64,
            headwater: Some(carried.expect("numbers, strings and maps with number keys serialize")),
        };
        Self {
            writer: Writer::new(&head, now.get()),
            consumers: consumers.iter().map(|(id, _)| id).collect(),
            starts: NatsStarts::default(),
            skipped: BTreeMap::new(),
            frames: VecDeque::new(),
            nth: 0,
            next: StreamSeq::FIRST,
            has_ended: false,
            ready: Bytes::new(),
        }
    }

    /// Takes frames that hold only live messages.
    pub fn supply(&mut self, frames: Bytes) -> Result<(), NatsExportError> {
        self.frames = archive::frames(frames).collect::<Result<_, _>>()?;
        Ok(())
    }

    /// Writes until a piece is complete or frames are needed. `state` is the one that the export began with.
    pub fn advance(&mut self, state: &StreamState) -> Result<NatsOutput, NatsExportError> {
        while self.ready.is_empty() && !self.has_ended {
            if let Some((id, consumer)) = self.consumers.pop_front().and_then(|id| Some((id, state.consumers.get(id)?)))
            {
                self.write_consumer(id, consumer, state)?;
            } else if let Some(frame) = self.frames.front() {
                let record = frame.owned_record(self.nth).ok_or(NatsExportError::Message(self.next))?;
                self.nth += 1;
                if self.nth == frame.header().count {
                    self.frames.pop_front();
                    self.nth = 0;
                }
                self.write_message(&record);
                self.count_if_skipped(&record, state);
            } else if let Some(seq) = state.next_live(self.next) {
                return Ok(NatsOutput::NeedsFrames(seq));
            } else {
                self.writer.end();
                self.has_ended = true;
            }
            if self.has_ended || self.writer.has_piece() {
                self.ready = self.writer.take().into();
            }
        }
        let len = self.ready.len().min(PIECE_BYTES_MAX);
        Ok(NatsOutput::Piece(self.ready.split_to(len)))
    }

    fn write_consumer(
        &mut self,
        id: ConsumerId,
        consumer: &ConsumerState,
        state: &StreamState,
    ) -> Result<(), NatsExportError> {
        let entry = consumer.to_nats(self.starts.position(id, consumer), state.first_seq());
        let keeps_messages = state.settings.retention != Retention::Limits;
        if keeps_messages && !consumer.fits_nats() {
            return Err(NatsExportError::TooManyKept(entry.name));
        }
        self.writer.consumer(&entry, keeps_messages).map_err(|_| NatsExportError::Consumer(entry.name))
    }

    fn count_if_skipped(&mut self, record: &OwnedRecord, state: &StreamState) {
        if state.settings.retention == Retention::WorkQueue {
            for id in state.consumers.past(record.seq(), record.subject()) {
                *self.skipped.entry(id).or_default() += 1;
            }
        }
    }

    fn write_message(&mut self, record: &OwnedRecord) {
        let (block, flags) = (record.headers(), record.flags());
        self.writer.message(&Message {
            seq: record.seq().get(),
            time: record.ts().get(),
            subject: record.subject(),
            headers: block,
            payload: record.payload(),
            ignores_ttl: !flags.has(RecordFlags::HAS_TTL) && headers::ttl(block).is_some(),
            ignores_schedule: !flags.has(RecordFlags::SCHEDULE) && FeatureHeaders::scan(block).schedule.is_some(),
        });
        self.next = record.seq().next();
    }
}
