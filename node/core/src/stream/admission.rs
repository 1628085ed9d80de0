//! The leader's sequencer. It makes every check that can refuse a publish or a command, against the applied state plus
//! the entries in flight. An admitted message gets the next sequence and is appended to the open frame, which becomes
//! the next Raft entry.

mod batch;
mod checks;
mod copies;
mod counter;
mod dead_letters;
mod growth;
mod held_letters;
mod interest;
mod outlook;
mod reads;
mod rewind;
mod scheduling;
mod size;
mod timers;

use std::collections::VecDeque;

pub use batch::{AbandonReason, BATCH_BYTES_MAX, BATCH_MESSAGES_MAX};
use bytes::Bytes;
pub use copies::{Copied, CopyError};
use dashu_int::IBig;
use headwater_protocol::headers::HeaderBuilder;
pub use timers::TimerRound;

use super::Records;
use super::apply::Rejection;
use super::command::{BeginBody, Command};
use super::counter::Counter;
use super::headers::{FeatureHeaders, PublishHeaders};
use super::in_flight::{InFlight, Net, Pending, Removal};
use super::limits::{Retention, Settings};
use super::refusal::{FeatureError, PubRefusal};
use super::republish::Republished;
use super::schedule::PURGE;
use super::state::StreamState;
use crate::format_level::FormatLevel;
use crate::frame::{Compressor, FrameBuilder, FrameFull, FrameKind, RECORD_HEADER_LEN, RecordFlags};
use crate::hash::mix64;
use crate::ids::{Ordinal, StreamId, StreamSeq, Term, Timestamp};
use crate::memory::GroupBudget;

/// An open frame is sealed when the next message would bring it above this, in bytes.
pub const FRAME_BYTES_TARGET: usize = 256 << 10;
/// The most records in one frame.
pub const FRAME_COUNT_MAX: u32 = 4096;
/// Largest header block, in bytes.
pub const HEADERS_LEN_MAX: usize = 64 << 10;
/// Callers stop admitting above this many bytes in flight, per group.
pub const IN_FLIGHT_BYTES_MAX: usize = 8 << 20;

/// A message to admit.
#[derive(Clone, Copy, Debug)]
pub struct Publish<'a> {
    /// Literal subject.
    pub subject: &'a [u8],
    /// Header block with its final blank line, or nothing.
    pub headers: &'a [u8],
    /// Payload.
    pub payload: &'a [u8],
    /// The leader's clock.
    pub now: Timestamp,
}

/// An admitted message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Admitted {
    /// The sequence to acknowledge.
    pub seq: StreamSeq,
    /// The entry that must be durable before the message is acknowledged. `None` for a duplicate of an applied message,
    /// and for a buffered message of an atomic batch.
    pub ordinal: Option<Ordinal>,
    /// Set to `seq` if this was a duplicate: nothing was stored.
    pub duplicate_of: Option<StreamSeq>,
    /// Set for a message of an atomic batch.
    pub batch: Option<BatchPart>,
}

/// The role of a message in its atomic batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchPart {
    /// The message is buffered until the commit. It has no sequence yet, and may still be lost.
    Kept,
    /// The message committed the batch. `seq` is the sequence of the batch's last message.
    Committed {
        /// The number of messages in the batch.
        count: u64,
    },
}

/// A refused message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refused {
    /// The reason.
    pub why: PubRefusal,
    /// The refusal depends on the entries in flight up to this one. The reply must wait until that entry may be
    /// acknowledged, or it would reveal a position that can still be lost (I-5).
    pub after: Option<Ordinal>,
}

/// A command that has been sequenced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Proposed {
    /// Its ordinal.
    pub ordinal: Ordinal,
}

#[derive(Debug)]
struct Open {
    builder: FrameBuilder,
    ordinal: Ordinal,
    net: Net,
}

/// The sequencer of one stream at its leader.
///
/// Create one per term, once every entry committed before that term is applied, and keep it for the whole term. After a
/// refused proposal, call [`Admission::refused`] and [`Admission::reset`], which never reuse an ordinal. The first
/// frame is a `Begin`, which `apply` accepts only if the state is still the one that the sequencer started from.
#[derive(Debug)]
pub struct Admission {
    stream: StreamId,
    term: Term,
    /// Ordinal of the next frame.
    next_ordinal: Ordinal,
    last_seq: StreamSeq,
    last_ts: Timestamp,
    open: Option<Open>,
    /// The lengths of the last two frames with messages. Growing a frame copies it, so after two large frames the next
    /// one is allocated at full size.
    recent_lens: [usize; 2],
    sealed: VecDeque<(Ordinal, Bytes)>,
    in_flight: InFlight,
    batches: batch::OpenBatches,
    /// Set while an atomic batch is admitted: the last sequence before the batch. Its messages' expected subject
    /// sequences are compared with the stream up to there.
    before_batch: Option<StreamSeq>,
    halted: bool,
    compressor: Option<Compressor>,
    timers: timers::Timers,
    copies: copies::Copies,
    pacing: held_letters::Pacing,
    republished: VecDeque<(Ordinal, Republished)>,
    /// The counter value that the newest message stored.
    last_total: Option<IBig>,
    budget: Option<GroupBudget>,
    /// The bytes that the account's storage limit leaves for each replica.
    account_capacity: Option<u64>,
    format_level: FormatLevel,
}

/// The sequencer's position before an atomic batch, for rolling back if the batch is refused.
struct Mark {
    next_ordinal: Ordinal,
    last_seq: StreamSeq,
    last_ts: Timestamp,
    in_flight: super::in_flight::Mark,
}

impl Admission {
    /// Starts a term's sequencer.
    pub fn new(state: &StreamState, term: Term) -> Self {
        Self::start(state, term, Ordinal::new(1))
    }

    /// Restarts from applied state, after a refused proposal or a void `Begin`. All frames in flight are abandoned. If
    /// one still reaches the log after the new `Begin`, it is void; if it takes effect first, that `Begin` is void.
    pub fn reset(&mut self, state: &StreamState, term: Term) {
        // The new `Begin` needs an ordinal above every one used in this term.
        let unused = if term == self.term { self.next_ordinal } else { Ordinal::new(1) };
        let (compressor, budget, format_level) = (self.compressor.take(), self.budget.take(), self.format_level);
        let pacing = std::mem::take(&mut self.pacing);
        *self = Self { compressor, pacing, budget, format_level, ..Self::start(state, term, unused) };
    }

    fn start(state: &StreamState, term: Term, unused: Ordinal) -> Self {
        let next_ordinal = match state.last_effective() {
            (same, ordinal) if same == term => unused.max(ordinal.next()),
            _ => unused,
        };
        let mut admission = Self {
            stream: state.id(),
            term,
            next_ordinal,
            last_seq: state.last_seq(),
            last_ts: state.last_ts().max(state.log_time()),
            open: None,
            sealed: VecDeque::new(),
            in_flight: InFlight::default(),
            batches: batch::OpenBatches::default(),
            before_batch: None,
            halted: false,
            compressor: None,
            recent_lens: [0; 2],
            timers: timers::Timers::default(),
            copies: copies::Copies::new(state),
            pacing: held_letters::Pacing::default(),
            republished: VecDeque::new(),
            last_total: None,
            budget: None,
            account_capacity: None,
            format_level: FormatLevel::ONE,
        };
        admission.begin(state);
        admission
    }

    /// Records that Raft refused a proposal, and halts admission until [`Admission::reset`]. Returns the first and last
    /// ordinal that failed: the refused entry and all later ones.
    pub fn refused(&mut self, ordinal: Ordinal) -> (Ordinal, Ordinal) {
        self.halted = true;
        self.open = None;
        self.sealed.clear();
        let last = Ordinal::new(self.next_ordinal.get().saturating_sub(1));
        (ordinal, last.max(ordinal))
    }

    /// Turns payload compression on or off. Turn it on only while every node of the cluster can read compressed
    /// payloads.
    pub fn set_compressing(&mut self, on: bool) {
        if on != self.compressor.is_some() {
            self.compressor = on.then(Compressor::default);
        }
    }

    /// Lets entries follow the rules of this level, which every node of the cluster must support.
    #[doc(hidden)]
    pub fn set_format_level(&mut self, level: FormatLevel) {
        self.format_level = self.format_level.max(level);
    }

    /// Whether the sequencer waits for [`Admission::reset`].
    pub fn is_halted(&self) -> bool {
        self.halted
    }

    /// Term of this sequencer.
    pub fn term(&self) -> Term {
        self.term
    }

    /// The last sequence assigned.
    pub fn last_seq(&self) -> StreamSeq {
        self.last_seq
    }

    /// Bytes that are sequenced and not applied, the open frame included.
    pub fn in_flight_bytes(&self) -> usize {
        self.in_flight.pending_bytes + self.open.as_ref().map_or(0, |open| open.builder.len())
    }

    /// Whether the entries in flight are below their limits. If not, callers must apply backpressure.
    pub fn has_room(&self) -> bool {
        self.in_flight_bytes() < IN_FLIGHT_BYTES_MAX && self.has_capacity_for_copies()
    }

    /// Ordinal of the newest frame, open or sealed, that is not applied.
    pub fn newest_in_flight(&self) -> Option<Ordinal> {
        match &self.open {
            Some(open) => Some(open.ordinal),
            None => self.in_flight.pending.back().map(|pending| pending.ordinal),
        }
    }

    /// Drops the in-flight entries that the state has applied. The methods that sequence entries call this first.
    pub fn sync(&mut self, state: &StreamState) {
        let (term, ordinal) = state.last_effective();
        if term != self.term {
            return;
        }
        self.in_flight.applied(ordinal);
        if self.open.is_none() && self.in_flight.pending.is_empty() {
            self.in_flight.drop_subjects();
        }
    }

    /// Frees what bursts have left in its buffers. Call it on each tick.
    #[doc(hidden)]
    pub fn trim(&mut self, state: &StreamState) {
        self.sync(state);
        crate::memory::trim!(self.sealed, self.republished);
        self.in_flight.trim();
        self.batches.trim();
    }

    /// The settings that will be in force when the next entry applies.
    fn settings<'a>(&'a self, state: &'a StreamState) -> &'a Settings {
        self.in_flight.settings.as_ref().map_or(state.settings(), |(_, settings)| settings)
    }

    fn take_ordinal(&mut self) -> Ordinal {
        let ordinal = self.next_ordinal;
        self.next_ordinal = ordinal.next();
        ordinal
    }

    fn begin(&mut self, state: &StreamState) {
        let (after_term, after_ordinal) = state.last_effective();
        let body = BeginBody { after_term, after_ordinal }.encode();
        self.push_command(FrameKind::Begin, &body).expect("16 bytes fit a frame");
    }

    fn push_command(&mut self, kind: FrameKind, body: &[u8]) -> Result<Ordinal, Rejection> {
        let mut builder =
            FrameBuilder::new(kind, self.stream, self.term, self.next_ordinal, self.last_seq.next(), self.last_ts);
        builder.reserve(RECORD_HEADER_LEN + body.len() + 8);
        builder.push_body(body).map_err(|_| Rejection::TooLarge)?;
        if kind == FrameKind::Consumers && self.format_level >= FormatLevel::ENTRY_RULES {
            builder.mark_level_4_rules();
        }
        if matches!(kind, FrameKind::DeleteMessage | FrameKind::Expire)
            && self.format_level >= FormatLevel::SUPERSEDED_MESSAGES
        {
            builder.mark_level_5_rules();
        }
        let ordinal = self.take_ordinal();
        self.push_sealed(ordinal, kind, builder.finish(), Net::default());
        Ok(ordinal)
    }

    fn push_sealed(&mut self, ordinal: Ordinal, kind: FrameKind, frame: Bytes, net: Net) {
        self.sealed.push_back((ordinal, frame.clone()));
        self.in_flight.push(Pending { ordinal, kind, frame, last_seq: self.last_seq, net });
    }

    fn mark(&self) -> Mark {
        let Self { next_ordinal, last_seq, last_ts, in_flight, .. } = self;
        Mark { next_ordinal: *next_ordinal, last_seq: *last_seq, last_ts: *last_ts, in_flight: in_flight.mark() }
    }

    /// Discards the open frame, which was started after `mark`, and the in-flight records of its messages.
    fn roll_back_to(&mut self, mark: Mark) {
        self.open = None;
        self.next_ordinal = mark.next_ordinal;
        self.last_seq = mark.last_seq;
        self.last_ts = mark.last_ts;
        self.republished.retain(|(_, copy)| copy.seq <= mark.last_seq);
        self.in_flight.roll_back_to(mark.in_flight, mark.last_seq);
    }

    fn seal_open(&mut self) {
        if let Some(Open { mut builder, ordinal, net }) = self.open.take() {
            if self.copies.is_open {
                builder.mark_copied();
            }
            self.recent_lens = [self.recent_lens[1], builder.len()];
            self.push_sealed(ordinal, FrameKind::Messages, builder.finish(), net);
        }
    }

    /// The next frame to propose, in order; call until `None` once per loop turn.
    pub fn seal(&mut self) -> Option<(Ordinal, Bytes)> {
        if self.sealed.is_empty() {
            self.seal_open();
        }
        self.sealed.pop_front()
    }

    /// Sequences a command after everything admitted so far. A purge is stamped with the last sequence, so that it
    /// never removes a newer message.
    pub fn propose(
        &mut self,
        state: &StreamState,
        mut command: Command,
        now: Timestamp,
    ) -> Result<Proposed, Rejection> {
        self.sync(state);
        if state.is_removed() || self.in_flight.stream_removal.is_some() {
            return Err(Rejection::Removed);
        }
        if self.halted {
            return Err(Rejection::NotReady);
        }
        let settings = self.settings(state);
        match &mut command {
            Command::Purge(_) | Command::DeleteMessage(_) if settings.sealed => {
                return Err(Rejection::Sealed);
            }
            Command::Purge(_) if settings.deny_purge => return Err(Rejection::PurgeDenied),
            Command::DeleteMessage(_) if settings.deny_delete => {
                return Err(Rejection::DeleteDenied);
            }
            Command::Purge(purge) => purge.up_to_last = self.last_seq,
            Command::Config(change) if self.format_level >= FormatLevel::REPLACED_SOURCES => {
                change.settings.replaced_sources = state.sources_replaced_by(&change.settings);
            }
            Command::Expire(expire) => {
                expire.now = expire.now.max(self.last_ts).max(now);
                self.last_ts = expire.now;
            }
            _ => {}
        }
        let removal = self.removal_by(state, &command);
        self.last_ts = self.last_ts.max(now);
        self.seal_open();
        let ordinal = self.push_command(command.kind(), &command.encode())?;
        self.in_flight.removals.extend(removal.map(|removal| (ordinal, removal)));
        match command {
            Command::Config(change) => {
                self.last_seq = change.settings.starting_after(self.last_seq);
                self.in_flight.settings = Some((ordinal, Box::new(change.settings)));
            }
            Command::Consumers(body) => self.note_interest(state, ordinal, &body),
            Command::Remove(_) => self.in_flight.stream_removal = Some(ordinal),
            _ => {}
        }
        Ok(Proposed { ordinal })
    }

    /// Admits a message into the open frame, or refuses it. A refused message takes no sequence.
    pub fn admit(
        &mut self,
        state: &StreamState,
        records: &dyn Records,
        publish: Publish<'_>,
    ) -> Result<Admitted, Refused> {
        self.sync(state);
        self.rewind_if_ahead(state, records, publish.now);
        let found = PublishHeaders::scan(publish.headers);
        if let Some(id) = found.batch_id {
            return self.admit_batched(state, records, &publish, &found, id);
        }
        let mapped = self.transformed(state, publish.subject, publish.now).map_err(|why| self.refuse(why))?;
        let subject = mapped.as_deref().unwrap_or(publish.subject);
        let publish = Publish { subject, now: publish.now.max(self.last_ts), ..publish };
        match self.decide(state, records, &publish, &found) {
            Ok(Decision::Duplicate(admitted)) => Ok(admitted),
            Ok(Decision::Store(plan)) => {
                self.store(state, records, &publish, found.msg_id, plan).map_err(|why| self.refuse(why))
            }
            Err(why) => Err(self.refuse(why)),
        }
    }

    fn refuse(&self, why: PubRefusal) -> Refused {
        let after = if Self::reveals_state(&why) { self.newest_in_flight() } else { None };
        Refused { why, after }
    }

    /// Whether a refusal tells the publisher about stored messages or settings, which must be durable first (I-5).
    #[doc(hidden)]
    pub fn reveals_state(why: &PubRefusal) -> bool {
        match why {
            PubRefusal::WrongLastSequence(_)
            | PubRefusal::WrongLastSequenceInFlight
            | PubRefusal::WrongLastMsgId(_)
            | PubRefusal::BatchDuplicate
            | PubRefusal::MaxMessages
            | PubRefusal::MaxBytes
            | PubRefusal::MaxMessagesPerSubject
            | PubRefusal::Sealed
            | PubRefusal::Feature(FeatureError::Scheduler | FeatureError::CounterBroken)
            | PubRefusal::StreamNotFound => true,
            PubRefusal::NotReady
            | PubRefusal::NoRoom
            | PubRefusal::AccountFull
            | PubRefusal::MessageTooLarge
            | PubRefusal::HeadersTooLarge
            | PubRefusal::WrongStream
            | PubRefusal::LastSubjectWithoutSequence
            | PubRefusal::Rollup(_)
            | PubRefusal::TtlInvalid
            | PubRefusal::TtlDisabled
            | PubRefusal::AtomicDisabled
            | PubRefusal::BatchId
            | PubRefusal::BatchSequence
            | PubRefusal::BatchCommit
            | PubRefusal::BatchIncomplete
            | PubRefusal::BatchTooLarge(_)
            | PubRefusal::BatchTooLong
            | PubRefusal::BatchHeader(_)
            | PubRefusal::TooManyBatches
            | PubRefusal::Feature(_)
            | PubRefusal::SourceHeader => false,
        }
    }

    /// The subject after the stream's transform; `None` if it is unchanged.
    fn transformed(&self, state: &StreamState, subject: &[u8], now: Timestamp) -> Result<Option<Vec<u8>>, PubRefusal> {
        let Some(transform) = &self.settings(state).subject_transform else { return Ok(None) };
        transform
            .apply(subject, mix64(now.get(), self.last_seq.get()))
            .map_err(|_| FeatureError::TransformResult.into())
    }

    /// Sequences a message that passed every check. `publish.now` is its timestamp.
    fn store(
        &mut self,
        state: &StreamState,
        records: &dyn Records,
        publish: &Publish<'_>,
        msg_id: Option<&[u8]>,
        plan: Plan,
    ) -> Result<Admitted, PubRefusal> {
        let stored = plan.rewritten(publish);
        let copy = self.copy_to_republish(state, records, &stored);
        let (seq, ordinal) = self.append(&stored, msg_id, plan.flags, plan.net)?;
        if self.settings(state).retention == Retention::Interest
            && self.format_level >= FormatLevel::ENTRY_RULES
            && let Some(open) = &mut self.open
        {
            open.builder.mark_level_4_rules();
        }
        self.note_len(state, &stored, seq);
        self.spend_credit(state, &stored);
        if let Some(copy) = copy {
            self.republished.push_back((ordinal, copy));
        }
        if plan.flags.has(RecordFlags::SCHEDULE) {
            self.in_flight.schedules.push(stored.subject, seq, ());
        }
        if plan.flags.has(RecordFlags::UPDATES_SCHEDULE)
            && let FeatureHeaders { scheduler: Some(ended), schedule_next: Some(PURGE), .. } =
                FeatureHeaders::scan(stored.headers)
        {
            self.in_flight.ended_schedules.push(ended, seq, ());
        }
        if let Some(counter) = &plan.counter {
            self.in_flight.counters.push(stored.subject, seq, counter.clone());
        }
        self.last_total = plan.counter.map(|counter| counter.total);
        Ok(Admitted { seq, ordinal: Some(ordinal), duplicate_of: None, batch: None })
    }

    fn copy_to_republish(
        &mut self,
        state: &StreamState,
        records: &dyn Records,
        stored: &Publish<'_>,
    ) -> Option<Republished> {
        let (settings, seq) = (self.settings(state), self.last_seq.next());
        if settings.republish.is_none() || self.is_unwanted(state, stored.subject) {
            return None;
        }
        let previous = self.last_of(state, records, stored.subject, self.last_seq).seq.unwrap_or(StreamSeq::ZERO);
        let settings = self.settings(state);
        settings.republish.as_ref()?.copy(&settings.name, stored, seq, previous)
    }

    /// The next message to republish, and the entry that must first be as durable as an acknowledgement promises.
    /// Call until `None` after [`Admission::admit`] and [`Admission::run_timers`].
    pub fn next_republished(&mut self) -> Option<(Ordinal, Republished)> {
        self.republished.pop_front()
    }

    /// Appends a message to the open frame. If that is full, starts a new frame, except within an atomic batch.
    fn append(
        &mut self,
        publish: &Publish<'_>,
        msg_id: Option<&[u8]>,
        flags: RecordFlags,
        net: Net,
    ) -> Result<(StreamSeq, Ordinal), PubRefusal> {
        let (ts, is_in_batch) = (publish.now, self.before_batch.is_some());
        let mut compressor = self.compressor.take();
        let compressed = compressor.as_mut().and_then(|compressor| compressor.compress(publish.payload));
        let flags = if compressed.is_some() { flags.with(RecordFlags::COMPRESSED) } else { flags };
        let stored = Publish { payload: compressed.unwrap_or(publish.payload), ..*publish };
        let record_len = RECORD_HEADER_LEN + stored.subject.len() + stored.headers.len() + stored.payload.len() + 6;
        if let Some(open) = &self.open
            && !is_in_batch
            && (open.builder.len() + record_len > FRAME_BYTES_TARGET || open.builder.count() >= FRAME_COUNT_MAX)
        {
            self.seal_open();
        }
        let pushed = match self.push(&stored, ts, flags, record_len) {
            Err(FrameFull::TooOld) if !is_in_batch => {
                self.seal_open();
                self.push(&stored, ts, flags, record_len)
            }
            pushed => pushed,
        };
        self.compressor = compressor.map(Compressor::at_rest);
        let seq = pushed.map_err(|_| PubRefusal::MessageTooLarge)?;
        debug_assert_eq!(seq, self.last_seq.next());
        self.last_seq = seq;
        self.last_ts = ts;
        self.in_flight.net.add(net);
        self.in_flight.note_subject(publish.subject, seq);
        if let Some(id) = msg_id {
            self.in_flight.ids.insert(id, seq, ts);
            self.in_flight.last_msg_id = Some((seq, Some(id.into())));
        } else {
            self.in_flight.last_msg_id = Some((seq, None));
        }
        let open = self.open.as_mut().expect("push left the frame open");
        open.net.add(net);
        let ordinal = open.ordinal;
        if flags.has(RecordFlags::ROLLUP_ALL) {
            self.in_flight.removals.push_back((ordinal, Removal::Through(StreamSeq::new(seq.get() - 1))));
        }
        Ok((seq, ordinal))
    }

    fn push(
        &mut self,
        publish: &Publish<'_>,
        ts: Timestamp,
        flags: RecordFlags,
        record_len: usize,
    ) -> Result<StreamSeq, FrameFull> {
        if self.open.is_none() {
            let mut builder = FrameBuilder::new(
                FrameKind::Messages,
                self.stream,
                self.term,
                self.next_ordinal,
                self.last_seq.next(),
                ts,
            );
            let expected = self.recent_lens[0].min(self.recent_lens[1]);
            builder.reserve(record_len.max(if expected > FRAME_BYTES_TARGET / 2 { FRAME_BYTES_TARGET } else { 0 }));
            let Publish { subject, headers, payload, .. } = *publish;
            let seq = builder.push_message(ts, subject, headers, payload, flags)?;
            let ordinal = self.take_ordinal();
            self.open = Some(Open { builder, ordinal, net: Net::default() });
            return Ok(seq);
        }
        let open = self.open.as_mut().expect("checked above");
        open.builder.push_message(ts, publish.subject, publish.headers, publish.payload, flags)
    }
}

enum Decision {
    Duplicate(Admitted),
    Store(Plan),
}

/// How a message is stored.
#[derive(Default)]
struct Plan {
    flags: RecordFlags,
    net: Net,
    /// Replaces the published headers.
    headers: Option<Vec<u8>>,
    /// Replaces the published payload.
    payload: Option<Vec<u8>>,
    /// The new value of a counter.
    counter: Option<Counter>,
}

impl Plan {
    fn rewritten<'a>(&'a self, publish: &Publish<'a>) -> Publish<'a> {
        let headers = self.headers.as_deref().unwrap_or(publish.headers);
        Publish { headers, payload: self.payload.as_deref().unwrap_or(publish.payload), ..*publish }
    }

    fn set_header(&mut self, publish: &Publish<'_>, name: &str, value: &str) {
        let mut headers = HeaderBuilder::from_block(self.rewritten(publish).headers);
        headers.set(name, value);
        self.headers = Some(headers.finish());
    }

    fn remove_header(&mut self, publish: &Publish<'_>, name: &str) {
        let mut headers = HeaderBuilder::from_block(self.rewritten(publish).headers);
        headers.remove(name);
        self.headers = Some(headers.finish());
    }
}
