//! Identifies a frame by its header alone.

use super::{FrameKind, HEADER_LEN, u32_at, u64_at};
use crate::ids::{Ordinal, Term, Timestamp};

/// Tells a frame from all others of its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameName {
    /// What the frame carries.
    pub kind: FrameKind,
    /// The term in which the leader encoded it.
    pub term: Term,
    /// Its ordinal within that term.
    pub ordinal: Ordinal,
    /// The time of its first record.
    pub time: Timestamp,
    crc: u32,
}

impl FrameName {
    /// `None` if the bytes do not begin like a frame. Nothing is verified.
    pub fn of(frame: &[u8]) -> Option<Self> {
        let header = frame.get(..HEADER_LEN)?;
        Some(Self {
            kind: FrameKind::from_u8(header[10])?,
            term: Term::new(u64_at(header, 24)),
            ordinal: Ordinal::new(u64_at(header, 32)),
            time: Timestamp::new(u64_at(header, 48)),
            crc: u32_at(header, 4),
        })
    }

    /// Orders the frames that take effect as the log does.
    pub fn place(self) -> (Term, Ordinal) {
        (self.term, self.ordinal)
    }
}
