//! A table by account and inbox, which every thread consults for each message that passes.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use headwater_core::ids::Account;
use headwater_core::memory::{MemoryBudget, RequestBytes};
use parking_lot::Mutex;

const PARTS: usize = 16;
/// The most memory for one table (I-14). Beyond that or its share of the budget, requests are not followed.
const BYTES_MAX: usize = 32 << 20;

/// Stands for an account and an inbox. The hash is keyed, so a client cannot provoke a collision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct InboxKey(u64);

/// An entry that knows its size.
pub(super) trait Weighed {
    fn bytes(&self) -> usize;
}

#[repr(align(128))]
struct Part<T>(Mutex<BTreeMap<InboxKey, Box<T>>>);

pub(super) struct Inboxes<T> {
    hasher: RandomState,
    parts: Vec<Part<T>>,
    len: AtomicUsize,
    bytes: RequestBytes,
}

impl<T: Weighed> Inboxes<T> {
    pub(super) fn new(budget: &Arc<MemoryBudget>) -> Self {
        let parts = (0..PARTS).map(|_| Part(Mutex::default())).collect();
        Self { hasher: RandomState::new(), parts, len: AtomicUsize::new(0), bytes: RequestBytes::new(budget) }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len.load(Relaxed) == 0
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes.needs_backpressure(BYTES_MAX)
    }

    pub(super) fn key(&self, account: &Account, inbox: &[u8]) -> InboxKey {
        InboxKey(self.hasher.hash_one((account.as_str(), inbox)))
    }

    fn part(&self, key: InboxKey) -> &Mutex<BTreeMap<InboxKey, Box<T>>> {
        &self.parts[key.0 as usize % PARTS].0
    }

    /// Adds an entry, or replaces one.
    pub(super) fn insert(&self, key: InboxKey, entry: T) {
        self.bytes.add(entry.bytes());
        self.len.fetch_add(1, Relaxed);
        let replaced = self.part(key).lock().insert(key, Box::new(entry));
        replaced.into_iter().for_each(|entry| self.uncount(&entry));
    }

    pub(super) fn remove(&self, key: InboxKey) -> Option<Box<T>> {
        self.part(key).lock().remove(&key).inspect(|entry| self.uncount(entry))
    }

    /// Changes an entry, and removes it unless `is_kept` holds afterwards. `None` if there is none.
    pub(super) fn update<R>(
        &self,
        key: InboxKey,
        change: impl FnOnce(&mut T) -> R,
        is_kept: impl FnOnce(&T) -> bool,
    ) -> Option<R> {
        let mut part = self.part(key).lock();
        let entry = part.get_mut(&key)?;
        let result = self.reweigh(entry, change);
        if !is_kept(entry) {
            part.remove(&key).into_iter().for_each(|entry| self.uncount(&entry));
        }
        Some(result)
    }

    /// Visits every entry, and returns those for which `is_kept` is false.
    pub(super) fn retain(&self, mut is_kept: impl FnMut(InboxKey, &mut T) -> bool) -> Vec<T> {
        let mut removed = Vec::new();
        for Part(part) in &self.parts {
            let mut part = part.lock();
            let gone = part.extract_if(.., |key, entry| !self.reweigh(entry, |entry| is_kept(*key, entry)));
            removed.extend(gone.map(|(_, entry)| *entry).inspect(|entry| self.uncount(entry)));
        }
        removed
    }

    fn reweigh<R>(&self, entry: &mut T, change: impl FnOnce(&mut T) -> R) -> R {
        let (before, result) = (entry.bytes(), change(entry));
        if entry.bytes() != before {
            self.bytes.add(entry.bytes());
            self.bytes.remove(before);
        }
        result
    }

    fn uncount(&self, entry: &T) {
        self.bytes.remove(entry.bytes());
        self.len.fetch_sub(1, Relaxed);
    }
}
