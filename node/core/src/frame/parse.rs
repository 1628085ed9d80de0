//! Parses a frame, and verifies every length and CRC before it returns a record.

use bytes::Bytes;

use super::record::{OwnedRecord, Record, StoredRecord};
use super::{
    COPIED, FRAME_LEN_MAX, FrameCrc, FrameHeader, FrameKind, HEADER_LEN, LEVEL_4_RULES, LEVEL_5_RULES, LZ4, PART,
    VERSION, u32_at, u64_at,
};
use crate::ids::{Ordinal, StreamId, StreamSeq, Term, Timestamp};

/// Why bytes are not a valid frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The input is shorter than a header, or than the length in the header.
    #[error("the frame is truncated: {have} of {want} bytes")]
    Truncated {
        /// Bytes present.
        have: usize,
        /// Bytes needed.
        want: usize,
    },
    /// The length in the header is out of range, or shorter than the input.
    #[error("the frame has an invalid length of {0} bytes")]
    Length(usize),
    /// This build does not support the frame's version.
    #[error("frame version {0} is not known")]
    Version(u8),
    /// This build does not support the frame's kind.
    #[error("frame kind {0} is not known")]
    Kind(u8),
    /// This build does not support the frame's compression or encryption.
    #[error("frame codec {codec} with key {key_id} is not known")]
    Codec {
        /// Codec byte.
        codec: u8,
        /// Key id.
        key_id: u32,
    },
    /// The offset table does not match the records.
    #[error("the frame's offset table does not match its records")]
    Table,
    /// The frame's own CRC does not match.
    #[error("frame crc mismatch: stored {stored:08x}, computed {found:08x}")]
    Crc {
        /// CRC in the header.
        stored: u32,
        /// CRC of the bytes.
        found: u32,
    },
    /// The sequence or ordinal is so large that no stream can have reached it.
    #[error("the frame's sequence or ordinal is out of range")]
    Numbers,
    /// A record is shorter than its header.
    #[error("a record is truncated")]
    RecordTruncated,
    /// A record's lengths contradict each other.
    #[error("a record's lengths contradict each other")]
    RecordLengths,
    /// A record's sequence does not match its position in the frame.
    #[error("a record has sequence {found}, expected {expected}")]
    RecordSequence {
        /// Sequence expected.
        expected: StreamSeq,
        /// Sequence found.
        found: StreamSeq,
    },
    /// A record's CRC does not match.
    #[error("crc mismatch of message {seq}: stored {stored:08x}, computed {found:08x}")]
    RecordCrc {
        /// Sequence of the message.
        seq: StreamSeq,
        /// CRC in the record.
        stored: u32,
        /// CRC of the bytes.
        found: u32,
    },
}

/// A frame in memory; clones share the bytes.
#[derive(Clone, Debug)]
pub struct Frame {
    bytes: Bytes,
    header: FrameHeader,
}

/// Parses and validates a header, without verifying the records. `bytes` may be longer or shorter than the frame.
pub(super) fn header(bytes: &[u8]) -> Result<FrameHeader, FrameError> {
    if bytes.len() < HEADER_LEN {
        return Err(FrameError::Truncated { have: bytes.len(), want: HEADER_LEN });
    }
    let len = u32_at(bytes, 0) as usize;
    if !(HEADER_LEN..=FRAME_LEN_MAX).contains(&len) {
        return Err(FrameError::Length(len));
    }
    if bytes[8] != VERSION {
        return Err(FrameError::Version(bytes[8]));
    }
    let kind = FrameKind::from_u8(bytes[10]).ok_or(FrameError::Kind(bytes[10]))?;
    let (codec, key_id) = (bytes[11], u32_at(bytes, 12));
    if codec > LZ4 || key_id != 0 {
        return Err(FrameError::Codec { codec, key_id });
    }
    let (count, table) = (u32_at(bytes, 56), u32_at(bytes, 60));
    let table_len = (len as u64).checked_sub(u64::from(table)).ok_or(FrameError::Table)?;
    if (table as usize) < HEADER_LEN || table_len != u64::from(count) * 4 {
        return Err(FrameError::Table);
    }
    let (ordinal, counts_from) = (Ordinal::new(u64_at(bytes, 32)), StreamSeq::new(u64_at(bytes, 40)));
    let mut base_seq = counts_from;
    if bytes[9] & PART != 0 && count > 0 {
        let first = bytes.get(HEADER_LEN + 8..HEADER_LEN + 12).ok_or(FrameError::RecordTruncated)?;
        base_seq = StreamSeq::new(counts_from.get().saturating_add(u64::from(u32_at(first, 0))));
    }
    // Later entries increment both numbers, which must not overflow.
    if !ordinal.is_countable() || !base_seq.is_countable() {
        return Err(FrameError::Numbers);
    }
    Ok(FrameHeader {
        kind,
        stream: StreamId::new(u64_at(bytes, 16)),
        term: Term::new(u64_at(bytes, 24)),
        ordinal,
        base_seq,
        counts_from,
        base_ts: Timestamp::new(u64_at(bytes, 48)),
        count,
        len: len as u32,
        table,
    })
}

impl Frame {
    /// Parses exactly one frame and verifies all of it: lengths, offset table, sequences and every CRC.
    pub fn parse(bytes: Bytes) -> Result<Self, FrameError> {
        let frame = Self::parse_trusted(bytes)?;
        let header = frame.header;
        let mut crc = FrameCrc::new(&frame.bytes[8..HEADER_LEN]);
        let mut at = HEADER_LEN;
        for i in 0..header.count {
            if frame.offset(i) != at {
                return Err(FrameError::Table);
            }
            let record = Record::parse(&frame.bytes[at..header.table as usize], header.counts_from, header.base_ts)?;
            let expected = StreamSeq::new(header.base_seq.get().wrapping_add(u64::from(i)));
            if record.seq != expected {
                return Err(FrameError::RecordSequence { expected, found: record.seq });
            }
            record.check_crc()?;
            crc.record(record.crc.to_le_bytes());
            at += record.bytes().len();
        }
        if at != header.table as usize {
            return Err(FrameError::Table);
        }
        let found = crc.finish(&frame.bytes[at..]);
        let stored = u32_at(&frame.bytes, 4);
        if found != stored {
            return Err(FrameError::Crc { stored, found });
        }
        Ok(frame)
    }

    /// Parses only the header. Use it for a frame that this process has built or already verified.
    pub fn parse_trusted(bytes: Bytes) -> Result<Self, FrameError> {
        let header = header(&bytes)?;
        if header.len as usize != bytes.len() {
            return Err(if (header.len as usize) > bytes.len() {
                FrameError::Truncated { have: bytes.len(), want: header.len as usize }
            } else {
                FrameError::Length(header.len as usize)
            });
        }
        Ok(Self { bytes, header })
    }

    /// The header.
    pub fn header(&self) -> FrameHeader {
        self.header
    }

    /// Whether its messages come from one origin of a mirror or a stream with sources.
    pub fn is_copied(&self) -> bool {
        self.bytes[9] & COPIED != 0
    }

    /// Whether the entry follows the rules of format level 4: an interest stream drops unwanted messages before it
    /// enforces limits, a work queue consumer whose filters widen gets the older messages that they add, and a nak's
    /// delay survives a change of the consumer's ack wait. The leader sets this flag, so an entry has the same result
    /// whenever it is applied (ADR 50).
    pub(crate) fn has_level_4_rules(&self) -> bool {
        self.bytes[9] & LEVEL_4_RULES != 0
    }

    /// Whether the entry follows the rule of format level 5: a delete or an expiry adds no message to the initial set of
    /// a "last per subject" consumer.
    pub(crate) fn has_level_5_rules(&self) -> bool {
        self.bytes[9] & LEVEL_5_RULES != 0
    }

    /// The frame's bytes.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    fn offset(&self, i: u32) -> usize {
        u32_at(&self.bytes, self.header.table as usize + 4 * i as usize) as usize
    }

    /// Record `i`. `None` if `i` is out of range, or if the frame was never verified and the record is malformed.
    pub fn get(&self, i: u32) -> Option<Record<'_>> {
        if i >= self.header.count {
            return None;
        }
        let bytes = self.bytes.get(self.offset(i)..self.header.table as usize)?;
        Record::parse(bytes, self.header.counts_from, self.header.base_ts).ok()
    }

    /// Record `i` of a verified frame.
    ///
    /// # Panics
    /// If `i` is not below the header's `count`, or the frame was never verified and is corrupt.
    pub fn record(&self, i: u32) -> Record<'_> {
        self.get(i).unwrap_or_else(|| panic!("record {i} of {} in a checked frame", self.header.count))
    }

    /// Record `i` as stored, sharing the frame's memory. `None` as for [`Frame::get`].
    pub fn stored_record(&self, i: u32) -> Option<StoredRecord> {
        let bytes = self.bytes.slice_ref(self.get(i)?.bytes());
        Some(StoredRecord::of_checked(bytes, self.header.counts_from, self.header.base_ts))
    }

    /// Record `i` with its payload decompressed. `None` if `i` is out of range or the record cannot be decoded.
    pub fn owned_record(&self, i: u32) -> Option<OwnedRecord> {
        self.stored_record(i)?.published()
    }

    /// The record with this sequence, if the frame holds it.
    pub fn by_seq(&self, seq: StreamSeq) -> Option<Record<'_>> {
        let delta = seq.get().checked_sub(self.header.base_seq.get())?;
        self.get(u32::try_from(delta).ok()?)
    }

    /// All records in order. Stops early only in a corrupt frame that was never verified.
    pub fn records(&self) -> Records<'_> {
        Records { frame: self, at: HEADER_LEN, left: self.header.count }
    }

    /// The total length of the subjects of its messages. It reads only their lengths, and stops early in a corrupt
    /// frame that was never verified.
    #[doc(hidden)]
    pub fn subject_bytes(&self) -> u64 {
        let count = if self.header.kind == FrameKind::Messages { self.header.count } else { 0 };
        let len_at = |at: usize| Some(u16::from_le_bytes(*self.bytes.get(at..)?.get(16..)?.first_chunk()?));
        (0..count).map_while(|i| len_at(self.offset(i))).map(u64::from).sum()
    }

    /// The body of a non-message frame: the payload of its only record.
    pub fn body(&self) -> Option<&[u8]> {
        if self.header.count == 1 { self.get(0).map(|record| record.stored_payload()) } else { None }
    }
}

/// Iterates over a frame's records. It follows their lengths and does not use the offset table.
#[derive(Debug)]
pub struct Records<'a> {
    frame: &'a Frame,
    at: usize,
    left: u32,
}

impl<'a> Iterator for Records<'a> {
    type Item = Record<'a>;

    fn next(&mut self) -> Option<Record<'a>> {
        if self.left == 0 {
            return None;
        }
        let header = &self.frame.header;
        let bytes = self.frame.bytes.get(self.at..header.table as usize)?;
        let record = Record::parse(bytes, header.counts_from, header.base_ts).ok()?;
        self.left -= 1;
        self.at += record.bytes().len();
        Some(record)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (0, Some(self.left as usize))
    }
}
