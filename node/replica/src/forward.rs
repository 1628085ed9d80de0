//! Encodes publishes that are forwarded to the leader's node, and the acks that return. Both travel in batches.
//!
//! ```text
//! batch:    stream u64 | batch u64 | count u32 | count × message
//!           a fenced batch (format level 5) adds:   group u64 | term u64
//! message:  flags u8 | subject len u16 | headers len u32 | payload len u32 | subject | headers | payload
//!           a fast-ingest message adds:        reply len u16 | reply
//! acks:     batch u64 | count u32 | count × ack
//! ack:      message u32 | kind u8 | seq u64
//!           a rejection adds:                  len u16 | JSON
//!           an atomic batch adds:              count u64 | len u16 | name
//!           a counter (format level 3) adds:   len u32 | value
//! ```

use bytes::{BufMut, Bytes, BytesMut};
use headwater_core::codec::{ByteReader, DecodeError, SharedReader, Source};
use headwater_core::ids::{GroupId, StreamId, Term};
use headwater_core::stream::PubRefusal;
use headwater_protocol::api::error;
use headwater_protocol::{fast_ingest, json};

/// The message's publisher waits for an ack.
const WANTS_ACK: u8 = 1;
/// The message belongs to a fast-ingest batch, whose publisher the leader answers itself.
const IS_FAST: u8 = 2;

/// A rejection can quote a header. Cut to this length, its JSON fits the 16 bits of an ack, however it is escaped.
const DESCRIPTION_BYTES_MAX: usize = 8 << 10;

/// One message of a batch.
pub struct Forwarded {
    pub wants_ack: bool,
    pub subject: Bytes,
    pub headers: Bytes,
    pub payload: Bytes,
    /// The reply subject, if the message belongs to a fast-ingest batch.
    pub fast_reply: Option<Bytes>,
}

/// The only term in which a leader may take a forwarded request. Once a later leader has said that a batch was not
/// stored, a delayed copy must not be stored either.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TermFence {
    pub group: GroupId,
    pub term: Term,
}

impl TermFence {
    pub fn put(self, out: &mut impl BufMut) {
        out.put_u64_le(self.group.get());
        out.put_u64_le(self.term.get());
    }

    pub fn read<B: Source>(from: &mut ByteReader<B>) -> Result<Self, DecodeError> {
        Ok(Self { group: GroupId::new(from.u64()?), term: Term::new(from.u64()?) })
    }
}

/// A batch being gathered.
pub struct BatchBuilder {
    out: BytesMut,
    count: u32,
}

const COUNT_AT: usize = 16;

impl BatchBuilder {
    pub fn new(stream: StreamId, batch: u64) -> Self {
        let mut out = BytesMut::with_capacity(1024);
        out.put_u64_le(stream.get());
        out.put_u64_le(batch);
        out.put_u32_le(0);
        Self { out, count: 0 }
    }

    /// Reserves `bytes` more, which saves the copies of growing step by step.
    pub fn reserve(&mut self, bytes: usize) {
        self.out.reserve(bytes);
    }

    /// Whether a batch can hold a message with these subjects.
    #[doc(hidden)]
    pub fn fits(reply: Option<&[u8]>, subject: &[u8]) -> bool {
        let is_short = |text: &[u8]| u16::try_from(text.len()).is_ok();
        is_short(subject) && reply.is_none_or(|reply| is_short(reply) || !fast_ingest::is_fast(reply))
    }

    /// Adds a message that `fits`. Its publisher waits for an ack if there is a reply subject. That subject stays on
    /// this node, unless the message belongs to a fast-ingest batch.
    pub fn push(&mut self, reply: Option<&[u8]>, subject: &[u8], headers: &[u8], payload: &[u8]) {
        let fast = reply.filter(|reply| fast_ingest::is_fast(reply));
        self.out.reserve(
            13 + size_of::<TermFence>() + subject.len() + headers.len() + payload.len() + fast.map_or(0, <[u8]>::len),
        );
        self.out.put_u8(match (reply, fast) {
            (None, _) => 0,
            (Some(_), None) => WANTS_ACK,
            (Some(_), Some(_)) => IS_FAST,
        });
        self.out.put_u16_le(u16::try_from(subject.len()).expect("the caller asked `fits`"));
        self.out.put_u32_le(u32::try_from(headers.len()).expect("bounded by max_payload"));
        self.out.put_u32_le(u32::try_from(payload.len()).expect("bounded by max_payload"));
        self.out.extend_from_slice(subject);
        self.out.extend_from_slice(headers);
        self.out.extend_from_slice(payload);
        if let Some(reply) = fast {
            self.out.put_u16_le(u16::try_from(reply.len()).expect("the caller asked `fits`"));
            self.out.extend_from_slice(reply);
        }
        self.count += 1;
    }

    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The encoded size in bytes.
    pub fn len(&self) -> usize {
        self.out.len()
    }

    /// As [`finish`](Self::finish), for a batch that only the leader of one term may take.
    #[doc(hidden)]
    pub fn finish_fenced(mut self, fence: Option<TermFence>) -> Bytes {
        if let Some(fence) = fence {
            fence.put(&mut self.out);
        }
        self.finish()
    }

    pub fn finish(mut self) -> Bytes {
        self.out[COUNT_AT..COUNT_AT + 4].copy_from_slice(&self.count.to_le_bytes());
        self.out.freeze()
    }
}

/// Bytes from a peer that are not a batch.
#[derive(Debug, thiserror::Error)]
#[error("bad forwarded batch")]
pub struct BadBatch;

impl From<DecodeError> for BadBatch {
    fn from(_: DecodeError) -> Self {
        Self
    }
}

/// `len u16 | bytes`
fn short(b: &mut SharedReader) -> Result<Bytes, DecodeError> {
    let len = b.u16()?;
    b.raw(len.into())
}

/// Decodes a batch into its stream, its number and its messages.
pub fn read_batch(body: Bytes) -> Result<(StreamId, u64, Vec<Forwarded>), BadBatch> {
    read_fenced_batch(body).map(|(stream, batch, messages, _)| (stream, batch, messages))
}

/// As [`read_batch`], with the fence if it has one.
#[doc(hidden)]
pub fn read_fenced_batch(body: Bytes) -> Result<(StreamId, u64, Vec<Forwarded>, Option<TermFence>), BadBatch> {
    let mut b = SharedReader::new(body);
    let (stream, batch, count) = (b.u64()?, b.u64()?, b.u32()?);
    let mut messages = Vec::with_capacity((count as usize).min(b.remaining() / 11 + 1));
    for _ in 0..count {
        let flags = b.u8()?;
        let (s, h, p) = (b.u16()? as usize, b.u32()? as usize, b.u32()? as usize);
        let (subject, headers, payload) = (b.raw(s)?, b.raw(h)?, b.raw(p)?);
        let fast_reply = match flags {
            0 | WANTS_ACK => None,
            IS_FAST => Some(short(&mut b)?),
            _ => return Err(BadBatch),
        };
        if fast_reply.as_ref().is_some_and(|reply| !fast_ingest::is_fast(reply)) {
            return Err(BadBatch);
        }
        messages.push(Forwarded { wants_ack: flags == WANTS_ACK, subject, headers, payload, fast_reply });
    }
    let fence = if b.is_empty() { None } else { Some(TermFence::read(&mut b)?) };
    Ok((StreamId::new(stream), batch, messages, fence))
}

/// The outcome of a publish.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PublishOutcome {
    Stored {
        seq: u64,
    },
    Duplicate {
        seq: u64,
    },
    /// The error part of a publish ack, as JSON.
    Refused(Bytes),
    /// The message may or may not be stored. A node that has forwarded it asks the next leader.
    Unknown,
    /// Kept until its atomic batch is committed.
    Kept,
    /// A counter was incremented.
    Counted {
        seq: u64,
        /// The new total, in decimal.
        value: Bytes,
    },
    /// An atomic batch was stored.
    Batch {
        /// The sequence of its last message.
        seq: u64,
        count: u64,
        batch: Bytes,
    },
}

impl PublishOutcome {
    /// The rejection of a publish that was certainly not stored, and may be retried.
    pub fn not_ready() -> Self {
        Self::rejected(&PubRefusal::NotReady)
    }

    /// The error for a publish that may or may not be stored.
    #[doc(hidden)]
    pub fn unknown_error() -> Self {
        Self::Refused(json::to_string(&error::outcome_unknown()).into())
    }

    /// Answers a fenced batch that has missed its leader, and was not stored. Its sender tries the next one.
    #[doc(hidden)]
    pub const NOT_LEADING: Self = Self::Refused(Bytes::new());

    pub fn rejected(why: &PubRefusal) -> Self {
        let description = why.description();
        let description = &description[..description.floor_char_boundary(DESCRIPTION_BYTES_MAX)];
        let text = serde_json::to_string(description).expect("a string serializes");
        Self::Refused(
            format!("{{\"code\":{},\"err_code\":{},\"description\":{text}}}", why.code(), why.err_code()).into(),
        )
    }
}

/// Acks for one batch, gathered over a turn.
pub struct AckBuilder {
    out: BytesMut,
    count: u32,
}

impl AckBuilder {
    pub fn new(batch: u64) -> Self {
        let mut out = BytesMut::with_capacity(256);
        out.put_u64_le(batch);
        out.put_u32_le(0);
        Self { out, count: 0 }
    }

    pub fn push(&mut self, message: u32, outcome: &PublishOutcome) {
        self.out.put_u32_le(message);
        put_outcome(outcome, &mut self.out);
        self.count += 1;
    }

    pub fn finish(mut self) -> Bytes {
        self.out[8..12].copy_from_slice(&self.count.to_le_bytes());
        self.out.freeze()
    }
}

pub(crate) fn put_outcome(outcome: &PublishOutcome, out: &mut impl BufMut) {
    match outcome {
        PublishOutcome::Stored { seq } => {
            out.put_u8(0);
            out.put_u64_le(*seq);
        }
        PublishOutcome::Duplicate { seq } => {
            out.put_u8(1);
            out.put_u64_le(*seq);
        }
        PublishOutcome::Refused(json) => {
            out.put_u8(2);
            out.put_u64_le(0);
            let n = json.len().min(usize::from(u16::MAX));
            out.put_u16_le(u16::try_from(n).expect("cut to u16"));
            out.put_slice(&json[..n]);
        }
        PublishOutcome::Unknown => {
            out.put_u8(3);
            out.put_u64_le(0);
        }
        PublishOutcome::Counted { seq, value } => {
            out.put_u8(6);
            out.put_u64_le(*seq);
            out.put_u32_le(u32::try_from(value.len()).expect("it fits a frame"));
            out.put_slice(value);
        }
        PublishOutcome::Kept => {
            out.put_u8(4);
            out.put_u64_le(0);
        }
        PublishOutcome::Batch { seq, count, batch } => {
            out.put_u8(5);
            out.put_u64_le(*seq);
            out.put_u64_le(*count);
            out.put_u16_le(u16::try_from(batch.len()).expect("64 bytes at most"));
            out.put_slice(batch);
        }
    }
}

pub(crate) fn read_outcome(b: &mut SharedReader) -> Result<PublishOutcome, BadBatch> {
    let (kind, seq) = (b.u8()?, b.u64()?);
    Ok(match kind {
        0 => PublishOutcome::Stored { seq },
        1 => PublishOutcome::Duplicate { seq },
        2 => PublishOutcome::Refused(short(b)?),
        3 => PublishOutcome::Unknown,
        4 => PublishOutcome::Kept,
        5 => PublishOutcome::Batch { seq, count: b.u64()?, batch: short(b)? },
        6 => {
            let len = b.u32()? as usize;
            PublishOutcome::Counted { seq, value: b.raw(len)? }
        }
        _ => return Err(BadBatch),
    })
}

pub fn read_acks(body: Bytes) -> Result<(u64, Vec<(u32, PublishOutcome)>), BadBatch> {
    let mut b = SharedReader::new(body);
    let (batch, count) = (b.u64()?, b.u32()?);
    let mut acks = Vec::with_capacity((count as usize).min(b.remaining() / 13 + 1));
    for _ in 0..count {
        acks.push((b.u32()?, read_outcome(&mut b)?));
    }
    Ok((batch, acks))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_and_acks_survive_the_wire_and_cuts_are_refused() {
        let mut batch = BatchBuilder::new(StreamId::new(7), 9);
        batch.push(Some(b"_INBOX.1"), b"orders.1", b"NATS/1.0\r\na: b\r\n\r\n", b"payload");
        batch.push(None, b"orders.2", b"", b"");
        batch.push(Some(b"_INBOX.1.b.10.ok.1.0.$FI"), b"orders.3", b"", b"x");
        let bytes = batch.finish();
        let (stream, number, messages) = read_batch(bytes.clone()).unwrap();
        assert_eq!((stream.get(), number, messages.len()), (7, 9, 3));
        assert_eq!(&messages[0].payload[..], b"payload");
        assert_eq!([0, 1, 2].map(|i: usize| messages[i].wants_ack), [true, false, false]);
        assert_eq!(messages[2].fast_reply.as_deref(), Some(&b"_INBOX.1.b.10.ok.1.0.$FI"[..]));
        for cut in 0..bytes.len() {
            assert!(read_batch(bytes.slice(..cut)).is_err());
        }

        let outcomes = [
            PublishOutcome::Stored { seq: 3 },
            PublishOutcome::Duplicate { seq: 1 },
            PublishOutcome::Refused("{}".into()),
            PublishOutcome::Unknown,
            PublishOutcome::Kept,
            PublishOutcome::Counted { seq: 4, value: "-12".into() },
            PublishOutcome::Batch { seq: 9, count: 4, batch: "b".into() },
        ];
        let mut acks = AckBuilder::new(9);
        for (i, outcome) in (0..).zip(&outcomes) {
            acks.push(i, outcome);
        }
        let bytes = acks.finish();
        assert_eq!(read_acks(bytes.clone()).unwrap(), (9, (0..).zip(outcomes).collect()));
        for cut in 0..bytes.len() {
            assert!(read_acks(bytes.slice(..cut)).is_err());
        }
    }
}
