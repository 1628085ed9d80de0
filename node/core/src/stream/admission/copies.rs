//! Admits messages that a mirror or a stream with sources copies from an *origin*, the stream that it reads. A message
//! that cannot be stored stops the copy, and is never skipped.

use std::collections::BTreeMap;

use headwater_protocol::api::error::{self, ApiError};
use headwater_protocol::copy::{Batch, Message, TOO_EARLY};
use headwater_protocol::mapping::SUBJECT_BYTES_MAX;
use headwater_protocol::subject;

use super::checks::{rollup_flags, ttl_flags};
use super::{Admission, FRAME_COUNT_MAX, HEADERS_LEN_MAX, Plan, Publish};
use crate::frame::RecordFlags;
use crate::ids::{Ordinal, StreamSeq, Timestamp};
use crate::stream::dead_letters::Received;
use crate::stream::headers::{FeatureHeaders, PublishHeaders, is_dead_letter};
use crate::stream::origin::{MIRROR_SPAN_MAX, published_len};
use crate::stream::{Advance, Command, Cursor, Origin, OriginId, PubRefusal, Records, StreamState};

/// Copying pauses at this many entries in flight. A sparse mirror needs one entry for each message (I-14).
const ENTRIES_MAX: usize = 512;
/// A source logs its cursor after this many sequences without a match, so that a new leader need not search them.
const UNLOGGED_MAX: u64 = 1 << 20;
/// One call sums counters until it has written this many bytes. Each message repeats all shares of its counter, so the
/// size of a batch does not bound that work (I-14).
const SUMMED_BYTES_MAX: usize = 256 << 10;

/// The progress of copying, including the entries in flight.
#[derive(Debug, Default)]
pub(super) struct Copies {
    cursors: BTreeMap<OriginId, Cursor>,
    pub(super) letters: Received,
    /// The time of a mirror's last message, which can be far behind the clock.
    last_ts: Timestamp,
    /// A mirror's first message will not be below this.
    first_seq: StreamSeq,
    /// Whether the open frame holds copies.
    pub(super) is_open: bool,
    /// The bytes of counters that the current call has written.
    summed_bytes: usize,
}

impl Copies {
    pub(super) fn new(state: &StreamState) -> Self {
        Self { last_ts: state.last_ts(), first_seq: state.first_seq(), ..Self::default() }
    }

    pub(super) fn rewind(&mut self, to: Timestamp) {
        self.last_ts = self.last_ts.min(to);
    }
}

/// How much of a batch was admitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Copied {
    /// The whole batch. It is stored once this entry is; `None` if it needs no entry.
    All(Option<Ordinal>),
    /// Part of the batch. Pass the batch again after yielding to other tasks, once the sequencer has
    /// [capacity](Admission::has_room) and any pending [read](Records::is_ready) has finished.
    Part,
}

/// Why a batch, or the rest of it, is not admitted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CopyError {
    /// The stream does not accept copies at the moment.
    #[error("{0}")]
    Stream(PubRefusal),
    /// The stream refused this message.
    #[error("message {0} of the origin: {1}")]
    Message(u64, PubRefusal),
    /// The message is malformed.
    #[error("message {0} of the origin has an invalid {1}")]
    Invalid(u64, &'static str),
    /// Messages before the batch are missing.
    #[error("the batch follows sequence {after}, but the stream has copied only up to {cursor}")]
    Gap {
        /// The sequence that the batch follows.
        after: u64,
        /// The last sequence that the stream has copied.
        cursor: StreamSeq,
    },
    /// The gaps would take too much memory.
    #[error("sequence {0} is more than {MIRROR_SPAN_MAX} beyond the mirror's first message")]
    TooSparse(u64),
    /// The origin was recreated, so its sequences conflict with those that the mirror holds.
    #[error("the origin was deleted and created again: promote this mirror, or delete it and create it again")]
    Recreated,
    /// The message's timestamp is ahead of this node's clock, so it must wait.
    #[error(
        "message {seq} of the origin is {seconds} s ahead of the clock of this stream's leader, and is not copied \
         before its time: check the clocks on both sides"
    )]
    TooEarly {
        /// Its sequence.
        seq: u64,
        /// How far its timestamp is ahead.
        seconds: u64,
    },
}

impl From<CopyError> for ApiError {
    fn from(why: CopyError) -> Self {
        match &why {
            CopyError::Stream(cause) | CopyError::Message(_, cause) => {
                Self { code: cause.code(), err_code: cause.err_code(), description: why.to_string().into() }
            }
            CopyError::TooEarly { .. } => Self { code: TOO_EARLY, ..error::stream_general(why) },
            _ => error::stream_general(why),
        }
    }
}

fn validate(batch: &Batch) -> Result<(), CopyError> {
    // Leaves a quarter of the valid sequences for a mirror that is promoted.
    if !(batch.after..=3 << 61).contains(&batch.through) {
        return Err(CopyError::Invalid(batch.through, "sequence"));
    }
    let mut previous = batch.after;
    for Message { seq, time_ns, subject, headers, .. } in &batch.messages {
        let checks = [
            ((previous + 1..=batch.through).contains(seq), "sequence"),
            (i64::try_from(*time_ns).is_ok(), "time"),
            (subject.len() <= SUBJECT_BYTES_MAX && subject::is_valid(subject), "subject"),
            // An origin with sources has added a header to what its publisher sent.
            (headers.len() <= 2 * HEADERS_LEN_MAX, "header size"),
        ];
        if let Some((_, what)) = checks.into_iter().find(|(holds, _)| !holds) {
            return Err(CopyError::Invalid(*seq, what));
        }
        previous = *seq;
    }
    Ok(())
}

impl Admission {
    pub(super) fn has_capacity_for_copies(&self) -> bool {
        self.copies.cursors.is_empty() || self.in_flight.pending.len() < ENTRIES_MAX
    }

    /// Lets an origin's next batch continue from the applied cursor. None of its copies may be in flight.
    #[doc(hidden)]
    pub fn forget_cursor(&mut self, origin: OriginId) {
        self.copies.cursors.remove(&origin);
    }

    /// Admits the messages of a batch that are beyond the origin's cursor, in frames of their own.
    pub fn admit_copies(
        &mut self,
        state: &StreamState,
        records: &dyn Records,
        origin: &Origin,
        batch: &Batch,
        now: Timestamp,
    ) -> Result<Copied, CopyError> {
        self.sync(state);
        self.check_open(state).map_err(CopyError::Stream)?;
        if !self.settings(state).origins.contains(&origin.id) {
            return Err(CopyError::Stream(PubRefusal::NotReady));
        }
        validate(batch)?;
        self.rewind_if_ahead(state, records, now);
        let first_ordinal = self.next_ordinal;
        let mut cursor = self.cursor_for(state, origin, batch, now)?;
        let new = &batch.messages[batch.messages.partition_point(|message| message.seq <= cursor.seq.get())..];
        // Whether the newest entry moves the cursor past every message so far. If not, the cursor is logged below, so
        // that even a repeated batch has an entry to wait for.
        let mut is_covered = batch.messages.is_empty();
        let mut stop = (new.len() > FRAME_COUNT_MAX as usize).then_some(Ok(Copied::Part));
        self.seal_open();
        self.copies.cursors.insert(origin.id, cursor);
        (self.copies.is_open, self.copies.summed_bytes) = (true, 0);
        let copied_before = state.copied_before(origin, cursor);
        for message in new.iter().take(FRAME_COUNT_MAX as usize) {
            let is_repeat =
                copied_before.iter().any(|(source, last)| message.seq <= last.get() && source.covers(origin, message));
            match if is_repeat { Ok(Some(false)) } else { self.copy(state, records, origin, message, now) } {
                Ok(Some(is_stored)) => (cursor.seq, is_covered) = (StreamSeq::new(message.seq), is_stored),
                other => {
                    stop = Some(other.map(|_| Copied::Part));
                    break;
                }
            }
        }
        self.seal_open();
        self.copies.is_open = false;
        self.copies.cursors.insert(origin.id, cursor);
        if let Some(stop) = stop {
            return stop;
        }
        cursor.seq = cursor.seq.max(StreamSeq::new(batch.through));
        // An unfiltered mirror that is promoted must not reuse the sequences of messages that it never saw.
        let ends_in_gap = origin.is_mirror() && origin.source.filters().is_empty() && self.last_seq < cursor.seq;
        if ends_in_gap {
            self.skip_through(state, cursor.seq)?;
        }
        let unlogged = state.cursor(origin.id).seq.get()..cursor.seq.get();
        // Log the cursor when it reaches the start position, so that an update that removes that position does not copy
        // the earlier messages.
        let reaches_start = origin.source.opt_start_seq.checked_sub(2).is_some_and(|seq| unlogged.contains(&seq));
        let is_due = !origin.is_mirror() && (reaches_start || unlogged.end > unlogged.start + UNLOGGED_MAX);
        if ends_in_gap || is_due || !is_covered {
            self.log_cursor(state, origin, cursor, now)?;
        }
        self.copies.cursors.insert(origin.id, cursor);
        Ok(Copied::All(self.newest_in_flight().filter(|newest| *newest >= first_ordinal)))
    }

    /// The cursor that a batch continues. A source starts over if its origin was recreated.
    fn cursor_for(
        &mut self,
        state: &StreamState,
        origin: &Origin,
        batch: &Batch,
        now: Timestamp,
    ) -> Result<Cursor, CopyError> {
        let mut cursor = self.copies.cursors.get(&origin.id).copied().unwrap_or_else(|| state.cursor(origin.id));
        let is_new = batch.incarnation != 0 && batch.incarnation != cursor.incarnation;
        // The reader of another cluster continues under a new incarnation only after verifying that the stream is the
        // same.
        let is_same_stream = origin.source.external.is_some() && !origin.source.is_import() && batch.after > 0;
        if is_new && cursor.incarnation != 0 && !is_same_stream {
            // Only an origin in this cluster knows its `resume_point`.
            let shared = StreamSeq::new(if origin.source.external.is_none() { batch.after } else { 0 });
            if origin.is_mirror() && self.last_seq > shared {
                return Err(CopyError::Recreated);
            }
            cursor.seq = cursor.seq.min(shared);
        }
        if batch.after > cursor.seq.get() {
            return Err(CopyError::Gap { after: batch.after, cursor: cursor.seq });
        }
        if is_new {
            cursor.incarnation = batch.incarnation;
            self.log_cursor(state, origin, cursor, now)?;
        }
        Ok(cursor)
    }

    fn log_cursor(
        &mut self,
        state: &StreamState,
        origin: &Origin,
        cursor: Cursor,
        now: Timestamp,
    ) -> Result<(), CopyError> {
        let cursor = if origin.is_mirror() { Cursor { seq: self.last_seq, ..cursor } } else { cursor };
        let proposed = self.propose(state, Command::Advance(Advance { origin: origin.id, cursor }), now);
        proposed.map(drop).map_err(|_| CopyError::Stream(PubRefusal::NotReady))
    }

    /// Makes a mirror's next entry follow `last`. That entry must be sequenced, because it carries the gap.
    fn skip_through(&mut self, state: &StreamState, last: StreamSeq) -> Result<(), CopyError> {
        if last == self.last_seq {
            return Ok(());
        }
        self.seal_open();
        let is_empty = state.messages() == 0 && self.in_flight.net.messages == 0 && self.in_flight.net.bytes == 0;
        self.copies.first_seq = if is_empty { last } else { self.copies.first_seq.max(state.first_seq()) };
        if last.get().saturating_sub(self.copies.first_seq.get()) > MIRROR_SPAN_MAX {
            return Err(CopyError::TooSparse(last.get()));
        }
        self.last_seq = last;
        Ok(())
    }

    /// Returns whether the message was stored, which is false for a duplicate. `None` if it must wait for backpressure
    /// to ease, for a disk read or for the next call.
    fn copy(
        &mut self,
        state: &StreamState,
        records: &dyn Records,
        origin: &Origin,
        message: &Message,
        now: Timestamp,
    ) -> Result<Option<bool>, CopyError> {
        let rejected = |why: PubRefusal| CopyError::Message(message.seq, why);
        let own = origin.transformed(message).map_err(|why| rejected(why.into()))?;
        let subject = own.as_deref().unwrap_or(&message.subject);
        if self.copies.summed_bytes >= SUMMED_BYTES_MAX
            || !self.has_room()
            || !self.is_ready(state, records, &Publish { subject, headers: &[], payload: &[], now })
        {
            return Ok(None);
        }
        let mapped = self.transformed(state, subject, now).map_err(rejected)?;
        let subject = mapped.as_deref().unwrap_or(subject);
        let (summed, counter) = self.sum(state, records, origin, subject, message).map_err(rejected)?.unzip();
        self.copies.summed_bytes += summed.as_ref().map_or(0, Message::encoded_len);
        let message = summed.as_ref().unwrap_or(message);
        // A dead letter's own headers have no effect here, as in its target.
        let found = PublishHeaders::scan(&message.headers);
        let is_letter = found.has_letter_position && is_dead_letter(&message.headers);
        let (found, settings) = (if is_letter { PublishHeaders::default() } else { found }, self.settings(state));
        if settings.limits.max_msg_size.is_some_and(|max| published_len(message) as u64 > max) {
            return Err(rejected(PubRefusal::MessageTooLarge));
        }
        self.check_payload(&message.payload).map_err(rejected)?;
        // A header that this stream does not allow stays plain text.
        let rollup = rollup_flags(settings, &found).ok().filter(|_| counter.is_none()).unwrap_or_default();
        let mut flags = rollup.with(ttl_flags(settings, &found).unwrap_or_default());
        if settings.allow_msg_ttl && !is_letter && FeatureHeaders::scan(&message.headers).is_marker() {
            flags = flags.with(RecordFlags::MARKER);
        }
        // Another origin or a client may use the same id, and a sum must not miss either's value.
        let msg_id = found.msg_id.filter(|_| counter.is_none());
        if let Some(id) = msg_id {
            let window_ns = if origin.is_mirror() { 0 } else { settings.duplicate_window_ns };
            if window_ns > 0 && self.duplicate(state, id, now.max(self.last_ts), window_ns).is_some() {
                return Ok(Some(false));
            }
            flags = flags.with(RecordFlags::HAS_MSG_ID);
        }
        let (headers, ts) = if origin.is_mirror() {
            // Messages expire by the latest time in the log, so one from the future would remove the others.
            if message.is_ahead_of(now.get()) {
                let seconds = (message.time_ns - now.get()) / 1_000_000_000;
                return Err(CopyError::TooEarly { seq: message.seq, seconds });
            }
            (None, Timestamp::new(message.time_ns).max(self.copies.last_ts))
        } else {
            (Some(origin.sourced_headers(message)), now.max(self.last_ts))
        };
        let headers = headers.as_deref().unwrap_or(&message.headers);
        let publish = Publish { subject, headers, payload: &message.payload, now: ts };
        let net = self.check_capacity(state, records, &publish, flags).map_err(rejected)?;
        let (last_seq, last_ts) = (self.last_seq, self.last_ts);
        if origin.is_mirror() {
            self.skip_through(state, StreamSeq::new(message.seq - 1))?;
        }
        let plan = Plan { flags, net, counter, ..Plan::default() };
        if let Err(why) = self.store(state, records, &publish, msg_id, plan) {
            self.last_seq = last_seq;
            return Err(rejected(why));
        }
        (self.copies.last_ts, self.last_ts) = (ts, last_ts.max(ts));
        Ok(Some(true))
    }
}
