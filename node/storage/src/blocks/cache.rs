//! A store's part of the node's read cache. The oldest entries are evicted first.

use std::collections::VecDeque;
use std::hash::Hash;
use std::sync::Arc;

use hashbrown::HashMap;
use hashbrown::hash_map::Entry;
use headwater_core::frame::{Frame, FrameLayout, StoredRecord};
use headwater_core::memory::Charge;

use super::FramePlace;
use crate::checkpoint::BlockNumber;

pub(super) type FrameCache = Cache<FramePlace, Frame>;

pub(super) struct Caches {
    pub(super) frames: FrameCache,
    pub(super) layouts: Cache<FramePlace, Arc<FrameLayout>>,
    /// Records read singly. A consumer asks for each to check it, to deliver it and perhaps to remove it.
    pub(super) records: Cache<(FramePlace, u32), StoredRecord>,
    /// The tick of the last use.
    pub(super) used_at: u64,
    /// Whether this cache is in the node's list of caches to evict from.
    pub(super) is_registered: bool,
    charge: Charge,
}

impl Caches {
    pub(super) fn new(bytes_max: usize, charge: Charge) -> Self {
        let (frames, layouts, records) = (Cache::new(bytes_max), Cache::new(bytes_max), Cache::new(bytes_max / 2));
        Self { frames, layouts, records, used_at: 0, is_registered: false, charge }
    }

    pub(super) fn update_charge(&mut self) {
        self.charge.set(self.frames.bytes + self.layouts.bytes + self.records.bytes);
    }

    /// Evicts down to `bytes`, of which frames may keep at least half. Returns the bytes left.
    pub(super) fn trim(&mut self, bytes: usize) -> usize {
        let others = bytes - self.frames.bytes.min(bytes / 2);
        self.layouts.trim(others / 2);
        self.records.trim(others - self.layouts.bytes);
        self.frames.trim(bytes - self.layouts.bytes - self.records.bytes);
        self.update_charge();
        self.charge.bytes()
    }

    pub(super) fn forget(&mut self, is_gone: impl Fn(BlockNumber) -> bool) {
        self.frames.forget(|place| is_gone(place.block));
        self.layouts.forget(|place| is_gone(place.block));
        self.records.forget(|(place, _)| is_gone(place.block));
        self.update_charge();
    }
}

pub(super) struct Cache<K, V> {
    values: HashMap<K, V>,
    /// Keys in order of insertion, with the bytes charged for each.
    order: VecDeque<(K, usize)>,
    bytes: usize,
    bytes_max: usize,
}

impl<K: Copy + Eq + Hash, V> Cache<K, V> {
    /// The cache's overhead for each entry, with half-empty tables. It exceeds the size of a small message.
    pub(super) const ENTRY_BYTES: usize = 2 * (size_of::<(K, V)>() + size_of::<(K, usize)>());

    pub(super) fn new(bytes_max: usize) -> Self {
        Self { values: HashMap::new(), order: VecDeque::new(), bytes: 0, bytes_max }
    }

    pub(super) fn get(&self, key: K) -> Option<&V> {
        self.values.get(&key)
    }

    /// Keeps a value that holds `len` bytes on the heap.
    pub(super) fn insert(&mut self, key: K, value: V, len: usize) {
        if len + Self::ENTRY_BYTES > self.bytes_max {
            return;
        }
        let Entry::Vacant(slot) = self.values.entry(key) else { return };
        slot.insert(value);
        let charged = len + Self::ENTRY_BYTES;
        self.order.push_back((key, charged));
        self.bytes += charged;
        self.trim(self.bytes_max);
    }

    fn trim(&mut self, bytes: usize) {
        while self.bytes > bytes
            && let Some((oldest, charged)) = self.order.pop_front()
        {
            self.values.remove(&oldest);
            self.bytes -= charged;
        }
        if self.order.len() < self.order.capacity() / 4 {
            self.order.shrink_to_fit();
            self.values.shrink_to_fit();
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
