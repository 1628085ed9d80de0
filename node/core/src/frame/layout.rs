//! Reads and verifies one record of a frame without reading the others.
//!
//! A record's CRC does not cover the base sequence and time in the frame header. The frame's CRC does, but it also
//! covers the CRC of every record. A [`RecordsCrc`] stands in for those, so the header and the offset table can be
//! verified on their own.

use std::ops::Range;

use bytes::Bytes;

use super::{FrameCrc, FrameError, FrameHeader, HEADER_LEN, RECORD_HEADER_LEN, Record, StoredRecord, parse, u32_at};
use crate::crc::{crc32c, crc32c_append};
use crate::ids::StreamSeq;

/// What the CRCs of a frame's records contribute to the frame's CRC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordsCrc(u32);

impl RecordsCrc {
    /// Combines the CRCs of all records of a frame, in order.
    pub fn of(crcs: impl Iterator<Item = u32>) -> Self {
        // CRC32C inverts its state at both ends. Undoing that leaves the linear part, which no prefix changes.
        let mut linear = FrameCrc { crc: !0, ..FrameCrc::new(&[]) };
        crcs.for_each(|crc| linear.record(crc.to_le_bytes()));
        Self(!linear.finish(&[]))
    }

    /// Continues `crc` as if over the `len` bytes that this was computed from.
    fn append_to(self, crc: u32, len: usize) -> u32 {
        crc32c_append(crc, &vec![0; len]) ^ self.0
    }
}

/// The verified header and offset table of a frame.
#[derive(Clone, Debug)]
pub struct FrameLayout {
    header: FrameHeader,
    table: Box<[u8]>,
}

impl FrameLayout {
    /// Bytes from the start of a frame that [`parse`](Self::parse) needs.
    pub const HEAD_LEN: usize = HEADER_LEN + RECORD_HEADER_LEN;

    /// The size of the offset table that ends a frame of `count` records.
    pub const fn table_len(count: u32) -> usize {
        4 * count as usize
    }

    /// Verifies the start of a frame and its table against the frame's CRC.
    pub fn parse(head: &[u8], table: Box<[u8]>, records: RecordsCrc) -> Result<Self, FrameError> {
        let header = parse::header(head)?;
        if table.len() != Self::table_len(header.count) {
            return Err(FrameError::Table);
        }
        let before_table = records.append_to(crc32c(&head[8..HEADER_LEN]), table.len());
        let (stored, found) = (u32_at(head, 4), crc32c_append(before_table, &table));
        if stored == found { Ok(Self { header, table }) } else { Err(FrameError::Crc { stored, found }) }
    }

    /// The byte range of record `nth` within the frame, if there is such a record.
    pub fn span(&self, nth: u32) -> Option<Range<u32>> {
        let offset = |nth: u32| (nth < self.header.count).then(|| u32_at(&self.table, Self::table_len(nth)));
        let span = offset(nth)?..offset(nth + 1).unwrap_or(self.header.table);
        (span.start < span.end && span.end <= self.header.table).then_some(span)
    }

    /// Verifies that the bytes of a [`span`](Self::span) are message `seq`.
    pub fn record(&self, seq: StreamSeq, bytes: Bytes) -> Result<StoredRecord, FrameError> {
        let FrameHeader { counts_from, base_ts, .. } = self.header;
        let record = Record::parse(&bytes, counts_from, base_ts)?;
        if record.bytes().len() != bytes.len() {
            return Err(FrameError::Table);
        }
        if record.seq != seq {
            return Err(FrameError::RecordSequence { expected: seq, found: record.seq });
        }
        record.check_crc()?;
        Ok(StoredRecord::of_checked(bytes, counts_from, base_ts))
    }
}
