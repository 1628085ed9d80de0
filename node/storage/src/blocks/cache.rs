//! A cache with a byte budget that evicts its oldest entries first.

use std::collections::VecDeque;
use std::hash::Hash;

use hashbrown::HashMap;
use hashbrown::hash_map::Entry;

pub(super) struct Cache<K, V> {
    values: HashMap<K, V>,
    /// Keys in order of insertion, with the bytes charged for each.
    order: VecDeque<(K, usize)>,
    bytes: usize,
    bytes_max: usize,
}

impl<K: Copy + Eq + Hash, V> Cache<K, V> {
    /// The cache's own memory for an entry, with half-empty tables. It exceeds that of a small message.
    const ENTRY_BYTES: usize = 2 * (size_of::<(K, V)>() + size_of::<(K, usize)>());

    pub(super) fn new(bytes_max: usize) -> Self {
        Self { values: HashMap::new(), order: VecDeque::new(), bytes: 0, bytes_max }
    }

    pub(super) fn get(&self, key: K) -> Option<&V> {
        self.values.get(&key)
    }

    /// Whether a value of `len` bytes would be kept.
    pub(super) fn admits(&self, len: usize) -> bool {
        len + Self::ENTRY_BYTES <= self.bytes_max
    }

    /// Keeps a value that holds `len` bytes on the heap.
    pub(super) fn insert(&mut self, key: K, value: V, len: usize) {
        if !self.admits(len) {
            return;
        }
        let Entry::Vacant(slot) = self.values.entry(key) else { return };
        slot.insert(value);
        let charged = len + Self::ENTRY_BYTES;
        self.order.push_back((key, charged));
        self.bytes += charged;
        while self.bytes > self.bytes_max
            && let Some((oldest, charged)) = self.order.pop_front()
        {
            self.values.remove(&oldest);
            self.bytes -= charged;
        }
    }

    pub(super) fn forget(&mut self, is_gone: impl Fn(K) -> bool) {
        self.order.retain(|(key, charged)| {
            let is_gone = is_gone(*key);
            if is_gone {
                self.values.remove(key);
                self.bytes -= charged;
            }
            !is_gone
        });
    }
}
