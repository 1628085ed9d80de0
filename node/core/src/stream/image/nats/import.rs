//! Builds a new stream's frames and state from the entries of nats-server's archive, which may be forged.

use std::collections::BTreeSet;

use headwater_nats_archive::{Consumer, Error, Message, State};
use headwater_protocol::api::stream_config::StreamConfig;
use headwater_protocol::rfc3339::ApiTime;

use super::{Carried, id_from_text};
use crate::consumer::{ConsumerSet, UpdateConsumer, replay_warnings};
use crate::durability::Durability;
use crate::frame::{Compressor, Frame, FrameBuilder, FrameKind, Record, RecordFlags};
use crate::ids::{Generation, LogIndex, LogPosition, Ordinal, StreamId, StreamSeq, Term, Timestamp};
use crate::stream::headers::{self, FeatureHeaders};
use crate::stream::image::restore::{DELETED_PER_BYTE, TIME_MAX};
use crate::stream::image::{DELETED_MAX, id_copy_bytes};
use crate::stream::origin::SourceNames;
use crate::stream::schedule::{Replay, Schedules, can_fire};
use crate::stream::{Cursor, FRAME_BYTES_TARGET, FRAME_COUNT_MAX, Footprint, Settings, StreamState, stored_len};

const STATE: &str = "the archive's state";
const SECOND_NS: u64 = 1_000_000_000;
/// Messages expire by the latest time in the stream, so one from the future would remove the others.
const AHEAD_NS_MAX: u64 = 60 * SECOND_NS;
/// The most exhausted, backfill and superseded messages of all consumers. An image takes that many for each.
const KEPT_MAX: u64 = 1 << 32;
/// An id is part of a header block.
const ID_BYTES_MAX: usize = 1 << 20;

/// A restore in progress. It takes the entries in the order that their reader has checked.
///
/// It indexes subjects, TTLs, schedules and recent ids, but no other messages. So its memory grows only with what the
/// opened stream cannot do without, and a stream that does not fit the node fails before it is created.
#[derive(Debug)]
pub struct NatsImport {
    state: StreamState,
    /// The last sequence and its time, as the archive's state names them.
    end: (StreamSeq, Timestamp),
    /// The archive is Headwater's, and its stream showed a first sequence of zero.
    is_unused: bool,
    /// `None` for an archive of nats-server, and after an edit.
    carried: Option<Carried>,
    consumers: Vec<(Consumer, UpdateConsumer)>,
    open: Option<FrameBuilder>,
    /// The subjects of the open frame, which are not indexed yet. Only kept if the stream allows schedules.
    open_subjects: BTreeSet<Box<[u8]>>,
    compressor: Compressor,
    sources: SourceNames,
    schedules: Replay,
    now: Timestamp,
    deleted_max: u64,
    kept: u64,
    raised_times: u64,
    dead_schedules: u64,
}

/// A complete restore.
#[derive(Debug)]
pub struct NatsImported {
    /// The frame to store last.
    pub frame: Option<Frame>,
    /// Only good for its image. Like any new stream it has generation 0.
    pub state: StreamState,
    /// What could not be restored as it was.
    pub warnings: Vec<String>,
}

impl NatsImport {
    /// `settings` are those of `config`. Gaps between messages may take `memory_max` bytes.
    pub fn new(
        head: &State,
        id: StreamId,
        config: &StreamConfig,
        settings: Settings,
        now: Timestamp,
        memory_max: u64,
    ) -> Result<Self, Error> {
        let carried = head.headwater.as_ref().map(|json| serde_json::from_str::<Carried>(json.get()));
        let mut carried = carried.transpose().map_err(|why| Error::invalid(STATE, why))?;
        let last_ts = head.last_ts.as_deref().map(str::parse::<ApiTime>);
        let last_ts = last_ts.transpose().map_err(|why| Error::invalid(STATE, why))?;
        let last_ts = Timestamp::new(last_ts.and_then(ApiTime::ns).unwrap_or(0));
        let last_ts = last_ts.min(if carried.is_some() { TIME_MAX } else { now });
        let mut state =
            StreamState::new(id, settings, String::new(), Generation::default(), Durability::default(), now, None);
        if let Some(carried) = &mut carried {
            if carried.log_time > TIME_MAX
                || carried.cursors.values().any(|cursor| !cursor.seq.is_countable())
                || carried.removed_ids.iter().any(|(id, ..)| id.len() > ID_BYTES_MAX)
            {
                return Err(Error::invalid(STATE, "a time, a cursor or a message id is out of range"));
            }
            state.cursors = std::mem::take(&mut carried.cursors);
            state.received = std::mem::take(&mut carried.received);
            state.schedules = Schedules::with_moved(std::mem::take(&mut carried.schedules));
        }
        Ok(Self {
            state,
            end: (StreamSeq::new(head.last_seq), last_ts),
            is_unused: carried.is_some() && head.first_seq == 0,
            carried,
            consumers: Vec::new(),
            open: None,
            open_subjects: BTreeSet::new(),
            compressor: Compressor::default(),
            sources: SourceNames::of(config),
            schedules: Replay::default(),
            now,
            deleted_max: memory_max.saturating_mul(DELETED_PER_BYTE).min(DELETED_MAX),
            kept: 0,
            raised_times: 0,
            dead_schedules: 0,
        })
    }

    /// The settings and the configuration of the stream that was backed up, if the archive has them.
    pub fn original(&self) -> Option<(&Settings, &str)> {
        self.carried.as_ref().map(|carried| (&carried.settings, carried.config_json.as_str()))
    }

    /// Bytes of the messages so far, as limits count them.
    pub fn bytes(&self) -> u64 {
        self.state.bytes
    }

    /// The number of consumers so far.
    pub fn consumer_count(&self) -> usize {
        self.consumers.len()
    }

    /// Adds a consumer with its configuration in the new stream, which must have the entry's name.
    pub fn add_consumer(&mut self, mut entry: Consumer, configs: UpdateConsumer) -> Result<(), Error> {
        let others = entry.details.iter().flat_map(|details| details.backfill.iter().chain(&details.superseded));
        self.kept = entry.exhausted.iter().chain(others).fold(self.kept, |sum, (_, len)| sum.saturating_add(*len));
        if self.kept > KEPT_MAX {
            return Err(Error::invalid(format_args!("consumer {:?}", entry.name), "too many messages are exhausted"));
        }
        entry.config = String::new();
        self.consumers.push((entry, configs));
        Ok(())
    }

    /// Adds a message. Returns the frame before it, if it begins a new one.
    pub fn add_message(&mut self, message: &Message<'_>) -> Result<Option<Frame>, Error> {
        let (seq, time) = (StreamSeq::new(message.seq), Timestamp::new(message.time));
        let invalid = |why: String| Error::invalid(format_args!("message {seq}"), why);
        if self.carried.is_none() && time.since_ns(self.now) > AHEAD_NS_MAX {
            let seconds = time.since_ns(self.now) / SECOND_NS;
            return Err(invalid(format!(
                "it is {seconds} s ahead of this node's clock; check the clocks, or drop it with `nats backup edit`"
            )));
        }
        // Searches by time and the age limit need ascending times, which nats-server does not ensure.
        let ts = time.max(self.state.last_ts);
        self.raised_times += u64::from(ts > time);
        let follows = seq == self.state.last_seq.next();
        let fits = self.open.as_ref().is_some_and(|open| {
            open.count() < FRAME_COUNT_MAX
                && open.len() + message.subject.len() + message.headers.len() + message.payload.len()
                    <= FRAME_BYTES_TARGET
                && u32::try_from(ts.since_ns(open.base_ts())).is_ok()
        });
        let closed = if follows && fits { None } else { self.close() };
        self.skip_to(seq)?;
        let (flags, id) = (self.flags_of(message), self.state.id);
        if self.state.settings.allow_msg_schedules && !self.open_subjects.contains(message.subject) {
            self.open_subjects.insert(message.subject.into());
        }
        let (payload, flags) = match self.compressor.compress(message.payload) {
            Some(compressed) => (compressed, flags.with(RecordFlags::COMPRESSED)),
            None => (message.payload, flags),
        };
        let begin = || FrameBuilder::new(FrameKind::Messages, id, Term::new(1), Ordinal::new(1), seq, ts);
        let pushed =
            self.open.get_or_insert_with(begin).push_message(ts, message.subject, message.headers, payload, flags);
        pushed.map_err(|why| invalid(why.to_string()))?;
        let state = &mut self.state;
        (state.last_seq, state.last_ts) = (seq, ts);
        state.messages += 1;
        state.bytes +=
            stored_len(state.settings.storage, message.subject.len(), message.headers.len(), message.payload.len());
        Ok(closed)
    }

    /// What the duplicate window will need. The finished state leaves out its ids, which the opened stream reads again.
    #[doc(hidden)]
    pub fn id_footprint(&self) -> Footprint {
        Footprint { used: self.state.dedup.estimated_bytes() as u64, headroom: id_copy_bytes(&self.state.dedup) }
    }

    /// Ends the restore.
    pub fn finish(
        mut self,
        settings: Settings,
        config_json: String,
        created: Timestamp,
    ) -> Result<NatsImported, Error> {
        let (frame, (last_seq, last_ts)) = (self.close(), self.end);
        if last_seq > self.state.last_seq {
            self.skip_to(last_seq.next())?;
            (self.state.last_seq, self.state.last_msg_id) = (last_seq, None);
            self.state.last_ts = self.state.last_ts.max(last_ts);
        }
        let Self { mut state, is_unused, carried, consumers, now, raised_times, dead_schedules, .. } = self;
        // The opened stream loads the ids that are in the window at this time, and has no headroom for older ones.
        state.log_time = state.last_ts.max(created);
        state.schedules.finish_rebuild();
        // An image holds only the ids of removed messages.
        state.dedup.clear();
        if let Some(mut carried) = carried {
            carried.removed_ids.sort_by_key(|(_, seq, _)| *seq);
            for (id, seq, ts) in &carried.removed_ids {
                state.dedup.insert(&id_from_text(id), *seq, *ts);
            }
            state.last_msg_id = carried.last_msg_id.as_deref().map(id_from_text);
            state.log_time = state.log_time.max(carried.log_time);
            state.restored_from = Some(Cursor { incarnation: carried.created.get(), seq: state.last_seq });
        }
        if state.last_seq == StreamSeq::ZERO && !is_unused {
            // It shares no sequence with any stream. Stream info tells it from a new one by this, as nats-server does.
            state.restored_from = Some(Cursor::default());
        }
        let replays = replay_warnings(&consumers, &state);
        let consumers = ConsumerSet::from_nats(consumers, &state, now);
        // Above zero, so that further replicas start from a snapshot and not from an empty log.
        let applied = LogPosition { term: Term::new(1), index: LogIndex::new(1) };
        let warnings = [
            (raised_times, "messages that were older than the one before them, and now have its time"),
            (dead_schedules, "schedules that are invalid or not the first message of their subject, and will not fire"),
        ];
        let warnings = warnings.into_iter().filter(|(count, _)| *count > 0);
        Ok(NatsImported {
            frame,
            state: StreamState { settings, config_json, created, consumers, applied, ..state },
            warnings: warnings.map(|(count, what)| format!("{what}: {count}")).chain(replays).collect(),
        })
    }

    /// Counts the sequences between the last message and `next` as removed.
    fn skip_to(&mut self, next: StreamSeq) -> Result<(), Error> {
        let state = &mut self.state;
        if state.messages == 0 {
            state.first_seq = next;
        } else if next > state.last_seq.next() {
            let deleted = next.get() - state.first_seq.get() - state.messages;
            if deleted > self.deleted_max {
                let entry = format!("the list of gaps before sequence {next}");
                let (bytes, max) = (deleted.div_ceil(DELETED_PER_BYTE), self.deleted_max / DELETED_PER_BYTE);
                return Err(Error::TooLarge { entry, bytes, max });
            }
            state.deleted.insert_range(state.last_seq.next().get()..next.get());
        }
        Ok(())
    }

    /// The flags that still matter once a message is stored.
    fn flags_of(&mut self, message: &Message<'_>) -> RecordFlags {
        if message.headers.is_empty() || headers::is_dead_letter(message.headers) {
            return RecordFlags::NONE;
        }
        let (settings, found) = (&self.state.settings, FeatureHeaders::scan(message.headers));
        let has_ttl = settings.allow_msg_ttl && !message.ignores_ttl && headers::ttl(message.headers).is_some();
        let has_schedule = settings.allow_msg_schedules && !message.ignores_schedule && found.schedule.is_some();
        // Only the oldest message of a subject is ever advanced, so a later schedule would stay due for ever.
        let fires = has_schedule
            && can_fire(&found)
            && self.state.subjects.get(message.subject).is_none()
            && !self.open_subjects.contains(message.subject);
        self.dead_schedules += u64::from(has_schedule && !fires);
        let flags = [
            (RecordFlags::HAS_MSG_ID, headers::msg_id(message.headers).is_some()),
            (RecordFlags::HAS_TTL, has_ttl),
            (RecordFlags::MARKER, settings.allow_msg_ttl && found.is_marker()),
            (RecordFlags::SCHEDULE, fires),
        ];
        flags.into_iter().filter(|(_, is_set)| *is_set).fold(RecordFlags::NONE, |all, (flag, _)| all.with(flag))
    }

    fn close(&mut self) -> Option<Frame> {
        let frame = Frame::parse_trusted(self.open.take()?.finish()).expect("a frame that was just built is valid");
        self.open_subjects.clear();
        for record in frame.records() {
            self.index(&record);
        }
        let last = frame.record(frame.header().count - 1);
        self.state.last_msg_id = headers::msg_id(last.headers()).map(Into::into);
        self.state.dedup.expire(last.ts.max(self.now), self.state.settings.duplicate_window_ns);
        Some(frame)
    }

    fn index(&mut self, record: &Record<'_>) {
        let state = &mut self.state;
        state.digest.add(record.seq, record.crc);
        if record.flags.has(RecordFlags::HAS_MSG_ID)
            && let Some(id) = headers::msg_id(record.headers())
        {
            state.dedup.insert(id, record.seq, record.ts);
        }
        let has_timer = record.flags.has(RecordFlags::HAS_TTL) || record.flags.has(RecordFlags::SCHEDULE);
        if has_timer || state.subjects.get(record.subject()).is_none() {
            state.index_derived(record);
        }
        if self.carried.is_some() {
            return;
        }
        if state.settings.allow_msg_schedules {
            self.schedules.add(record, &mut state.schedules);
        }
        if let Some((origin, seq)) = self.sources.position(record.headers()) {
            state.cursors.insert(origin, Cursor { incarnation: 0, seq });
        }
    }
}
