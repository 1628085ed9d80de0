//! A table that finds the number of a key whose bytes are stored elsewhere.

use super::Table;
use crate::hash::seeded;

/// The part of a key's seeded hash that [`Numbers`] keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyHash(u32);

impl KeyHash {
    pub(crate) fn of(key: &[u8]) -> Self {
        Self(seeded(key) as u32)
    }

    fn widen(self) -> u64 {
        u64::from(self.0).wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    hash: KeyHash,
    number: u32,
}

/// Keeps each key's hash beside its number, so that resizing and failed lookups avoid the cache miss of reading the
/// key.
#[derive(Clone, Debug, Default)]
pub(crate) struct Numbers(Table<Entry>);

impl Numbers {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// The number with this hash that `is_match` accepts.
    pub(crate) fn find(&self, hash: KeyHash, is_match: impl Fn(u32) -> bool) -> Option<u32> {
        self.0.find(hash.widen(), |entry| entry.hash == hash && is_match(entry.number)).map(|entry| entry.number)
    }

    /// As [`find`](Self::find), to give the key another number.
    pub(crate) fn find_mut(&mut self, hash: KeyHash, is_match: impl Fn(u32) -> bool) -> Option<&mut u32> {
        self.0
            .find_mut(hash.widen(), |entry| entry.hash == hash && is_match(entry.number))
            .map(|entry| &mut entry.number)
    }

    /// Adds a key that is not in the table.
    pub(crate) fn insert(&mut self, hash: KeyHash, number: u32) {
        self.0.insert_unique(hash.widen(), Entry { hash, number }, |entry| entry.hash.widen());
    }

    /// Removes the key with this hash and number, if there is one.
    pub(crate) fn remove(&mut self, hash: KeyHash, number: u32) {
        self.0.remove(hash.widen(), |entry| entry.number == number, |entry| entry.hash.widen());
    }

    #[cfg(test)]
    pub(crate) fn allocation_size(&self) -> usize {
        self.0.allocation_size()
    }
}
