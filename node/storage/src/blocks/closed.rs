//! Loads the indexes and summaries of a store's closed blocks on demand, and caches them (ADR 66).
//!
//! The store and the stream's state share this. Loads run on the read pool, and end a [`PendingRead`] like any other
//! read. The cache is charged to the node's read cache, and evicts what was used least recently.
//!
//! [`PendingRead`]: super::PendingRead

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::task::Waker;

use headwater_core::ids::{StreamId, StreamSeq};
use headwater_core::memory::{Charge, Pool};
use headwater_core::stream::{BlockIndex, BlockSummary, ClosedBlock, History, Load, Unavailable};
use parking_lot::Mutex;

use super::loads::Target;
use super::reader::Reader;
use super::spans::Span;
use super::summary::Summary;
use super::{FramePlace, StoreLog, StoreOptions, index};
use crate::checkpoint::{BlockExtent, BlockNumber};
use crate::disk::{allow_blocking, may_block};
use crate::envelope::FileError;
use crate::resources::IDLE_TICKS;

/// The cache keeps at least a reader's block and the next one, and at most what can be searched quickly.
const CACHED: RangeInclusive<usize> = 2..=1024;
/// A search by time needs the indexes of several blocks at once. So that it ends however small the cache is, this many
/// of the latest loads count as ready, and are repeated from the page cache if they were evicted.
const RECENT_MAX: usize = 32;

/// A closed block that has messages.
#[derive(Clone, Debug)]
pub(super) struct Listed {
    pub(super) extent: BlockExtent,
    pub(super) seqs: RangeInclusive<StreamSeq>,
}

/// A block's index, and what the store derives from it.
pub(super) struct LoadedIndex {
    pub(super) index: Arc<BlockIndex>,
    pub(super) summary: Summary,
    /// Why the index lacks some frames. Only an R1 stream uses such an index.
    pub(super) damage: Option<FileError>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Key {
    Index(BlockExtent),
    Summary(Span),
}

impl Key {
    /// Stands for this load among the store's reads. No frame lies in a block's header page.
    fn target(self) -> Target {
        let place = match self {
            Self::Index(extent) => FramePlace { block: extent.block, offset: 0 },
            Self::Summary(span) => FramePlace { block: span.first_block(), offset: 1 },
        };
        Target { place, nth: None }
    }
}

#[derive(Clone)]
enum Value {
    Index(Arc<LoadedIndex>),
    /// `None` if the file is missing or invalid.
    Summary(Option<Arc<BlockSummary>>),
}

struct Cached {
    key: Key,
    value: Value,
    used_at: u64,
    _charge: Charge,
}

#[derive(Default)]
struct State {
    /// Ascending.
    listed: Vec<Listed>,
    /// The range and the number of live messages of each summary file.
    summarized: BTreeMap<Span, (RangeInclusive<StreamSeq>, u64)>,
    /// The most recently used last.
    cache: VecDeque<Cached>,
    /// The latest loads of the pool, with their ticks.
    recent: VecDeque<(Key, u64)>,
    /// The position in `listed` of the index that was used last.
    used: Option<usize>,
    /// The last block that could not be read, and never will be.
    corrupt: Option<(Key, FileError)>,
    /// The loads that the device has failed, with their ticks. Until the next tick, a reader that would have to wait
    /// for another load gets the same error.
    failed: Vec<(Key, FileError, u64)>,
    /// The first error since the store last asked.
    damage: Option<FileError>,
    /// A reader waits to try a failed load again.
    is_retry_due: bool,
    /// Blocks whose index file is missing or invalid.
    unindexed: Vec<BlockExtent>,
}

impl State {
    fn position_of(&self, seq: StreamSeq) -> Option<usize> {
        let nth = self.listed.partition_point(|block| *block.seqs.end() < seq);
        self.listed.get(nth)?.seqs.contains(&seq).then_some(nth)
    }

    fn cached(&mut self, key: Key, now: u64) -> Option<Value> {
        let entry = self.cache.remove(self.cache.iter().rposition(|entry| entry.key == key)?)?;
        let value = entry.value.clone();
        self.cache.push_back(Cached { used_at: now, ..entry });
        Some(value)
    }
}

/// See the [module documentation](self).
#[derive(derive_more::Debug)]
#[debug("ClosedBlocks {{ stream: {stream:?}, .. }}")]
pub(crate) struct ClosedBlocks {
    this: Weak<Self>,
    reader: Arc<Reader>,
    stream: StreamId,
    options: StoreOptions,
    /// Never locked during I/O.
    state: Mutex<State>,
    /// The count of finished pool reads at the first miss that has no pending read yet, or `u64::MAX`.
    missed_after: AtomicU64,
    /// See [`History::failures`].
    failures: AtomicU64,
}

impl ClosedBlocks {
    pub(super) fn new(reader: &Arc<Reader>, stream: StreamId, options: &StoreOptions) -> Arc<Self> {
        Arc::new_cyclic(|this| Self {
            this: Weak::clone(this),
            reader: Arc::clone(reader),
            stream,
            options: options.clone(),
            state: Mutex::default(),
            missed_after: AtomicU64::new(u64::MAX),
            failures: AtomicU64::new(0),
        })
    }

    /// The same blocks for another reader, with an empty cache.
    pub(super) fn with_reader(&self, reader: &Arc<Reader>) -> Arc<Self> {
        let (new, mut old) = (Self::new(reader, self.stream, &self.options), self.state.lock());
        let (listed, summarized) = (old.listed.clone(), old.summarized.clone());
        let (damage, unindexed) = (old.damage.take(), old.unindexed.clone());
        *new.state.lock() = State { listed, summarized, damage, unindexed, ..State::default() };
        new
    }

    /// Replaces the list of blocks.
    pub(super) fn list(&self, listed: Vec<Listed>) {
        self.state.lock().listed = listed;
    }

    /// The listed block whose range has this sequence.
    pub(super) fn find(&self, seq: StreamSeq) -> Option<Listed> {
        let state = self.state.lock();
        Some(state.listed[state.position_of(seq)?].clone())
    }

    /// The span's file holds this summary.
    pub(super) fn summarized(&self, span: Span, summary: &BlockSummary) {
        let mut state = self.state.lock();
        state.cache.retain(|entry| entry.key != Key::Summary(span));
        state.summarized.extend(summary.seqs().map(|seqs| (span, (seqs, summary.messages()))));
    }

    /// Forgets these blocks, given in ascending order, and the summaries that cover them.
    pub(super) fn forget(&self, gone: &[BlockNumber]) {
        let mut state = self.state.lock();
        for block in gone {
            state.summarized.remove(&Span::of(*block));
        }
        let is_gone = |extent: &BlockExtent| gone.binary_search(&extent.block).is_ok();
        state.cache.retain(|entry| !matches!(&entry.key, Key::Index(extent) if is_gone(extent)));
        state.unindexed.retain(|extent| !is_gone(extent));
    }

    /// The blocks whose index file has to be written again.
    pub(super) fn take_unindexed(&self) -> Vec<BlockExtent> {
        std::mem::take(&mut self.state.lock().unindexed)
    }

    pub(super) fn take_damage(&self) -> Option<FileError> {
        self.state.lock().damage.take()
    }

    /// Whether [`take_damage`](Self::take_damage) would return such an error.
    pub(super) fn has_error(&self, is_such: impl FnOnce(&FileError) -> bool) -> bool {
        self.state.lock().damage.as_ref().is_some_and(is_such)
    }

    pub(super) fn take_missed(&self) -> Option<u64> {
        let is_missed = self.missed_after.load(Relaxed) != u64::MAX;
        is_missed.then(|| self.missed_after.swap(u64::MAX, Relaxed))
    }

    /// Reports the damage that has left an index incomplete.
    pub(super) fn report(&self, loaded: &LoadedIndex) {
        if let Some(damage) = loaded.damage.as_ref().and_then(FileError::clone_if_permanent) {
            self.state.lock().damage.get_or_insert(damage);
        }
    }

    /// Evicts what is idle, and wakes the readers of failed loads. Call once a tick.
    pub(super) fn tick(&self, now: u64) {
        let idle_ticks = if self.reader.resources.budget.is_full(Pool::ReadCache) { 1 } else { IDLE_TICKS };
        let mut state = self.state.lock();
        state.cache.retain(|entry| entry.used_at + idle_ticks >= now);
        state.recent.retain(|(_, tick)| tick + 1 >= now);
        if state.cache.is_empty() {
            (state.cache, state.recent) = Default::default();
        }
        let is_retry_due = std::mem::take(&mut state.is_retry_due);
        drop(state);
        if is_retry_due {
            let waiting = self.reader.loads.lock().interrupt();
            waiting.into_iter().for_each(Waker::wake);
        }
    }

    /// A block's index, for a caller that does not move through the stream.
    pub(super) fn index(&self, extent: BlockExtent, load: Load) -> Result<Arc<LoadedIndex>, Unavailable> {
        match self.get(Key::Index(extent), load)? {
            Value::Index(loaded) => Ok(loaded),
            Value::Summary(_) => unreachable!("the key of an index has an index"),
        }
    }

    /// The index of the listed block whose range has `seq`. If the caller comes from the previous block, the next one
    /// is loaded too.
    pub(super) fn index_at(&self, seq: StreamSeq, load: Load) -> Result<(Arc<LoadedIndex>, Listed), Unavailable> {
        let block = self.find(seq).ok_or(Unavailable::Failed)?;
        let loaded = self.index(block.extent, load)?;
        let mut state = self.state.lock();
        let nth = state.position_of(seq);
        let previous = std::mem::replace(&mut state.used, nth);
        let next = nth.filter(|nth| previous.is_some_and(|previous| previous + 1 == *nth));
        let next = next.and_then(|nth| state.listed.get(nth + 1)).map(|next| Key::Index(next.extent));
        let next = next.filter(|next| state.cache.iter().all(|entry| entry.key != *next));
        drop(state);
        next.inspect(|next| self.start(*next));
        Ok((loaded, block))
    }

    fn get(&self, key: Key, load: Load) -> Result<Value, Unavailable> {
        let now = self.reader.resources.now();
        if load == Load::Never {
            return self.state.lock().cached(key, now).ok_or(Unavailable::Loading);
        }
        // Taken before the cache is searched, so that a load that finishes in between ends the wait.
        let finished_count = self.reader.loads.lock().finished_count();
        let mut state = self.state.lock();
        if let Some(value) = state.cached(key, now) {
            return Ok(value);
        }
        let was_loaded = state.recent.iter().any(|(recent, _)| *recent == key);
        let known = state.corrupt.as_ref().filter(|(corrupt, _)| *corrupt == key);
        let known = known.and_then(|(_, error)| error.clone_if_permanent());
        state.failed.retain(|(.., tick)| *tick == now);
        let failed = state.failed.iter().find(|(failed, ..)| *failed == key && load == Load::Start);
        let known = known.or_else(|| failed?.1.clone_if_failed_read());
        drop(state);
        let known = known.or_else(|| self.reader.loads.lock().take_error(key.target().place));
        let error = match known {
            Some(error) => error,
            None if load == Load::Start && !was_loaded => {
                self.missed_after.fetch_min(finished_count, Relaxed);
                self.start(key);
                return Err(Unavailable::Loading);
            }
            None => {
                self.reader.resources.fallback_reads.fetch_add(u64::from(!may_block()), Relaxed);
                // The data thread gets here if the file was in memory a moment ago, or for a report of corruption.
                match allow_blocking(|| self.read(key)) {
                    Ok(value) => return Ok(value),
                    Err(error) => error,
                }
            }
        };
        let mut state = self.state.lock();
        state.corrupt = error.clone_if_permanent().map(|error| (key, error)).or(state.corrupt.take());
        state.failed.retain(|(failed, ..)| *failed != key);
        state.failed.extend(error.clone_if_failed_read().map(|error| (key, error, now)));
        state.damage.get_or_insert(error);
        if load == Load::Start {
            state.is_retry_due = true;
            self.missed_after.fetch_min(finished_count, Relaxed);
        }
        Err(Unavailable::Failed)
    }

    /// Submits a load to the pool, unless it is running or the store has too many reads there.
    fn start(&self, key: Key) {
        let (target, mut loads) = (key.target(), self.reader.loads.lock());
        let Some(this) = self.this.upgrade().filter(|_| !loads.is_running(target.place, 0) && loads.start(target))
        else {
            return;
        };
        drop(loads);
        self.reader.resources.pool.submit(move || {
            let (error, now) = (this.read(key).err(), this.reader.resources.now());
            if error.is_none() {
                let recent = &mut this.state.lock().recent;
                recent.truncate(RECENT_MAX - 1);
                recent.push_front((key, now));
            }
            let waiting = this.reader.loads.lock().finish(target, error, now);
            waiting.into_iter().for_each(Waker::wake);
        });
    }

    /// Reads into the cache. Blocking.
    fn read(&self, key: Key) -> Result<Value, FileError> {
        let (value, bytes) = match key {
            Key::Index(extent) => {
                let loaded = self.read_index(extent)?;
                let bytes = loaded.index.heap_bytes() + loaded.summary.heap_bytes();
                (Value::Index(Arc::new(loaded)), bytes)
            }
            Key::Summary(span) => {
                let summary = span.load_summary(&*self.reader.disk, &self.reader.blocks_dir, self.stream);
                let bytes = summary.as_ref().map_or(0, BlockSummary::heap_bytes);
                (Value::Summary(summary.map(Arc::new)), bytes)
            }
        };
        let resources = &self.reader.resources;
        let mut charge = resources.budget.charge(Pool::ReadCache);
        charge.set(bytes + size_of::<Cached>());
        let cache = &mut self.state.lock().cache;
        cache.retain(|entry| entry.key != key);
        cache.push_back(Cached { key, value: value.clone(), used_at: resources.now(), _charge: charge });
        while cache.len() > *CACHED.end() || (cache.len() > *CACHED.start() && resources.is_cache_filling()) {
            cache.pop_front();
        }
        Ok(value)
    }

    /// Without a valid index file, reads the block.
    fn read_index(&self, extent: BlockExtent) -> Result<LoadedIndex, FileError> {
        let (disk, dir, stream) = (&*self.reader.disk, &self.reader.blocks_dir, self.stream);
        let stored = index::load_of(disk, dir, stream, extent);
        let (index, damage) = match stored.map_or_else(|| self.rebuild_index(extent), Ok) {
            Ok(index) => (index, None),
            Err(damage @ FileError::Damaged { .. }) => {
                // Without the summary, the next open reads the block and finds which messages are lost.
                let _best_effort = Span::of(extent.block).remove_summary(disk, dir);
                match (self.options.log == StoreLog::Own).then(|| index::of_intact(disk, dir, stream, extent)) {
                    Some(Some(index)) => (index, Some(damage)),
                    _ => return Err(damage),
                }
            }
            Err(error) => return Err(error),
        };
        let summary = Summary::of(&index, self.options.block_bytes_max);
        Ok(LoadedIndex { index: Arc::new(index), summary, damage })
    }

    fn rebuild_index(&self, extent: BlockExtent) -> Result<BlockIndex, FileError> {
        let index = index::read_block(&*self.reader.disk, &self.reader.blocks_dir, self.stream, extent)?;
        let unindexed = &mut self.state.lock().unindexed;
        if !unindexed.contains(&extent) {
            unindexed.push(extent);
        }
        Ok(index)
    }
}

impl History for ClosedBlocks {
    fn block(&self, seq: StreamSeq, load: Load) -> Result<ClosedBlock, Unavailable> {
        let (loaded, Listed { seqs, .. }) = self.index_at(seq, load).inspect_err(|why| {
            self.failures.fetch_add(u64::from(*why == Unavailable::Failed && load != Load::Never), Relaxed);
        })?;
        self.report(&loaded);
        Ok(ClosedBlock::new(Arc::clone(&loaded.index), seqs))
    }

    fn summary(
        &self,
        seq: StreamSeq,
        is_wanted: &dyn Fn(RangeInclusive<StreamSeq>, u64) -> bool,
        load: Load,
    ) -> Result<Option<Arc<BlockSummary>>, Unavailable> {
        let Some(span) = self.find(seq).map(|block| Span::of(block.extent.block)) else { return Ok(None) };
        let known = self.state.lock().summarized.get(&span).cloned();
        let Some((seqs, messages)) = known.filter(|(seqs, messages)| is_wanted(seqs.clone(), *messages)) else {
            return Ok(None);
        };
        let Value::Summary(summary) = self.get(Key::Summary(span), load)? else { return Ok(None) };
        Ok(summary.filter(|summary| summary.messages() == messages && summary.seqs() == Some(seqs)))
    }

    fn failures(&self) -> u64 {
        self.failures.load(Relaxed)
    }
}
