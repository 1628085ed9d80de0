//! One view of a frame's messages, whether the frame was read or only its block's index.

use super::{BlockIndex, FrameEntry};
use crate::frame::{Frame, FrameKind, RECORD_HEADER_LEN};
use crate::stream::{Outline, headers};

/// The messages of one frame, without their bodies. Methods panic unless `nth` is below the entry's `count`.
#[derive(Clone, Copy, Debug)]
pub struct FrameMessages<'a> {
    entry: FrameEntry,
    origin: Origin<'a>,
}

#[derive(Clone, Copy, Debug)]
enum Origin<'a> {
    Frame(&'a Frame),
    /// An index, and the number of the frame's first record in it.
    Index(&'a BlockIndex, usize),
}

impl<'a> FrameMessages<'a> {
    /// The messages of a verified frame at `offset` in its block. `None` if it has none.
    pub fn of(offset: u32, frame: &'a Frame) -> Option<Self> {
        let header = frame.header();
        let entry = FrameEntry { offset, len: header.len, base_seq: header.base_seq, count: header.count };
        (header.kind == FrameKind::Messages && header.count > 0).then_some(Self { entry, origin: Origin::Frame(frame) })
    }

    /// The frame's position and its range of sequences.
    pub fn entry(&self) -> FrameEntry {
        self.entry
    }

    /// The length and CRC of a record. An index knows only the length before compression.
    #[inline]
    pub fn len_and_crc(&self, nth: u32) -> (u64, u32) {
        let (len, _, crc) = self.lens_and_crc(nth);
        (len, crc)
    }

    /// The length of a record, the length of its subject, and its CRC.
    #[doc(hidden)]
    #[inline]
    pub fn lens_and_crc(&self, nth: u32) -> (u64, u64, u32) {
        match self.origin {
            Origin::Frame(frame) => {
                let record = frame.record(nth);
                (record.bytes().len() as u64, record.subject().len() as u64, record.crc)
            }
            Origin::Index(index, first) => {
                let record = index.records[first + nth as usize];
                let subject_len = index.subjects.get(record.subject).len() as u64;
                let fixed = RECORD_HEADER_LEN as u64 + subject_len + 2;
                (fixed + u64::from(record.headers_len) + u64::from(record.payload_len), subject_len, record.crc)
            }
        }
    }

    /// The total length of the messages' subjects.
    #[doc(hidden)]
    #[inline]
    pub fn subject_bytes(&self) -> u64 {
        match self.origin {
            Origin::Frame(frame) => frame.subject_bytes(),
            Origin::Index(..) => (0..self.entry.count).map(|nth| self.lens_and_crc(nth).1).sum(),
        }
    }

    /// The metadata that is needed to remove a message.
    pub fn outline(&self, nth: u32) -> Outline {
        match self.origin {
            Origin::Frame(frame) => {
                let record = frame.record(nth);
                Outline {
                    subject: record.subject().into(),
                    headers_len: record.headers().len(),
                    payload_len: record.payload_len(),
                    crc: record.crc,
                    deadline: headers::deadline(&record),
                }
            }
            Origin::Index(index, first) => index.outline_at(first + nth as usize),
        }
    }
}

impl BlockIndex {
    /// The messages of each frame, ascending.
    pub fn frame_messages(&self) -> impl Iterator<Item = FrameMessages<'_>> {
        self.frames.iter().scan(0, |next, entry| {
            let origin = Origin::Index(self, *next);
            *next += entry.count as usize;
            Some(FrameMessages { entry: *entry, origin })
        })
    }
}
