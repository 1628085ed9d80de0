//! The block files that a node keeps open: half of them in an LRU for reading, half under permits.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;

use crate::checkpoint::BlockNumber;
use crate::disk::DiskFile;

/// A store's id and one of its blocks.
type Key = (u64, BlockNumber);

/// A permit to keep open a file that cannot be evicted: one with unsynced writes, or one pinned for a snapshot.
#[derive(Debug)]
pub struct FilePermit(Arc<AtomicUsize>);

impl Drop for FilePermit {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

struct Entry {
    file: Arc<dyn DiskFile>,
    /// The tick of the last use, and its rank among all uses.
    used: (u64, u64),
}

#[derive(Default)]
struct Lru {
    entries: BTreeMap<Key, Entry>,
    uses: u64,
}

/// No file is opened or closed while the lock is held.
pub(crate) struct OpenFiles {
    half: usize,
    reading: Mutex<Lru>,
    permits: Arc<AtomicUsize>,
}

impl OpenFiles {
    pub(super) fn new(files_max: usize) -> Self {
        Self { half: (files_max / 2).max(1), reading: Mutex::default(), permits: Arc::default() }
    }

    pub(super) fn max(&self) -> usize {
        2 * self.half
    }

    pub(super) fn count(&self) -> usize {
        self.reading.lock().entries.len() + self.permits.load(Relaxed)
    }

    pub(crate) fn permit(&self) -> Option<FilePermit> {
        let permit = FilePermit(Arc::clone(&self.permits));
        (self.permits.fetch_add(1, Relaxed) < self.half).then_some(permit)
    }

    pub(crate) fn are_permits_scarce(&self) -> bool {
        self.permits.load(Relaxed) > self.half / 2
    }

    pub(crate) fn get(&self, key: Key, now: u64) -> Option<Arc<dyn DiskFile>> {
        let Lru { entries, uses } = &mut *self.reading.lock();
        let entry = entries.get_mut(&key)?;
        *uses += 1;
        entry.used = (now, *uses);
        Some(Arc::clone(&entry.file))
    }

    pub(crate) fn insert(&self, key: Key, file: Arc<dyn DiskFile>, now: u64) {
        let mut lru = self.reading.lock();
        lru.uses += 1;
        let used = (now, lru.uses);
        let mut evicted = lru.entries.insert(key, Entry { file, used });
        if lru.entries.len() > self.half {
            let oldest = lru.entries.iter().min_by_key(|(_, entry)| entry.used).map(|(key, _)| *key);
            evicted = oldest.and_then(|key| lru.entries.remove(&key));
        }
        drop(lru);
        drop(evicted);
    }

    pub(crate) fn close(&self, store: u64, is_gone: impl Fn(BlockNumber) -> bool) {
        self.close_if(|(owner, block), _| *owner == store && is_gone(*block));
    }

    pub(super) fn close_unused(&self, idle_before: u64) {
        self.close_if(|_, entry| entry.used.0 < idle_before);
    }

    fn close_if(&self, is_closed: impl FnMut(&Key, &mut Entry) -> bool) {
        let closed: Vec<_> = self.reading.lock().entries.extract_if(.., is_closed).collect();
        drop(closed);
    }
}
