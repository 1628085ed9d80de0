//! Hash tables that grow and shrink in small steps.
//!
//! A table is a queue of small shards, addressed by spiral hashing: with `n` shards they are numbered `n..2n`, and
//! growth splits shard `n` into `2n` and `2n + 1`. Lower numbers get a larger share of the hashes, so the shard that is
//! split is the fullest, and splits are spread evenly over the insertions.

mod map;
mod numbers;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;

use hashbrown::HashTable;

pub use self::map::Map;
pub(crate) use self::numbers::{KeyHash, Numbers};

/// Average entries in a shard above which one is split. The fullest has 1.5 times as many, which fit 2048 buckets.
const LOAD: usize = 1120;
/// A single shard keeps up to this capacity however few entries it has.
const CAPACITY_KEPT: usize = 256;

/// A table whose caller supplies the hashes. No operation rehashes more than a few thousand entries.
#[derive(Clone, Debug)]
pub struct Table<T> {
    shards: VecDeque<HashTable<T>>,
    len: usize,
}

impl<T> Default for Table<T> {
    fn default() -> Self {
        Self { shards: VecDeque::new(), len: 0 }
    }
}

/// The position of a hash among `shards` shards. A shard itself uses the lowest bits and the highest seven.
#[inline]
fn position(hash: u64, shards: usize) -> usize {
    if shards <= 1 {
        return 0;
    }
    // 2^x for x in 0..1, approximated as 1 + (2x + x²) / 3, with 32 fractional bits.
    let x = u64::from((hash >> 24) as u32);
    let power = (1 << 32) + (2 * x + ((x * x) >> 32)) / 3;
    let child = (power >> (31 - shards.ilog2())) as usize;
    (if child / 2 < shards { child } else { child / 2 }) - shards
}

impl<T> Table<T> {
    /// Number of entries.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there are no entries.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The entry with this hash that `is_match` accepts.
    pub fn find(&self, hash: u64, is_match: impl FnMut(&T) -> bool) -> Option<&T> {
        self.shards.get(position(hash, self.shards.len()))?.find(hash, is_match)
    }

    /// As [`find`](Self::find). The entry's hash must not change.
    pub fn find_mut(&mut self, hash: u64, is_match: impl FnMut(&T) -> bool) -> Option<&mut T> {
        let at = position(hash, self.shards.len());
        self.shards.get_mut(at)?.find_mut(hash, is_match)
    }

    /// Adds an entry that is not in the table.
    pub fn insert_unique(&mut self, hash: u64, entry: T, hash_of: impl Fn(&T) -> u64) -> &mut T {
        if self.len >= LOAD * self.shards.len() {
            self.split(&hash_of);
        }
        self.len += 1;
        let at = position(hash, self.shards.len());
        self.shards[at].insert_unique(hash, entry, hash_of).into_mut()
    }

    /// Removes an entry, and frees capacity that is no longer needed.
    pub fn remove(&mut self, hash: u64, is_match: impl FnMut(&T) -> bool, hash_of: impl Fn(&T) -> u64) -> Option<T> {
        let count = self.shards.len();
        let shard = self.shards.get_mut(position(hash, count))?;
        let (entry, _) = shard.find_entry(hash, is_match).ok()?.remove();
        self.len -= 1;
        if self.len < LOAD / 2 * (count - 1) {
            self.merge(&hash_of);
        } else if count == 1 && shard.capacity() > CAPACITY_KEPT.max(8 * self.len) {
            shard.shrink_to(2 * self.len, hash_of);
        }
        Some(entry)
    }

    /// Every entry, in an order that differs between processes.
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.shards.iter().flatten()
    }

    /// Bytes that the shards have allocated.
    pub fn allocation_size(&self) -> usize {
        self.shards.iter().map(HashTable::allocation_size).sum()
    }

    #[cold]
    fn split(&mut self, hash_of: &impl Fn(&T) -> u64) {
        let Some(fullest) = self.shards.pop_front() else {
            self.shards = VecDeque::from([HashTable::new()]);
            return;
        };
        self.shards.extend([HashTable::with_capacity(LOAD), HashTable::with_capacity(LOAD)]);
        self.distribute(fullest, hash_of);
    }

    #[cold]
    fn merge(&mut self, hash_of: &impl Fn(&T) -> u64) {
        let halves = [self.shards.pop_back(), self.shards.pop_back()];
        self.shards.push_front(HashTable::with_capacity(halves.iter().flatten().map(HashTable::len).sum()));
        halves.into_iter().flatten().for_each(|half| self.distribute(half, hash_of));
        if self.shards.capacity() > 4 * self.shards.len() {
            self.shards.shrink_to_fit();
        }
    }

    fn distribute(&mut self, entries: HashTable<T>, hash_of: &impl Fn(&T) -> u64) {
        let count = self.shards.len();
        // Hashing a key that is stored elsewhere misses the cache. In a loop of their own, the misses overlap.
        let hashed: Vec<(u64, T)> = entries.into_iter().map(|entry| (hash_of(&entry), entry)).collect();
        for (hash, entry) in hashed {
            self.shards[position(hash, count)].insert_unique(hash, entry, hash_of);
        }
    }
}
