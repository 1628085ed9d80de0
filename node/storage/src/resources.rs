//! What the stores and the WAL of one node share: the read pool, the cache budget and the open files.
//!
//! A *store* here is one stream's block store. Time is counted in *ticks*: calls of [`Resources::tick`], one a second.

use std::collections::VecDeque;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use headwater_core::format_level::FormatLevel;
use headwater_core::memory::{MemoryBudget, Pool};
use parking_lot::Mutex;

mod files;
mod pool;

pub use files::FilePermit;
pub use pool::{ReadJob, ReadPool};

use self::files::OpenFiles;
use crate::blocks::Reader;

/// Caches and files are released after this many ticks without use.
pub(crate) const IDLE_TICKS: u64 = 5;
/// Rounds of erasure (secure deletion) start at least this far apart, which bounds what frequent erasures cost.
pub(crate) const ERASURE_TICKS: u64 = 60;
/// A tick stops releasing idle caches after this many bytes, because freeing small frames takes time.
const RELEASE_BYTES_MAX: usize = 32 << 20;

/// The storage resources of a node. Stores and the WAL use them once they are attached.
pub struct Resources {
    pub(crate) budget: Arc<MemoryBudget>,
    pub(crate) pool: ReadPool,
    pub(crate) files: OpenFiles,
    /// Stores with cached data, the next to be trimmed first. Locked before any store's cache.
    caching: Mutex<VecDeque<Weak<Reader>>>,
    /// The newest formats that the stores may write.
    format_level: Mutex<FormatLevel>,
    ticks: AtomicU64,
    stores: AtomicU64,
    pub(crate) fallback_reads: AtomicU64,
}

/// Numbers for metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ResourceStats {
    /// Block files that are kept open.
    pub open_files: usize,
    /// The limit of `open_files`.
    pub open_files_max: usize,
    /// Reads handed to the pool.
    pub pool_reads: u64,
    /// Reads that the caller did itself, because the data was evicted between its prefetch and its use.
    pub fallback_reads: u64,
}

impl Resources {
    /// Resources that keep at most `files_max` block files open.
    #[must_use]
    pub fn new(budget: Arc<MemoryBudget>, files_max: usize, pool: ReadPool) -> Arc<Self> {
        Arc::new(Self {
            budget,
            pool,
            files: OpenFiles::new(files_max),
            caching: Mutex::default(),
            format_level: Mutex::new(FormatLevel::ONE),
            ticks: AtomicU64::new(0),
            stores: AtomicU64::new(0),
            fallback_reads: AtomicU64::new(0),
        })
    }

    /// For a store or WAL by itself, as in tools and during startup: no threads and no memory limit.
    #[must_use]
    pub fn standalone() -> Arc<Self> {
        Self::new(MemoryBudget::unlimited(), 4, ReadPool::with(|job| job()))
    }

    /// Releases idle caches and files, and follows a lower budget. Call once a second.
    pub fn tick(&self) {
        let idle_before = (self.ticks.fetch_add(1, Relaxed) + 1).saturating_sub(IDLE_TICKS);
        self.files.close_unused(idle_before);
        let floor = self.budget.charged(Pool::ReadCache).saturating_sub(RELEASE_BYTES_MAX);
        let stays =
            |reader: Arc<Reader>| self.budget.charged(Pool::ReadCache) < floor || reader.keep_if_used(idle_before);
        self.caching.lock().retain(|reader| reader.upgrade().is_some_and(stays));
        self.trim_caches(None);
    }

    /// A permit to keep a file open for a snapshot transfer. Half of the permits are reserved for writers.
    #[must_use]
    pub fn pin_permit(&self) -> Option<FilePermit> {
        self.files.permit().filter(|_| !self.files.are_permits_scarce())
    }

    /// Numbers for metrics.
    #[must_use]
    pub fn stats(&self) -> ResourceStats {
        ResourceStats {
            open_files: self.files.count(),
            open_files_max: self.files.max(),
            pool_reads: self.pool.submitted(),
            fallback_reads: self.fallback_reads.load(Relaxed),
        }
    }

    pub(crate) fn allow_formats(&self, level: FormatLevel) {
        let mut allowed = self.format_level.lock();
        *allowed = level.max(*allowed);
    }

    pub(crate) fn allows(&self, level: FormatLevel) -> bool {
        *self.format_level.lock() >= level
    }

    /// The time in ticks.
    pub(crate) fn now(&self) -> u64 {
        self.ticks.load(Relaxed)
    }

    /// Distinguishes the files of a store from those of an earlier store in the same directory.
    pub(crate) fn next_store_id(&self) -> u64 {
        self.stores.fetch_add(1, Relaxed)
    }

    pub(crate) fn register_cache(&self, reader: &Arc<Reader>) {
        self.caching.lock().push_back(Arc::downgrade(reader));
    }

    /// Whether the caches are so full that eviction may be under way.
    pub(crate) fn is_cache_crowded(&self) -> bool {
        self.budget.charged(Pool::ReadCache) > self.budget.capacity(Pool::ReadCache) / 2
    }

    /// Whether the caches are close to [crowded](Self::is_cache_crowded).
    pub(crate) fn is_cache_filling(&self) -> bool {
        self.budget.charged(Pool::ReadCache) > self.budget.capacity(Pool::ReadCache) / 8 * 3
    }

    /// The part of the pool that the stores' equal shares leave free. The store that has just read may use it, or else
    /// it would have to read a frame again for each of its messages.
    fn spare_cache_bytes(&self) -> usize {
        self.budget.capacity(Pool::ReadCache) / 8
    }

    /// How many bytes of frames a store can read at once and still have afterwards.
    pub(crate) fn cacheable_bytes(&self) -> usize {
        let free = self.budget.capacity(Pool::ReadCache).saturating_sub(self.budget.charged(Pool::ReadCache));
        free.max(self.spare_cache_bytes() / 2)
    }

    /// While the caches exceed their capacity, cuts one store after the other down to an equal share. `reading` has
    /// just read what it caches.
    pub(crate) fn trim_caches(&self, reading: Option<&Reader>) {
        if !self.budget.is_full(Pool::ReadCache) {
            return;
        }
        let (mut caching, spare) = (self.caching.lock(), self.spare_cache_bytes());
        let trim = |reader: &Weak<Reader>, share: usize| {
            let is_reading = reading.is_some_and(|it| std::ptr::eq(it, reader.as_ptr()));
            reader.upgrade().map_or(0, |reader| reader.trim(if is_reading { share.max(spare) } else { share }))
        };
        // With the spare part free, a round of all stores is rare.
        let (shared, stores, mut kept) = (7 * spare, caching.len(), 0);
        for _ in 0..stores {
            let Some(next) = caching.pop_front() else { break };
            let left = trim(&next, shared / stores);
            caching.extend((left > 0).then_some(next));
            kept += left;
            if !self.budget.is_full(Pool::ReadCache) {
                return;
            }
        }
        // The rest of the pool holds indexes, which cannot be evicted here.
        let indexes = self.budget.charged(Pool::ReadCache).saturating_sub(kept);
        let share = shared.saturating_sub(indexes) / caching.len().max(1);
        caching.retain(|reader| trim(reader, share) > 0);
    }
}
