//! Atomic batches (NATS ADR-50): messages that are stored together, or not at all.
//!
//! The leader keeps the messages of a batch in memory until its commit. Then they are admitted one after the other into a
//! frame of their own, and a frame is one entry of the log: all of it is there, or nothing. Open batches reach the next
//! leader only in a planned transfer.

use std::borrow::Cow;
use std::collections::{HashMap, HashSet};

use headwater_protocol::headers::HeaderBuilder;

use super::super::Records;
use super::super::headers::PublishHeaders;
use super::super::limits::Settings;
use super::super::refusal::{FeatureError, PubRefusal};
use super::super::state::StreamState;
use super::{Admission, Admitted, BatchPart, Decision, Publish, Refused};
use crate::frame::RecordFlags;
use crate::ids::{StreamSeq, Timestamp};
use crate::memory::Growth;

/// Most messages of a batch, as in nats-server.
pub const BATCH_MESSAGES_MAX: u64 = 1_000;
/// Most bytes of a batch: it travels as one entry of the log.
pub const BATCH_BYTES_MAX: usize = 16 << 20;
/// Open batches of a stream, as in nats-server.
const OPEN_MAX: usize = 50;
/// Bytes that all open batches of a stream may keep (I-14).
const OPEN_BYTES_MAX: usize = 64 << 20;
/// Longest name of a batch, in bytes.
const ID_LEN_MAX: usize = 64;
/// A batch that hears nothing for so long is given up, as in nats-server.
const IDLE_NS: u64 = 10_000_000_000;

const COMMIT_HEADER: &str = "Nats-Batch-Commit";

/// Why a batch was given up, as its advisory tells.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AbandonReason {
    /// Nothing came for ten seconds.
    Timeout,
    /// Too many messages, or bytes.
    Large,
    /// A message is missing.
    Incomplete,
}

impl AbandonReason {
    /// As nats-server names it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Timeout => "timeout",
            Self::Large => "large",
            Self::Incomplete => "incomplete",
        }
    }
}

/// Messages of one batch, one behind the other.
#[derive(Debug, Default)]
struct Kept {
    bytes: Vec<u8>,
    /// Where subject, headers and payload of each message end.
    ends: Vec<[usize; 3]>,
    heard: Timestamp,
}

impl Kept {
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
    open: HashMap<Box<[u8]>, Kept>,
    bytes: usize,
    given_up: Vec<(Box<[u8]>, AbandonReason)>,
}

impl OpenBatches {
    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    fn take(&mut self, id: &[u8]) -> Option<Kept> {
        let kept = self.open.remove(id)?;
        self.bytes -= kept.bytes.len();
        Some(kept)
    }

    fn give_up(&mut self, id: &[u8], why: AbandonReason) {
        if self.take(id).is_some() {
            self.given_up.push((id.into(), why));
        }
    }

    /// Keeps a message, or hands out the whole batch if this one commits it.
    fn add(
        &mut self,
        settings: &Settings,
        publish: &Publish<'_>,
        found: &PublishHeaders<'_>,
        id: &[u8],
    ) -> Result<Option<Kept>, PubRefusal> {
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
        // The marker of a batch's end is no message of it.
        let ends_only = found.batch_commit == Some(b"eob");
        let is_too_many = number - u64::from(ends_only && number > 0) > BATCH_MESSAGES_MAX;
        if !self.open.contains_key(id) {
            match number {
                1 if self.open.len() >= OPEN_MAX => return Err(PubRefusal::TooManyBatches),
                1 => {}
                _ if is_too_many => return Err(PubRefusal::BatchTooLarge(BATCH_MESSAGES_MAX)),
                _ => return Err(PubRefusal::BatchIncomplete),
            }
            self.open.insert(id.into(), Kept::default());
        }
        if found.batch_commit.is_some_and(|commit| commit != b"1" && commit != b"eob") {
            self.take(id);
            return Err(PubRefusal::BatchCommit);
        }
        let kept = self.open.get_mut(id).expect("there, or just put there");
        if number != kept.ends.len() as u64 + 1 || (number == 1 && ends_only) {
            self.give_up(id, AbandonReason::Incomplete);
            return Err(PubRefusal::BatchIncomplete);
        }
        if is_too_many {
            self.give_up(id, AbandonReason::Large);
            return Err(PubRefusal::BatchTooLarge(BATCH_MESSAGES_MAX));
        }
        if !ends_only {
            if kept.bytes.len() + len > BATCH_BYTES_MAX {
                self.give_up(id, AbandonReason::Large);
                return Err(PubRefusal::BatchTooLong);
            }
            if self.bytes + len > OPEN_BYTES_MAX {
                self.give_up(id, AbandonReason::Large);
                return Err(PubRefusal::TooManyBatches);
            }
            kept.push(publish);
            kept.heard = publish.now;
            self.bytes += len;
        }
        Ok(if found.batch_commit.is_some() { self.take(id) } else { None })
    }
}

impl Admission {
    /// Keeps a message of an atomic batch, or admits the whole batch with its last one.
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
            self.batches.give_up(id, AbandonReason::Incomplete);
            return Err(self.refuse(FeatureError::MemoryLimit.into()));
        }
        let kept = self.batches.add(settings, publish, found, id).map_err(|why| self.refuse(why))?;
        let Some(kept) = kept else {
            let seq = StreamSeq::ZERO;
            return Ok(Admitted { seq, ordinal: None, duplicate_of: None, batch: Some(BatchPart::Kept) });
        };
        self.seal_open();
        let before = self.mark();
        self.before_batch = Some(self.last_seq);
        let committed = self.commit_batch(state, records, &kept, publish.now, found.batch_commit == Some(b"eob"));
        self.before_batch = None;
        match committed {
            Ok(admitted) => {
                self.seal_open();
                Ok(admitted)
            }
            Err(why) => {
                self.back_to(before);
                Err(self.refuse(why))
            }
        }
    }

    fn commit_batch(
        &mut self,
        state: &StreamState,
        records: &dyn Records,
        kept: &Kept,
        now: Timestamp,
        ends_only: bool,
    ) -> Result<Admitted, PubRefusal> {
        let now = now.max(self.last_ts);
        let count = kept.ends.len();
        let mut written = Written::new();
        let mut last = None;
        for (i, [subject, headers, payload]) in kept.messages().enumerate() {
            let committing;
            let headers = if ends_only && i + 1 == count {
                // As nats-server stores it: whoever reads the batch finds its end.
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
            check_place(&publish, &found, &written)?;
            match self.decide(state, records, &publish, &found)? {
                Decision::Duplicate(_) => return Err(PubRefusal::BatchDuplicate),
                // What the message names is where the stream was before the batch.
                Decision::Store(_) if found.expected_last_seq.is_some() && i > 0 => {
                    return Err(PubRefusal::WrongLastSequenceInFlight);
                }
                Decision::Store(plan) if plan.flags.has(RecordFlags::SCHEDULE) && written.contains(publish.subject) => {
                    return Err(PubRefusal::Rollup("batch rollup sub invalid".to_owned()));
                }
                Decision::Store(plan) => last = Some(self.store(state, records, &publish, found.msg_id, plan)?),
            }
            written.insert(subject);
        }
        let last = last.ok_or(PubRefusal::BatchIncomplete)?;
        Ok(Admitted { batch: Some(BatchPart::Committed { count: count as u64 }), ..last })
    }

    /// Subject, headers and payload of the messages of all open batches. Admitting them in this order reopens the batches.
    pub fn uncommitted_messages(&self) -> impl Iterator<Item = [&[u8]; 3]> {
        self.batches.open.values().flat_map(Kept::messages)
    }

    /// The messages of one open batch.
    pub(super) fn kept_messages(&self, id: &[u8]) -> impl Iterator<Item = [&[u8]; 3]> {
        self.batches.open.get(id).into_iter().flat_map(Kept::messages)
    }

    /// Gives up batches that nothing was heard of for ten seconds. Returns those given up since the last call, for
    /// whatever reason, for their advisories.
    pub fn given_up_batches(&mut self, now: Timestamp) -> Vec<(Box<[u8]>, AbandonReason)> {
        let is_idle = |kept: &Kept| now.since_ns(kept.heard) >= IDLE_NS;
        let idle: Vec<Box<[u8]>> =
            self.batches.open.iter().filter(|(_, kept)| is_idle(kept)).map(|(id, _)| id.clone()).collect();
        for id in idle {
            self.batches.give_up(&id, AbandonReason::Timeout);
        }
        std::mem::take(&mut self.batches.given_up)
    }
}

/// The subjects that a batch has stored so far.
type Written<'a> = HashSet<Cow<'a, [u8]>>;

/// What a message may ask for depends on what its batch has written before it.
fn check_place(publish: &Publish<'_>, found: &PublishHeaders<'_>, written: &Written<'_>) -> Result<(), PubRefusal> {
    if found.expected_last_msg_id.is_some() {
        return Err(PubRefusal::BatchHeader("Nats-Expected-Last-Msg-Id"));
    }
    let expects_of = found.expected_last_subject.unwrap_or(publish.subject);
    if found.expected_last_subject_seq.is_some() && written.contains(expects_of) {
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
