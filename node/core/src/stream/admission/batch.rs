//! Atomic batches (NATS ADR-50): messages that are stored together, or not at all.
//!
//! The leader buffers the messages of a batch in memory until its commit, and then admits them in order into a frame of
//! their own. A frame is one Raft entry, so the batch is atomic. The next leader receives the open batches only in a
//! planned leadership transfer.

use std::borrow::Cow;
use std::collections::{HashMap, HashSet};

use headwater_protocol::headers::HeaderBuilder;

use super::super::Records;
use super::super::headers::PublishHeaders;
use super::super::limits::Settings;
use super::super::refusal::{FeatureError, PubRefusal};
use super::super::state::StreamState;
use super::{Admission, Admitted, BatchPart, Decision, Publish, Refused};
use crate::format_level::FormatLevel;
use crate::frame::RecordFlags;
use crate::ids::{StreamSeq, Timestamp};
use crate::memory::Growth;
use crate::message_size::excess;

/// The most messages in a batch, as in nats-server.
pub const BATCH_MESSAGES_MAX: u64 = 1_000;
/// The most bytes in a batch, which must fit in one Raft entry. From format level 4, its largest message counts for at
/// most 4 MiB.
pub const BATCH_BYTES_MAX: usize = 16 << 20;
/// The most open batches per stream, as in nats-server.
const OPEN_MAX: usize = 50;
/// The most bytes that all open batches of a stream may buffer (I-14).
const OPEN_BYTES_MAX: usize = 64 << 20;
/// The longest batch id, in bytes.
const ID_LEN_MAX: usize = 64;
/// A batch is abandoned after receiving nothing for this long, as in nats-server.
const IDLE_NS: u64 = 10_000_000_000;

const COMMIT_HEADER: &str = "Nats-Batch-Commit";

/// Why a batch was abandoned, as its advisory reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AbandonReason {
    /// No message arrived for ten seconds.
    Timeout,
    /// The batch has too many messages or bytes.
    Large,
    /// A message is missing.
    Incomplete,
}

impl AbandonReason {
    /// The name that nats-server uses.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Timeout => "timeout",
            Self::Large => "large",
            Self::Incomplete => "incomplete",
        }
    }
}

/// The messages of one open batch, concatenated.
#[derive(Debug, Default)]
struct BufferedBatch {
    bytes: Vec<u8>,
    /// Where subject, headers and payload of each message end.
    ends: Vec<[usize; 3]>,
    /// The [`excess`] of its largest message, which does not count against the limits.
    excess: usize,
    last_activity: Timestamp,
}

impl BufferedBatch {
    fn push(&mut self, publish: &Publish<'_>) {
        let ends = [publish.subject, publish.headers, publish.payload].map(|part| {
            self.bytes.extend_from_slice(part);
            self.bytes.len()
        });
        self.ends.push(ends);
    }

    fn messages(&self) -> impl Iterator<Item = [&[u8]; 3]> {
        let starts = std::iter::once(0).chain(self.ends.iter().map(|ends| ends[2]));
        starts.zip(&self.ends).map(|(start, &[subject, headers, payload])| {
            [&self.bytes[start..subject], &self.bytes[subject..headers], &self.bytes[headers..payload]]
        })
    }
}

/// The open batches of a stream at its leader.
#[derive(Debug, Default)]
pub(super) struct OpenBatches {
    open: HashMap<Box<[u8]>, BufferedBatch>,
    bytes: usize,
    abandoned: Vec<(Box<[u8]>, AbandonReason)>,
}

impl OpenBatches {
    pub(super) fn trim(&mut self) {
        crate::memory::trim!(self.open, self.abandoned);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    fn take(&mut self, id: &[u8]) -> Option<BufferedBatch> {
        let buffered = self.open.remove(id)?;
        self.bytes -= buffered.bytes.len();
        Some(buffered)
    }

    fn abandon(&mut self, id: &[u8], why: AbandonReason) {
        if self.take(id).is_some() {
            self.abandoned.push((id.into(), why));
        }
    }

    /// Buffers a message. Returns the whole batch if this message commits it.
    fn add(
        &mut self,
        settings: &Settings,
        publish: &Publish<'_>,
        found: &PublishHeaders<'_>,
        id: &[u8],
        level: FormatLevel,
    ) -> Result<Option<BufferedBatch>, PubRefusal> {
        let len = publish.subject.len() + publish.headers.len() + publish.payload.len();
        if settings.sealed {
            return Err(PubRefusal::Sealed);
        }
        let body_len = (publish.headers.len() + publish.payload.len()) as u64;
        if settings.limits.max_msg_size.is_some_and(|max| body_len > max) {
            return Err(PubRefusal::MessageTooLarge);
        }
        if !settings.allow_atomic {
            return Err(PubRefusal::AtomicDisabled);
        }
        if id.len() > ID_LEN_MAX {
            return Err(PubRefusal::BatchId);
        }
        let Some(number) = found.batch_seq else { return Err(PubRefusal::BatchSequence) };
        // An end-of-batch marker commits the batch, but is not stored as a message.
        let is_end_marker = found.batch_commit == Some(b"eob");
        let is_too_many = number - u64::from(is_end_marker && number > 0) > BATCH_MESSAGES_MAX;
        if !self.open.contains_key(id) {
            match number {
                1 if self.open.len() >= OPEN_MAX => return Err(PubRefusal::TooManyBatches),
                1 => {}
                _ if is_too_many => return Err(PubRefusal::BatchTooLarge(BATCH_MESSAGES_MAX)),
                _ => return Err(PubRefusal::BatchIncomplete),
            }
            self.open.insert(id.into(), BufferedBatch::default());
        }
        if found.batch_commit.is_some_and(|commit| commit != b"1" && commit != b"eob") {
            self.take(id);
            return Err(PubRefusal::BatchCommit);
        }
        let buffered = self.open.get_mut(id).expect("the batch was found or inserted above");
        if number != buffered.ends.len() as u64 + 1 || (number == 1 && is_end_marker) {
            self.abandon(id, AbandonReason::Incomplete);
            return Err(PubRefusal::BatchIncomplete);
        }
        if is_too_many {
            self.abandon(id, AbandonReason::Large);
            return Err(PubRefusal::BatchTooLarge(BATCH_MESSAGES_MAX));
        }
        if !is_end_marker {
            if level >= FormatLevel::LARGE_MESSAGES {
                buffered.excess = buffered.excess.max(excess(len));
            }
            if buffered.bytes.len() + len > BATCH_BYTES_MAX + buffered.excess {
                self.abandon(id, AbandonReason::Large);
                return Err(PubRefusal::BatchTooLong);
            }
            buffered.push(publish);
            buffered.last_activity = publish.now;
            self.bytes += len;
            let over = self.bytes.saturating_sub(OPEN_BYTES_MAX);
            if over > 0 && self.open.values().all(|open| open.excess < over) {
                self.abandon(id, AbandonReason::Large);
                return Err(PubRefusal::TooManyBatches);
            }
        }
        Ok(if found.batch_commit.is_some() { self.take(id) } else { None })
    }
}

impl Admission {
    /// Buffers a message of an atomic batch, or admits the whole batch if the message commits it.
    pub(super) fn admit_batched(
        &mut self,
        state: &StreamState,
        records: &dyn Records,
        publish: &Publish<'_>,
        found: &PublishHeaders<'_>,
        id: &[u8],
    ) -> Result<Admitted, Refused> {
        if self.halted {
            return Err(self.refuse(PubRefusal::NotReady));
        }
        let settings = self.in_flight.settings.as_ref().map_or(state.settings(), |(_, settings)| settings);
        if settings.allow_atomic && self.budget.as_ref().is_some_and(|budget| !budget.admit(Growth::Message)) {
            self.batches.abandon(id, AbandonReason::Incomplete);
            return Err(self.refuse(FeatureError::MemoryLimit.into()));
        }
        let added = self.batches.add(settings, publish, found, id, self.format_level);
        let buffered = added.map_err(|why| self.refuse(why))?;
        let Some(buffered) = buffered else {
            let seq = StreamSeq::ZERO;
            return Ok(Admitted { seq, ordinal: None, duplicate_of: None, batch: Some(BatchPart::Kept) });
        };
        self.seal_open();
        let before = self.mark();
        self.before_batch = Some(self.last_seq);
        let committed = self.commit_batch(state, records, &buffered, publish.now, found.batch_commit == Some(b"eob"));
        self.before_batch = None;
        match committed {
            Ok(admitted) => {
                self.seal_open();
                Ok(admitted)
            }
            Err(why) => {
                self.roll_back_to(before);
                Err(self.refuse(why))
            }
        }
    }

    fn commit_batch(
        &mut self,
        state: &StreamState,
        records: &dyn Records,
        buffered: &BufferedBatch,
        now: Timestamp,
        is_end_marker: bool,
    ) -> Result<Admitted, PubRefusal> {
        let now = now.max(self.last_ts);
        let count = buffered.ends.len();
        let mut written = Written::new();
        let (mut last, mut bytes) = (None, buffered.bytes.len());
        for (i, [subject, headers, payload]) in buffered.messages().enumerate() {
            let committing;
            let headers = if is_end_marker && i + 1 == count {
                // Like nats-server, add the commit header to the last message, so that readers can find the end of the
                // batch.
                let mut builder = HeaderBuilder::from_block(headers);
                builder.add(COMMIT_HEADER, "1");
                committing = builder.finish();
                &committing[..]
            } else {
                headers
            };
            let subject = self.transformed(state, subject, now)?.map_or(Cow::Borrowed(subject), Cow::Owned);
            let publish = Publish { subject: &subject, headers, payload, now };
            let found = PublishHeaders::scan(headers);
            check_batch_headers(&publish, &found, &written)?;
            match self.decide(state, records, &publish, &found)? {
                Decision::Duplicate(_) => return Err(PubRefusal::BatchDuplicate),
                // Only the first message of a batch may expect a last sequence.
                Decision::Store(_) if found.expected_last_seq.is_some() && i > 0 => {
                    return Err(PubRefusal::WrongLastSequenceInFlight);
                }
                Decision::Store(plan) if plan.flags.has(RecordFlags::SCHEDULE) && written.contains(publish.subject) => {
                    return Err(PubRefusal::Rollup("batch rollup sub invalid".to_owned()));
                }
                Decision::Store(plan) => {
                    bytes += plan.counter.as_ref().map_or(0, |counter| counter.shares_len());
                    if bytes > BATCH_BYTES_MAX + buffered.excess {
                        return Err(PubRefusal::BatchTooLong);
                    }
                    last = Some(self.store(state, records, &publish, found.msg_id, plan)?);
                }
            }
            written.insert(subject);
        }
        let last = last.ok_or(PubRefusal::BatchIncomplete)?;
        Ok(Admitted { batch: Some(BatchPart::Committed { count: count as u64 }), ..last })
    }

    /// The subject, headers and payload of every message in an open batch. Admitting them in this order reopens the
    /// batches.
    pub fn uncommitted_messages(&self) -> impl Iterator<Item = [&[u8]; 3]> {
        self.batches.open.values().flat_map(BufferedBatch::messages)
    }

    /// The messages of one open batch.
    pub(super) fn buffered_messages(&self, id: &[u8]) -> impl Iterator<Item = [&[u8]; 3]> {
        self.batches.open.get(id).into_iter().flat_map(BufferedBatch::messages)
    }

    /// Abandons the batches that have been idle for ten seconds. Returns every batch that was abandoned since the last
    /// call, for any reason, so that the caller can publish advisories.
    pub fn given_up_batches(&mut self, now: Timestamp) -> Vec<(Box<[u8]>, AbandonReason)> {
        let is_idle = |buffered: &BufferedBatch| now.since_ns(buffered.last_activity) >= IDLE_NS;
        let idle: Vec<Box<[u8]>> =
            self.batches.open.iter().filter(|(_, buffered)| is_idle(buffered)).map(|(id, _)| id.clone()).collect();
        for id in idle {
            self.batches.abandon(&id, AbandonReason::Timeout);
        }
        std::mem::take(&mut self.batches.abandoned)
    }
}

/// The subjects that a batch has stored so far.
type Written<'a> = HashSet<Cow<'a, [u8]>>;

/// Refuses expectations and rollups that a batch does not support, or that conflict with its earlier messages.
fn check_batch_headers(
    publish: &Publish<'_>,
    found: &PublishHeaders<'_>,
    written: &Written<'_>,
) -> Result<(), PubRefusal> {
    if found.expected_last_msg_id.is_some() {
        return Err(PubRefusal::BatchHeader("Nats-Expected-Last-Msg-Id"));
    }
    let expected_subject = found.expected_last_subject.unwrap_or(publish.subject);
    if found.expected_last_subject_seq.is_some() && written.contains(expected_subject) {
        return Err(PubRefusal::WrongLastSequenceInFlight);
    }
    match found.rollup.map(<[u8]>::to_ascii_lowercase).as_deref() {
        Some(b"sub") if written.contains(publish.subject) => {
            Err(PubRefusal::Rollup("batch rollup sub invalid".to_owned()))
        }
        Some(b"all") if !written.is_empty() => Err(PubRefusal::Rollup("batch rollup all invalid".to_owned())),
        _ => Ok(()),
    }
}
