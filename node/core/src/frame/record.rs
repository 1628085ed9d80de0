//! One record of a frame, in borrowed and owned forms.

use bytes::Bytes;

use super::parse::FrameError;
use super::{RECORD_HEADER_LEN, compress, u32_at};
use crate::crc::crc32c;
use crate::ids::{StreamSeq, Timestamp};

/// How `apply` must treat a message. The leader sets these flags at admission.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecordFlags(u8);

impl RecordFlags {
    /// No flags.
    pub const NONE: Self = Self(0);
    /// The header block has a `Nats-Msg-Id`.
    pub const HAS_MSG_ID: Self = Self(1);
    /// Remove every older message of this subject.
    pub const ROLLUP_SUBJECT: Self = Self(2);
    /// Remove every older message.
    pub const ROLLUP_ALL: Self = Self(4);
    /// The header block has a `Nats-TTL` that applies.
    pub const HAS_TTL: Self = Self(8);
    /// The payload is stored compressed.
    pub const COMPRESSED: Self = Self(16);
    /// The message says that its subject was deleted, so it expires without a delete marker.
    pub const MARKER: Self = Self(32);
    /// The header block has a `Nats-Schedule` that applies.
    pub const SCHEDULE: Self = Self(64);
    /// `Nats-Scheduler` and `Nats-Schedule-Next` apply: the message advances or removes a schedule.
    pub const UPDATES_SCHEDULE: Self = Self(128);

    /// The bits of both kinds of rollup.
    pub(crate) const ROLLUPS: u8 = Self::ROLLUP_SUBJECT.0 | Self::ROLLUP_ALL.0;

    /// The flags as stored.
    pub const fn bits(self) -> u8 {
        self.0
    }

    /// Reads stored flags, and keeps unknown bits.
    pub const fn from_bits(bits: u8) -> Self {
        Self(bits)
    }

    /// Whether every flag of `other` is set.
    pub const fn has(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// Both sets of flags.
    #[must_use]
    pub const fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

/// A record, borrowed from its frame.
#[derive(Clone, Copy, Debug)]
pub struct Record<'a> {
    /// Sequence of the message.
    pub seq: StreamSeq,
    /// When the leader accepted it.
    pub ts: Timestamp,
    /// CRC32C of the record, as stored.
    pub crc: u32,
    /// How `apply` must treat the message.
    pub flags: RecordFlags,
    bytes: &'a [u8],
    subject_len: u16,
    hdr_len: u32,
}

impl<'a> Record<'a> {
    /// Parses the record at the start of `bytes`, which may continue beyond it. This validates the lengths but not the
    /// CRC (see [`Record::check_crc`]).
    #[inline]
    pub(super) fn parse(bytes: &'a [u8], base_seq: StreamSeq, base_ts: Timestamp) -> Result<Self, FrameError> {
        if bytes.len() < RECORD_HEADER_LEN {
            return Err(FrameError::RecordTruncated);
        }
        let len = u32_at(bytes, 4) as usize;
        let subject_len = u16::from_le_bytes([bytes[16], bytes[17]]);
        let hdr_len = u32_at(bytes, 20);
        let fixed = RECORD_HEADER_LEN + usize::from(subject_len) + 2;
        if len > bytes.len() || len < fixed || len - fixed < hdr_len as usize {
            return Err(FrameError::RecordLengths);
        }
        let bytes = &bytes[..len];
        let record = Self {
            seq: StreamSeq::new(base_seq.get().wrapping_add(u64::from(u32_at(bytes, 8)))),
            ts: base_ts.plus_ns(u64::from(u32_at(bytes, 12))),
            crc: u32_at(bytes, 0),
            flags: RecordFlags::from_bits(bytes[18]),
            bytes,
            subject_len,
            hdr_len,
        };
        if record.flags.has(RecordFlags::COMPRESSED) && compress::plain_len(record.stored_payload()).is_none() {
            return Err(FrameError::RecordLengths);
        }
        Ok(record)
    }

    /// Compares the stored CRC with the bytes.
    pub fn check_crc(&self) -> Result<(), FrameError> {
        let found = crc32c(&self.bytes[4..]);
        if found == self.crc { Ok(()) } else { Err(FrameError::RecordCrc { seq: self.seq, stored: self.crc, found }) }
    }

    fn body_at(&self) -> usize {
        RECORD_HEADER_LEN + usize::from(self.subject_len)
    }

    /// The subject it was published to.
    pub fn subject(&self) -> &'a [u8] {
        &self.bytes[RECORD_HEADER_LEN..self.body_at()]
    }

    /// The header block with its final blank line, or nothing.
    pub fn headers(&self) -> &'a [u8] {
        &self.bytes[self.body_at()..self.body_at() + self.hdr_len as usize]
    }

    fn payload_at(&self) -> usize {
        self.body_at() + self.hdr_len as usize
    }

    /// The payload as stored, which may be compressed. [`Frame::owned_record`](super::Frame::owned_record) decompresses
    /// it.
    pub fn stored_payload(&self) -> &'a [u8] {
        &self.bytes[self.payload_at()..self.bytes.len() - 2]
    }

    /// The length of the uncompressed payload.
    pub fn payload_len(&self) -> usize {
        let stored = self.stored_payload();
        if !self.flags.has(RecordFlags::COMPRESSED) {
            return stored.len();
        }
        compress::plain_len(stored).expect("checked when this record was parsed")
    }

    /// The record with its payload decompressed. `None` if it is not compressed, and `Some(None)` if decompression
    /// fails.
    fn inflate(&self) -> Option<Option<Vec<u8>>> {
        self.flags.has(RecordFlags::COMPRESSED).then(|| compress::plain_record(self.bytes, self.payload_at()))
    }

    /// The whole record as stored.
    pub fn bytes(&self) -> &'a [u8] {
        self.bytes
    }
}

/// An owned record in its stored form. Creating one neither copies nor decompresses it, so call
/// [`StoredRecord::published`] to get the payload.
#[derive(Clone, Debug)]
pub struct StoredRecord {
    bytes: Bytes,
    base_seq: StreamSeq,
    base_ts: Timestamp,
}

impl StoredRecord {
    /// Wraps a record that has already been verified.
    pub(super) fn of_checked(bytes: Bytes, base_seq: StreamSeq, base_ts: Timestamp) -> Self {
        Self { bytes, base_seq, base_ts }
    }

    /// The borrowed view.
    #[inline]
    pub fn as_record(&self) -> Record<'_> {
        Record::parse(&self.bytes, self.base_seq, self.base_ts).expect("lengths were checked when this record was made")
    }

    /// Decompresses the payload if necessary; an uncompressed record keeps sharing its memory. `None` if decompression
    /// fails.
    pub fn published(mut self) -> Option<OwnedRecord> {
        if let Some(plain) = self.as_record().inflate() {
            self.bytes = plain?.into();
        }
        Some(OwnedRecord(self))
    }
}

impl From<OwnedRecord> for StoredRecord {
    fn from(published: OwnedRecord) -> Self {
        published.0
    }
}

/// An owned record whose payload is uncompressed, as it was published.
#[derive(Clone, Debug)]
pub struct OwnedRecord(StoredRecord);

impl OwnedRecord {
    /// The message for another stream to copy. It shares this record's memory.
    pub fn to_message(&self) -> headwater_protocol::copy::Message {
        let record = self.0.as_record();
        let [subject, headers, payload] =
            [record.subject(), record.headers(), self.payload()].map(|part| self.0.bytes.slice_ref(part));
        headwater_protocol::copy::Message { seq: record.seq.get(), time_ns: record.ts.get(), subject, headers, payload }
    }

    /// Sequence of the message.
    pub fn seq(&self) -> StreamSeq {
        self.0.as_record().seq
    }

    /// When the leader accepted it.
    pub fn ts(&self) -> Timestamp {
        self.0.as_record().ts
    }

    /// The CRC32C of the stored record. It does not match this record's bytes if the payload was decompressed.
    pub fn crc(&self) -> u32 {
        self.0.as_record().crc
    }

    /// The record's flags, without [`RecordFlags::COMPRESSED`].
    pub fn flags(&self) -> RecordFlags {
        self.0.as_record().flags
    }

    /// The subject it was published to.
    pub fn subject(&self) -> &[u8] {
        self.0.as_record().subject()
    }

    /// The header block with its final blank line, or nothing.
    pub fn headers(&self) -> &[u8] {
        self.0.as_record().headers()
    }

    /// The payload.
    pub fn payload(&self) -> &[u8] {
        self.0.as_record().stored_payload()
    }
}
