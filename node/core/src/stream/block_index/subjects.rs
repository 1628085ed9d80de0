//! The distinct subjects of a block.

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
        self.text.extend_from_slice(subject);
        self.ends.push(self.text.len());
        self.ends.len() as u32 - 1
    }

    pub(in crate::stream) fn iter(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.len() as u32).map(|number| self.get(number))
    }
}
