//! Compares messages with those that an image (a stream's serialized state) lists, to select and verify the contents of
//! a backup.

use serde::{Deserialize, Serialize};

use super::{Digest, StreamState};
use crate::archive::ArchiveError;
use crate::codec::DecodeError;
use crate::frame::{Frame, FrameKind};
use crate::ids::StreamSeq;
use crate::stream::{Kept, Live as _};

/// Consecutive messages that are live, or retained for dead letters. A *digest* is a sum of hashes of sequences and
/// record CRCs, so the digests of a stream's spans add up to that of its image.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Span {
    /// The first message.
    pub first: StreamSeq,
    /// The last message.
    pub last: StreamSeq,
    /// How many there are.
    pub messages: u64,
    /// Their part of the stream's digest.
    pub digest: u64,
}

impl Span {
    /// The messages of a frame, which must have some.
    pub fn of(frame: &Frame) -> Result<Self, ArchiveError> {
        let (first, messages) = (frame.header().base_seq, u64::from(frame.header().count));
        if frame.header().kind != FrameKind::Messages || messages == 0 {
            return Err(ArchiveError::Message(first));
        }
        let mut digest = Digest::default();
        frame.records().for_each(|record| digest.add(record.seq, record.crc));
        Ok(Self { first, last: StreamSeq::new(first.get() + messages - 1), messages, digest: digest.raw() })
    }

    /// Appends the messages that follow.
    pub fn extend(&mut self, next: Self) {
        if self.messages == 0 {
            self.first = next.first;
        }
        self.last = next.last;
        self.messages = self.messages.saturating_add(next.messages);
        self.digest = self.digest.wrapping_add(next.digest);
    }
}

/// These methods work on a state that was [read from an image](Self::from_image), whether or not it is rebuilt.
impl StreamState {
    /// Whether all of the span's messages are still live or retained. Sequences are never reused, so comparing the ends
    /// and the count is enough.
    pub fn holds(&self, span: &Span) -> bool {
        span.first <= span.last
            && self.is_kept(span.first)
            && self.is_kept(span.last)
            && Kept(self).live_count(span.first..=span.last) == span.messages
    }

    /// Checks that `all` is exactly the live and retained messages.
    pub fn check_complete(&self, all: &Span) -> Result<(), ArchiveError> {
        let (mut messages, mut digest) = (self.messages, self.digest);
        for (seq, retained) in self.consumers.letters.retained_from(StreamSeq::FIRST) {
            messages += 1;
            digest.add(seq, retained.crc);
        }
        match self.next_kept(all.last.next()) {
            Some(missing) => Err(ArchiveError::Missing(missing)),
            None if (all.messages, all.digest) == (messages, digest.raw()) => Ok(()),
            None => Err(ArchiveError::Digest),
        }
    }

    /// The same image without consumers.
    pub fn image_without_consumers(image: &[u8]) -> Result<Vec<u8>, DecodeError> {
        let mut state = Self::from_image(image)?;
        state.consumers.drop_consumers();
        if let Some(mut counts) = state.rebuild.take() {
            counts.restore_ids(state.last_seq.next(), &mut state.dedup);
        }
        Ok(state.image())
    }
}
