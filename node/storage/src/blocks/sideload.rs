//! Chooses the log entries that the WAL writes straight to the store's blocks (`wal/sideload.rs`, ADR 68).
//!
//! A *run* is a series of consecutive entries, begun by a large one. The store sees each when it is appended to the log
//! (`sideload`), predicts the place that the frame gets when it is applied, and checks that then (`confirm`). If the
//! WAL has written it there, the flush job has nothing to write.
//!
//! A prediction never changes the layout, and it can be wrong: the log may be truncated, an entry may be void (have
//! no effect), or the block may be sealed before it is full. The run then ends, and the next job *recalls* the payloads
//! beyond the end of the newest block, which copies them into the WAL, before it writes there. Later blocks have only
//! the WAL's name so far and need no recall: the WAL keeps those files, and the store creates new ones.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;

use headwater_core::codec::u32_at;
use headwater_core::frame::{Frame, FrameKind};
use headwater_core::ids::{GroupId, LogIndex};

use super::format::{header, parse_name, parse_temporary_name, path};
use super::job::FlushError;
use super::layout::End;
use super::{Block, FramePlace, SHORT_SUBJECT_BYTES, StreamStore};
use crate::checkpoint::{BlockExtent, BlockNumber, Checkpoint};
use crate::disk::{Disk, ignore_missing};
use crate::envelope::FileError;
use crate::resources::IDLE_TICKS;
use crate::wal::{Lease, Need, RecallError, Sideloader, Sideloads, Target, Wal, WalEntry};

// Each `_PART` divides the size of a full block. The sizes in parentheses are for the default of 64 MiB.
/// An entry this large (8 KiB) starts a run. If no fsync is awaited, it is worth sideloading.
const ENTRY_PART: u64 = 8192;
/// Otherwise, this much (256 KiB) has to be in flight, to make up for the additional fsync.
const IN_FLIGHT_PART: u64 = 256;
/// A run has to see this much (1 MiB) before it sideloads, and as much again in every [`IDLE_TICKS`].
const RUN_PART: u64 = 64;
/// After a frame that is worth it, this many are sideloaded too. Filling gaps between them would write more pages.
const STREAK_FRAMES: u32 = 16;
/// A run writes to the store's newest block and at most two later ones.
const LEASES_MAX: usize = 3;
/// Each wrong prediction doubles the pause before the next run, up to this many ticks.
const PAUSE_TICKS_MAX: u64 = 64;

#[derive(Default)]
pub(super) struct Sideloading {
    run: Option<Box<Run>>,
    /// For the next job.
    recall: Option<Recall>,
    /// A run has taken a spare block (`wal/spare_blocks.rs`), so the newest block may have space beyond its end.
    has_preallocated: bool,
    /// The ticks to wait after the last wrong prediction, and the tick from which a run may start again.
    pause: u64,
    resumes_at: u64,
}

struct Run {
    /// It has seen the entries from `first` up to before `next`.
    first: LogIndex,
    next: LogIndex,
    /// Their frames with messages that are not applied yet, and the bytes of those.
    expected: VecDeque<Expected>,
    in_flight_bytes: u64,
    /// The store's end after them. Unknown until it has applied the entries before `first`.
    end: Option<End>,
    /// Oldest block first.
    leases: VecDeque<Arc<Lease>>,
    permit: Option<Sideloader>,
    /// It has seen subjects that are long enough to fill a block.
    has_long_subjects: bool,
    /// Counts down from [`STREAK_FRAMES`] after each frame that is worth sideloading.
    streak: u32,
    seen_bytes: u64,
    period: Period,
}

/// What a run has done since it last proved to be busy.
struct Period {
    began_at: u64,
    seen_bytes: u64,
    has_sideloaded: bool,
}

/// The prediction for a frame that is appended but not yet applied.
struct Expected {
    index: LogIndex,
    len: u32,
    count: u32,
    subject_bytes: u64,
    crc: u32,
    /// `None` until the run knows the store's end.
    place: Option<FramePlace>,
    /// Set if it is sideloaded.
    lease: Option<Arc<Lease>>,
}

/// Clears a block from `len` on, where the WAL has written frames that belong elsewhere or nowhere.
pub(crate) struct Recall {
    lease: Arc<Lease>,
    len: u64,
}

impl Recall {
    pub(super) fn run(&self) -> Result<(), FlushError> {
        self.lease.recall(self.len).map_err(|error| match error {
            RecallError::Wal(failure) => FlushError::Log(failure),
            RecallError::Damaged(damage) => {
                FlushError::Io { op: "read", path: damage.path.clone(), passes: false, message: damage.to_string() }
            }
        })?;
        self.lease.truncate(self.len).map_err(|error| FlushError::io("truncate", self.lease.path(), &error))
    }
}

impl Period {
    fn new(began_at: u64) -> Self {
        Self { began_at, seen_bytes: 0, has_sideloaded: false }
    }
}

impl Run {
    fn new(first: LogIndex, now: u64) -> Box<Self> {
        Box::new(Self {
            first,
            next: first,
            expected: VecDeque::new(),
            in_flight_bytes: 0,
            end: None,
            leases: VecDeque::new(),
            permit: None,
            has_long_subjects: false,
            streak: 0,
            seen_bytes: 0,
            period: Period::new(now),
        })
    }

    fn has_sideloads_in_flight(&self) -> bool {
        self.expected.iter().any(|expected| expected.lease.is_some())
    }

    /// The bytes of a frame's subjects. Short subjects cannot fill a block, so they are estimated from the first one.
    /// If that hides long ones, the worst result is a wrong prediction.
    fn subject_bytes(&mut self, frame: &Frame) -> u64 {
        let first = frame.get(0).map_or(0, |record| record.subject().len() as u64);
        self.has_long_subjects |= first > SHORT_SUBJECT_BYTES;
        if self.has_long_subjects { frame.subject_bytes() } else { first * u64::from(frame.header().count) }
    }

    /// Counts a frame, and returns whether it is worth sideloading.
    fn weigh(&mut self, len: u64, need: Need, full: u64) -> bool {
        self.in_flight_bytes += len;
        self.seen_bytes += len;
        self.period.seen_bytes += len;
        let is_bulk =
            self.in_flight_bytes >= full / IN_FLIGHT_PART || (need != Need::Synced && len >= full / ENTRY_PART);
        self.streak = if is_bulk { STREAK_FRAMES } else { self.streak.saturating_sub(1) };
        self.streak > 0 && self.seen_bytes >= full / RUN_PART
    }
}

fn crc_of(frame: &Frame) -> u32 {
    u32_at(frame.bytes(), 4)
}

impl StreamStore {
    /// Call with each batch of the group's entries just before it is appended to the WAL, and pass the result on with
    /// it. `is_cached` says that the frames are about to be read.
    #[doc(hidden)]
    pub fn sideload(
        &mut self,
        wal: &Wal,
        group: GroupId,
        entries: &[WalEntry],
        need: Need,
        is_cached: bool,
    ) -> Sideloads {
        // An in-memory stream's payloads must not reach the disk, and a lease is a file in the WAL's directory. Failing
        // to link that file to the stream's block would also end sideloading for all streams.
        if wal.withholds() {
            return Sideloads::default();
        }
        let Some(mut run) = self.take_run(entries) else { return Sideloads::default() };
        if run.end.is_none() && self.pipeline.accepted.map_or_else(LogIndex::default, LogIndex::next) >= run.first {
            let end = run.end.insert(self.end());
            for frame in &mut run.expected {
                frame.place = Some(end.add(frame.len, frame.count, frame.subject_bytes));
            }
        }
        let is_long = |block: &Block| block.summary.subject_bytes() > block.summary.held() * SHORT_SUBJECT_BYTES;
        run.has_long_subjects |= self.blocks.back().is_some_and(is_long);
        // A block that has to be read back for its index is better off in the cache.
        let is_indexed =
            self.blocks.back().is_none_or(|block| block.indexer.is_some()) && !self.reader.resources.is_cache_crowded();
        let is_uncached = !is_cached && !self.read_state.was_read() && is_indexed;
        let mut target_of = |entry: &WalEntry| {
            run.next = entry.index.next();
            let frame = Frame::parse_trusted(entry.payload.clone()).ok()?;
            let header = Some(frame.header()).filter(|header| header.kind == FrameKind::Messages)?;
            let (index, len, count) = (entry.index, header.len, header.count);
            let is_worth_it = run.weigh(len.into(), need, self.options.block_bytes_max);
            let has_filled = run.end.is_some_and(|end| end.is_filled_by(len));
            let subject_bytes = run.subject_bytes(&frame);
            let place = run.end.as_mut().map(|end| end.add(len, count, subject_bytes));
            let block = place.filter(|_| is_worth_it).map(|place| place.block);
            let lease = block.and_then(|block| self.lease(&mut run, wal, group, block, has_filled));
            run.period.has_sideloaded |= lease.is_some();
            let crc = crc_of(&frame);
            run.expected.push_back(Expected { index, len, count, subject_bytes, crc, place, lease: lease.clone() });
            Some(Target { lease: lease?, offset: place?.offset, is_uncached })
        };
        let targets = entries.iter().map(&mut target_of).collect();
        self.sideloading.has_preallocated |= run.leases.iter().any(|lease| lease.is_preallocated());
        self.sideloading.run = Some(run);
        Sideloads(targets)
    }

    /// A batch that has only smaller entries need not be passed to [`sideload`](Self::sideload). Only that call lowers
    /// this size.
    #[doc(hidden)]
    #[must_use]
    pub fn sideload_bytes_min(&self) -> usize {
        if self.sideloading.run.is_some() { 0 } else { (self.options.block_bytes_max / ENTRY_PART) as usize }
    }

    /// The run that these entries continue or start.
    fn take_run(&mut self, entries: &[WalEntry]) -> Option<Box<Run>> {
        let first = entries.first()?.index;
        if self.sideloading.run.as_ref().is_some_and(|run| run.next != first) {
            self.stop_sideloading();
        }
        let Sideloading { run, recall, resumes_at, .. } = &mut self.sideloading;
        let is_large = |entry: &WalEntry| entry.payload.len() as u64 >= self.options.block_bytes_max / ENTRY_PART;
        run.take().or_else(|| {
            let now = entries.iter().any(is_large).then(|| self.reader.resources.now())?;
            (now >= *resumes_at && recall.is_none()).then(|| Run::new(first, now))
        })
    }

    /// The lease of a block, if the WAL can write to it now. A stream that `has_filled` the block before is expected to
    /// fill this one too.
    fn lease(
        &self,
        run: &mut Run,
        wal: &Wal,
        group: GroupId,
        number: BlockNumber,
        has_filled: bool,
    ) -> Option<Arc<Lease>> {
        if run.leases.back().is_none_or(|lease| lease.block() != number) {
            let block = self.block(number);
            // The link would keep the erased message after the block is compacted.
            if block.is_some_and(|block| block.erased.is_some()) || run.leases.len() >= LEASES_MAX {
                return None;
            }
            run.permit = run.permit.take().or_else(|| wal.sideloader(self.options.block_bytes_max));
            let has_file = block.is_some_and(|block| block.written > 0) || self.pipeline.is_being_written(number);
            let owner = (group, self.stream, number);
            let lease = run.permit.as_ref()?.lease(owner, (!has_file).then(|| header(self.stream, number)), has_filled);
            run.leases.push_back(lease);
        }
        run.leases.back().filter(|lease| lease.is_open()).cloned()
    }

    /// Checks the run's prediction for operation `index`, before the store changes. `stored` is its frame and the place
    /// that it gets. Returns the lease if the frame is sideloaded.
    pub(super) fn confirm(&mut self, index: LogIndex, stored: Option<(&Frame, FramePlace)>) -> Option<Arc<Lease>> {
        let run = self.sideloading.run.as_mut().filter(|run| index >= run.first)?;
        let is_right = match (run.expected.front().filter(|expected| expected.index <= index), stored) {
            (None, None) => return None,
            (Some(expected), Some((frame, place))) => {
                (expected.index, expected.len, expected.crc) == (index, frame.header().len, crc_of(frame))
                    && expected.place.is_none_or(|expected| expected == place)
            }
            _ => false,
        };
        let Some((expected, (_, place))) = run.expected.pop_front_if(|_| is_right).zip(stored) else {
            self.stop_sideloading();
            return None;
        };
        run.in_flight_bytes -= u64::from(expected.len);
        run.leases.retain(|lease| lease.block() >= place.block);
        if run.expected.is_empty() {
            // A block that is sealed before the next append then spoils no prediction.
            run.end = None;
        }
        expected.lease
    }

    /// Call before the store begins a block without a frame.
    pub(super) fn before_empty_block(&mut self) {
        match &mut self.sideloading.run {
            Some(run) if run.expected.is_empty() => run.end = None,
            _ => self.stop_sideloading(),
        }
    }

    /// Ends the run. Call it when the store may miss appends, as when its Raft member has stopped.
    #[doc(hidden)]
    pub fn stop_sideloading(&mut self) {
        let Some(run) = self.sideloading.run.take().filter(|run| run.has_sideloads_in_flight()) else { return };
        let Sideloading { recall, pause, resumes_at, .. } = &mut self.sideloading;
        *pause = (2 * *pause).clamp(1, PAUSE_TICKS_MAX);
        *resumes_at = self.reader.resources.now() + *pause;
        let mut leases = run.expected.into_iter().filter_map(|expected| expected.lease);
        *recall = self.blocks.back().and_then(|newest| {
            Some(Recall { lease: leases.find(|lease| lease.block() == newest.number)?, len: newest.len })
        });
    }

    /// Ends a run that has become slow or has no use for its permit, so that another stream can have that.
    pub(super) fn tick_sideloading(&mut self, now: u64) {
        let Sideloading { run: slot, pause, .. } = &mut self.sideloading;
        let Some(run) = slot.as_mut().filter(|run| now >= run.period.began_at + IDLE_TICKS) else { return };
        let period = std::mem::replace(&mut run.period, Period::new(now));
        let is_busy = period.seen_bytes >= self.options.block_bytes_max / RUN_PART;
        if is_busy && period.has_sideloaded {
            *pause = 0;
        } else if (!is_busy || run.permit.is_some()) && !run.has_sideloads_in_flight() {
            *slot = None;
        }
    }

    pub(super) fn has_recall(&self) -> bool {
        self.sideloading.recall.is_some()
    }

    pub(super) fn take_recall(&mut self) -> Option<Recall> {
        self.sideloading.recall.take()
    }

    /// Whether a job is to free the space beyond the end of the newest block. Without a run, nothing can append
    /// to the block meanwhile: a new run writes to it only after a later job has linked it.
    pub(super) fn is_trim_due(&self) -> bool {
        self.sideloading.has_preallocated && self.sideloading.run.is_none()
    }

    pub(super) fn take_trim(&mut self) -> bool {
        self.is_trim_due() && std::mem::take(&mut self.sideloading.has_preallocated)
    }

    /// The lease that the next job has to link an existing block to.
    pub(super) fn unlinked_lease(&self) -> Option<Arc<Lease>> {
        self.sideloading.run.as_ref()?.leases.iter().find(|lease| lease.awaits_link()).cloned()
    }

    /// The lease whose file becomes this new block.
    pub(super) fn lease_of_new(&self, block: BlockNumber) -> Option<Arc<Lease>> {
        let pending = self.pipeline.pending.iter().filter_map(|pending| pending.lease.as_ref());
        let ahead = self.sideloading.run.iter().flat_map(|run| &run.leases);
        pending.chain(ahead).find(|lease| lease.block() == block).cloned()
    }
}

/// Moves the entries that are sideloaded beyond a checkpoint into the WAL, because opening the store truncates its
/// newest block there. Blocking.
///
/// # Errors
/// [`FileError::Damaged`] if such an entry is corrupt, or an I/O error if the WAL has failed.
#[doc(hidden)]
pub fn recall_beyond(wal: &Wal, dir: &Path, checkpoint: &Checkpoint) -> Result<(), FileError> {
    let Some(&BlockExtent { block, valid_bytes }) = checkpoint.blocks.last() else { return Ok(()) };
    wal.recall_block(checkpoint.stream, block, valid_bytes).map_err(|error| match error {
        RecallError::Wal(failure) => FileError::io("recover", dir, std::io::Error::other(failure)),
        RecallError::Damaged(damage) => FileError::damaged(&damage.path, damage.offset, damage.expected, damage.found),
    })
}

/// As [`recall_beyond`], and removes all that follows the checkpoint. A stream needs this before it becomes R1, because
/// it would then replay those frames.
///
/// # Errors
/// As for [`recall_beyond`], or if the disk fails.
#[doc(hidden)]
pub fn truncate_beyond(disk: &dyn Disk, wal: &Wal, dir: &Path, checkpoint: &Checkpoint) -> Result<(), FileError> {
    recall_beyond(wal, dir, checkpoint)?;
    let last = checkpoint.blocks.last();
    let blocks_dir = dir.join("blocks");
    let truncate = || {
        let is_later =
            |name: &str| parse_name(name).or_else(|| parse_temporary_name(name)) > last.map(|last| last.block);
        let mut later = disk.list(&blocks_dir)?.into_iter().filter(|entry| is_later(&entry.name));
        later.try_for_each(|entry| disk.remove(&blocks_dir.join(entry.name)))?;
        disk.sync_dir(&blocks_dir)?;
        let Some(&BlockExtent { block, valid_bytes }) = last else { return Ok(()) };
        let file = disk.open(&path(&blocks_dir, block))?;
        if file.len()? > valid_bytes {
            file.set_len(valid_bytes)?;
        }
        file.sync_data()
    };
    // Opening the store reports a missing block.
    ignore_missing(truncate()).map_err(|error| FileError::io("truncate", &blocks_dir, error))
}
