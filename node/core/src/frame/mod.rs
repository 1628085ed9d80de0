//! The frame, which is both a Raft entry and an extent of a block file. The leader encodes it once, and the same bytes
//! go to the WAL, to followers and to the store (ADR 3).
//!
//! All integers are little endian. A frame is a 64-byte header, `count` consecutive records, and the table of their
//! offsets.
//!
//! | offset | size | header field |
//! |---|---|---|
//! | 0 | 4 | `len`: bytes of the whole frame |
//! | 4 | 4 | `crc`: CRC32C of bytes 8..64, then each record's 4 CRC bytes, then the table |
//! | 8 | 1 | `version` = 1 |
//! | 9 | 1 | `flags`: 1 for a [part](Frame::parts), 2 for [copies](Frame::is_copied), 4 and 8 for the rules of levels 4 and 5 |
//! | 10 | 1 | `kind`, see [`FrameKind`] |
//! | 11 | 1 | `codec`: 1 if payloads may be compressed, else 0 |
//! | 12 | 4 | `key_id` = 0 (reserved for encryption at rest) |
//! | 16 | 8 | `stream` |
//! | 24 | 8 | `term` in which the leader encoded it |
//! | 32 | 8 | `ordinal`: its number within that term |
//! | 40 | 8 | `base_seq` |
//! | 48 | 8 | `base_ts`, ns since the epoch |
//! | 56 | 4 | `count` of records |
//! | 60 | 4 | `table`: offset of the record-offset table (`count` × u32) |
//!
//! | offset | size | record field |
//! |---|---|---|
//! | 0 | 4 | `crc`: CRC32C of the record's bytes from 4 on |
//! | 4 | 4 | `len`: bytes of the whole record |
//! | 8 | 4 | `seq_delta` to `base_seq` |
//! | 12 | 4 | `ts_delta` to `base_ts`, ns |
//! | 16 | 2 | `subject_len` |
//! | 18 | 1 | `flags`, see [`RecordFlags`] |
//! | 19 | 1 | reserved = 0 |
//! | 20 | 4 | `hdr_len` |
//! | 24 | … | subject, header block (with its final blank line) or nothing, payload, CRLF |
//!
//! A compressed payload ([`RecordFlags::COMPRESSED`]) is its uncompressed length (u32) followed by one LZ4 block. In a
//! part of a frame, the first record's `seq_delta` may be above 0.
//!
//! Every record has its own CRC, and the frame's CRC covers those CRCs instead of the records' bytes, so one message
//! can be read, erased or compacted alone. A torn write appears either as a length beyond the end of the file
//! ([`FrameScan::Torn`]) or as a CRC mismatch ([`FrameScan::Corrupt`]). Only the frame's position in the file
//! distinguishes such a mismatch from corruption.

mod builder;
mod compress;
mod intact;
mod layout;
mod name;
mod parse;
mod part;
mod rebind;
mod record;
mod scan;

pub use builder::{FrameBuilder, FrameFull};
pub use compress::{COMPRESS_FROM, COMPRESS_UP_TO, Compressor};
pub use layout::{FrameLayout, RecordsCrc};
#[doc(hidden)]
pub use name::FrameName;
pub use parse::{Frame, FrameError, Records};
pub use record::{OwnedRecord, Record, RecordFlags, StoredRecord};
pub use scan::{FrameScan, scan};

use crate::codec::{set_at, u32_at, u64_at};
use crate::crc::{crc32c, crc32c_append};
use crate::ids::{Ordinal, StreamId, StreamSeq, Term, Timestamp};

/// Bytes of the frame header.
pub const HEADER_LEN: usize = 64;
/// Bytes of a record before its subject.
pub const RECORD_HEADER_LEN: usize = 24;
/// The only frame version.
pub const VERSION: u8 = 1;
/// The codec of a frame whose payloads may be compressed. A build without compression rejects such a frame.
const LZ4: u8 = 1;
/// The flag of a part of a frame.
const PART: u8 = 1;
/// The flag of messages that were copied from another stream.
const COPIED: u8 = 2;
/// The flag of an entry that follows the rules of format level 4.
const LEVEL_4_RULES: u8 = 4;
/// The flag of an entry that follows the rules of format level 5.
const LEVEL_5_RULES: u8 = 8;
/// The longest valid frame. A greater length indicates corruption.
pub const FRAME_LEN_MAX: usize = 128 << 20;

/// What a frame carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum FrameKind {
    /// Messages: one record each.
    Messages = 1,
    /// A leader's sequencer starts or restarts; see the [void rule](crate::stream#the-void-rule).
    Begin = 2,
    /// Removes expired messages.
    Expire = 3,
    /// Removes many messages.
    Purge = 4,
    /// Removes one message.
    DeleteMessage = 5,
    /// A new configuration.
    Config = 6,
    /// Consumer changes.
    Consumers = 7,
    /// Durability change, grant or completion.
    Durability = 8,
    /// The stream is removed.
    Remove = 9,
}

impl FrameKind {
    /// The kind with this number, if there is one.
    pub const fn from_u8(raw: u8) -> Option<Self> {
        Some(match raw {
            1 => Self::Messages,
            2 => Self::Begin,
            3 => Self::Expire,
            4 => Self::Purge,
            5 => Self::DeleteMessage,
            6 => Self::Config,
            7 => Self::Consumers,
            8 => Self::Durability,
            9 => Self::Remove,
            _ => return None,
        })
    }
}

/// A decoded frame header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameHeader {
    /// What the frame carries.
    pub kind: FrameKind,
    /// Stream it belongs to.
    pub stream: StreamId,
    /// The term in which the leader encoded it.
    pub term: Term,
    /// Its ordinal within that term.
    pub ordinal: Ordinal,
    /// Sequence of the first record (messages), or one past the leader's last sequence (other kinds).
    pub base_seq: StreamSeq,
    /// The sequence that each record's `seq_delta` is added to. It equals `base_seq`, except in a part of a frame.
    pub(crate) counts_from: StreamSeq,
    /// Time of the first record.
    pub base_ts: Timestamp,
    /// Number of records.
    pub count: u32,
    /// Bytes of the whole frame.
    pub len: u32,
    /// Offset of the record-offset table.
    pub table: u32,
}

/// Computes a frame's CRC. It buffers the records' CRCs, because CRC32C is faster on long slices.
struct FrameCrc {
    crc: u32,
    pending: [u8; 256],
    used: usize,
}

impl FrameCrc {
    fn new(header_tail: &[u8]) -> Self {
        Self { crc: crc32c(header_tail), pending: [0; 256], used: 0 }
    }

    fn record(&mut self, crc_bytes: [u8; 4]) {
        if self.used == self.pending.len() {
            self.crc = crc32c_append(self.crc, &self.pending);
            self.used = 0;
        }
        set_at(&mut self.pending, self.used, crc_bytes);
        self.used += 4;
    }

    fn finish(self, table: &[u8]) -> u32 {
        let crc = crc32c_append(self.crc, &self.pending[..self.used]);
        crc32c_append(crc, table)
    }
}

#[cfg(test)]
mod tests;
