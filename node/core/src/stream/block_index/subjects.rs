//! The distinct subjects of a block.

use crate::codec::{DecodeError, Reader};

/// The text doubles up to this size.
const DOUBLED_BYTES_MAX: usize = 4 << 20;
/// Its next size holds the 8 MiB of a full block and the frame that fills it, so that it is not copied again.
const FULL_BYTES: usize = 10 << 20;

/// Subjects by number. They share one allocation, because a block may have one for each message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::stream) struct Subjects {
    text: Vec<u8>,
    /// Where each subject ends in `text`.
    ends: Vec<usize>,
}

impl Subjects {
    pub(in crate::stream) fn with_capacity(count: usize, text_len: usize) -> Self {
        Self { text: Vec::with_capacity(text_len), ends: Vec::with_capacity(count) }
    }

    /// Reads `count` subjects with their lengths from offset `at` on, and keeps `bytes` as the buffer for their text.
    pub(super) fn decode_in_place(mut bytes: Vec<u8>, mut at: usize, count: usize) -> Result<Self, DecodeError> {
        let (mut ends, mut end) = (Vec::with_capacity(count), 0);
        for _ in 0..count {
            let mut read = Reader::new(&bytes[at..]);
            let len = read.bytes()?.len();
            at += read.offset();
            bytes.copy_within(at - len..at, end);
            end += len;
            ends.push(end);
        }
        bytes.truncate(end);
        bytes.shrink_to_fit();
        Ok(Self { text: bytes, ends })
    }

    pub(in crate::stream) fn text_len(&self) -> usize {
        self.text.len()
    }

    pub(in crate::stream) fn len(&self) -> usize {
        self.ends.len()
    }

    pub(in crate::stream) fn heap_bytes(&self) -> usize {
        self.text.capacity() + self.ends.capacity() * size_of::<usize>()
    }

    /// Panics unless `number` is below [`len`](Self::len).
    pub(in crate::stream) fn get(&self, number: u32) -> &[u8] {
        let start = number.checked_sub(1).map_or(0, |before| self.ends[before as usize]);
        &self.text[start..self.ends[number as usize]]
    }

    /// Adds a subject and returns its number.
    pub(in crate::stream) fn push(&mut self, subject: &[u8]) -> u32 {
        let len = self.text.len() + subject.len();
        if len > self.text.capacity() {
            let is_nearly_full = (DOUBLED_BYTES_MAX + 1..=FULL_BYTES).contains(&len);
            let capacity = if is_nearly_full { FULL_BYTES } else { len.next_power_of_two() };
            self.text.reserve_exact(capacity - self.text.len());
        }
        self.text.extend_from_slice(subject);
        self.ends.push(self.text.len());
        self.ends.len() as u32 - 1
    }

    pub(in crate::stream) fn iter(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.len() as u32).map(|number| self.get(number))
    }
}
