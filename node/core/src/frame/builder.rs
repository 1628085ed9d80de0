//! Builds a frame. Each message is copied once, directly to its final position.

use bytes::{BufMut, Bytes, BytesMut};

use super::{
    COPIED, FRAME_LEN_MAX, FrameCrc, FrameKind, HEADER_LEN, LEVEL_4_RULES, LEVEL_5_RULES, LZ4, RECORD_HEADER_LEN,
    RecordFlags, VERSION, u32_at,
};
use crate::codec::set_at;
use crate::crc::crc32c;
use crate::ids::{Ordinal, StreamId, StreamSeq, Term, Timestamp};

/// Why a record does not fit in this frame. After `TooOld` or `TooLong`, the caller can retry with a new frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameFull {
    /// The record's time is more than a `u32` of nanoseconds (4.29 s) after the frame's.
    #[error("the frame was opened too long ago for this record")]
    TooOld,
    /// The frame would exceed [`FRAME_LEN_MAX`] bytes.
    #[error("the frame would exceed {FRAME_LEN_MAX} bytes")]
    TooLong,
    /// A subject's length must fit 16 bits.
    #[error("a subject of {0} bytes is too long")]
    SubjectTooLong(usize),
}

/// A frame that still accepts records.
#[derive(Debug)]
pub struct FrameBuilder {
    buf: BytesMut,
    offsets: Vec<u32>,
    base_seq: StreamSeq,
    base_ts: Timestamp,
}

impl FrameBuilder {
    /// Opens a frame. `base_seq` and `base_ts` are those of the first record.
    pub fn new(
        kind: FrameKind,
        stream: StreamId,
        term: Term,
        ordinal: Ordinal,
        base_seq: StreamSeq,
        base_ts: Timestamp,
    ) -> Self {
        let mut buf = BytesMut::with_capacity(HEADER_LEN);
        buf.put_u64_le(0); // len and crc, filled in by finish
        buf.put_slice(&[VERSION, 0, kind as u8, 0]);
        buf.put_u32_le(0); // key id
        buf.put_u64_le(stream.get());
        buf.put_u64_le(term.get());
        buf.put_u64_le(ordinal.get());
        buf.put_u64_le(base_seq.get());
        buf.put_u64_le(base_ts.get());
        buf.put_u64_le(0); // count and table, filled in by finish
        debug_assert_eq!(buf.len(), HEADER_LEN);
        Self { buf, offsets: Vec::new(), base_seq, base_ts }
    }

    /// See [`Frame::is_copied`](super::Frame::is_copied).
    pub(crate) fn mark_copied(&mut self) {
        self.buf[9] |= COPIED;
    }

    /// See [`Frame::has_level_4_rules`](super::Frame::has_level_4_rules).
    pub(crate) fn mark_level_4_rules(&mut self) {
        self.buf[9] |= LEVEL_4_RULES;
    }

    /// See [`Frame::has_level_5_rules`](super::Frame::has_level_5_rules).
    pub(crate) fn mark_level_5_rules(&mut self) {
        self.buf[9] |= LEVEL_5_RULES;
    }

    /// Reserves capacity for `bytes` more bytes, to avoid repeated reallocation.
    pub fn reserve(&mut self, bytes: usize) {
        self.buf.reserve(bytes);
    }

    /// Appends a message with the next sequence. A timestamp before the frame's is raised to the frame's. If the
    /// payload came from a [`Compressor`](super::Compressor), `flags` must include [`RecordFlags::COMPRESSED`].
    pub fn push_message(
        &mut self,
        ts: Timestamp,
        subject: &[u8],
        headers: &[u8],
        payload: &[u8],
        flags: RecordFlags,
    ) -> Result<StreamSeq, FrameFull> {
        let subject_len = u16::try_from(subject.len()).map_err(|_| FrameFull::SubjectTooLong(subject.len()))?;
        let ts_delta = u32::try_from(ts.since_ns(self.base_ts)).map_err(|_| FrameFull::TooOld)?;
        let len = RECORD_HEADER_LEN + subject.len() + headers.len() + payload.len() + 2;
        // This limit includes the offset table, and keeps every length far below `u32::MAX`.
        if self.len().saturating_add(len).saturating_add(4) > FRAME_LEN_MAX {
            return Err(FrameFull::TooLong);
        }
        let start = self.buf.len();
        let seq_delta = self.offsets.len() as u32;
        let mut head = [0u8; RECORD_HEADER_LEN];
        set_at(&mut head, 4, (len as u32).to_le_bytes());
        set_at(&mut head, 8, seq_delta.to_le_bytes());
        set_at(&mut head, 12, ts_delta.to_le_bytes());
        set_at(&mut head, 16, subject_len.to_le_bytes());
        head[18] = flags.bits();
        set_at(&mut head, 20, (headers.len() as u32).to_le_bytes());
        if flags.has(RecordFlags::COMPRESSED) {
            self.buf[11] = LZ4;
        }
        self.buf.reserve(len);
        self.buf.put_slice(&head);
        self.buf.put_slice(subject);
        self.buf.put_slice(headers);
        self.buf.put_slice(payload);
        self.buf.put_slice(b"\r\n");
        let crc = crc32c(&self.buf[start + 4..]);
        set_at(&mut self.buf, start, crc.to_le_bytes());
        self.offsets.push(start as u32);
        Ok(StreamSeq::new(self.base_seq.get() + u64::from(seq_delta)))
    }

    /// Appends the body of a non-message frame.
    pub fn push_body(&mut self, body: &[u8]) -> Result<(), FrameFull> {
        self.push_message(self.base_ts, b"", b"", body, RecordFlags::NONE).map(|_| ())
    }

    /// The length of the frame if it were [finished](Self::finish) at this point.
    #[expect(clippy::len_without_is_empty, reason = "an open frame always has its header")]
    pub fn len(&self) -> usize {
        self.buf.len() + 4 * self.offsets.len()
    }

    /// The number of records appended.
    pub fn count(&self) -> u32 {
        self.offsets.len() as u32
    }

    /// Sequence of the first record.
    pub fn base_seq(&self) -> StreamSeq {
        self.base_seq
    }

    /// Time of the first record.
    pub fn base_ts(&self) -> Timestamp {
        self.base_ts
    }

    /// The sequence and subject of each record, for admission's lookups of messages in flight.
    pub(crate) fn subjects(&self) -> impl Iterator<Item = (StreamSeq, &[u8])> {
        self.offsets.iter().enumerate().map(|(i, &at)| {
            let at = at as usize;
            let subject_len = usize::from(u16::from_le_bytes([self.buf[at + 16], self.buf[at + 17]]));
            let subject = &self.buf[at + RECORD_HEADER_LEN..at + RECORD_HEADER_LEN + subject_len];
            (StreamSeq::new(self.base_seq.get() + i as u64), subject)
        })
    }

    /// Seals the frame.
    pub fn finish(mut self) -> Bytes {
        let table = self.buf.len();
        let count = self.offsets.len() as u32;
        self.buf.reserve(4 * self.offsets.len());
        for offset in &self.offsets {
            self.buf.put_u32_le(*offset);
        }
        let len = self.buf.len() as u32;
        set_at(&mut self.buf, 0, len.to_le_bytes());
        set_at(&mut self.buf, 56, count.to_le_bytes());
        set_at(&mut self.buf, 60, (table as u32).to_le_bytes());
        let mut crc = FrameCrc::new(&self.buf[8..HEADER_LEN]);
        for offset in &self.offsets {
            crc.record(u32_at(&self.buf, *offset as usize).to_le_bytes());
        }
        let crc = crc.finish(&self.buf[table..]);
        set_at(&mut self.buf, 4, crc.to_le_bytes());
        self.buf.freeze()
    }
}
