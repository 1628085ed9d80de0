//! A flush job: the work that a data thread passes to the flusher, and its steps. An *extent* is a run of consecutive
//! frames in one block.
//!
//! ```text
//!   stage 1  write extents ──▶ sync blocks, if wanted ──▶ Stored
//!   stage 2  WAL synced up to applied ──▶ blocks compacted ──▶ checkpoint published
//!            ──▶ dead blocks removed, closed ones indexed and summarized ──▶ Persisted
//! ```
//!
//! A job that *overlaps* reports `Stored` twice if it syncs: once after the write, and again after the sync. The store's
//! next jobs can write in between, so that no write waits for an fsync. `roll.rs` says how blocks are created.
//!
//! Only a job with a checkpoint has stage 2, and publishing the checkpoint is its commit point. A crash before that
//! leaves the old checkpoint with all of its blocks. A crash after it may leave *dead* blocks, whose messages are all
//! removed, or lack indexes; the next open removes the former and rebuilds the latter.

use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use headwater_core::frame::Frame;
use headwater_core::ids::{GroupId, LogIndex, StreamId};
use headwater_core::stream::ImageCapture;

use super::format::{index_path, mark, path};
use super::indexer::Indexer;
use super::rewrite::{Rewrite, Rewritten};
use super::roll::{Deferral, DeferredRolls, names, trim};
use super::sideload::Recall;
use super::spans::{Span, Summarize};
use crate::checkpoint::{BlockExtent, BlockNumber, Checkpoint};
use crate::disk::{Disk, DiskFile};
use crate::wal::{Lease, WalFailure};

/// Writeback starts at once for an extent of this size. Otherwise all dirty pages would be written when a checkpoint
/// syncs the file, and would delay the WAL's syncs, which publishers wait for.
const WRITEBACK_BYTES: u64 = 64 << 10;

/// How durable a flush makes the pending frames.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FlushWant {
    /// They are written to the page cache or the device.
    Write,
    /// They are synced.
    Sync,
    /// A checkpoint covers them.
    Checkpoint,
}

/// Why a flush failed. Final for its store.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FlushError {
    /// The disk failed.
    #[error("{op} of {} failed: {message}", path.display())]
    Io {
        /// The operation.
        op: &'static str,
        /// The file.
        path: PathBuf,
        /// Whether the error is transient; see [`passes`].
        passes: bool,
        /// The error's text.
        message: String,
    },
    /// The WAL could not be synced, which a checkpoint requires, or has failed before it wrote sideloaded frames.
    #[error("the WAL could not be synced before the checkpoint")]
    Log(#[source] WalFailure),
}

/// Whether an error is transient, so that the operation may succeed later on the same disk: the volume was full or
/// read-only, or the process or the system was out of file descriptors or memory.
#[must_use]
pub fn passes(error: &io::Error) -> bool {
    use io::ErrorKind::{OutOfMemory, QuotaExceeded, ReadOnlyFilesystem, StorageFull};
    let out_of_files = matches!(error.raw_os_error(), Some(ENFILE | EMFILE));
    out_of_files || matches!(error.kind(), StorageFull | QuotaExceeded | ReadOnlyFilesystem | OutOfMemory)
}

// Linux's error numbers. The standard library has no `ErrorKind` for them.
const ENFILE: i32 = 23;
const EMFILE: i32 = 24;

impl FlushError {
    /// Whether the flush may succeed after the store is reopened; see [`passes`]. False after a failed sync of appended
    /// frames, because the kernel may have dropped the pages that it could not write.
    #[must_use]
    pub fn passes(&self) -> bool {
        matches!(self, Self::Io { passes: true, .. })
    }

    pub(crate) fn io(op: &'static str, path: &Path, error: &io::Error) -> Self {
        let passes = op != "sync" && passes(error);
        Self::Io { op, path: path.to_owned(), passes, message: error.to_string() }
    }
}

/// The result of one stage of a job. Pass it to [`StreamStore::complete`](super::StreamStore::complete).
#[derive(Debug)]
pub struct FlushDone {
    /// The stream.
    pub stream: StreamId,
    /// The stage that ended. A job with a checkpoint reports both of its stages, unless it fails.
    pub stage: FlushStage,
}

/// The end of a stage.
pub enum FlushStage {
    /// Everything up to `stored` is in the block files.
    Stored {
        /// Last operation covered; `None` if there was none yet.
        stored: Option<LogIndex>,
        /// Whether it is synced.
        synced: bool,
        /// The open newest block, kept for the next job.
        file: Option<OpenBlock>,
    },
    /// A checkpoint covers everything up to `persisted`.
    Persisted {
        /// Last operation covered.
        persisted: LogIndex,
        /// The blocks that were deleted.
        removed: Vec<BlockNumber>,
        /// The result of the compaction, if there was one.
        rewritten: Option<Rewritten>,
    },
    /// Final for the store.
    Failed(FlushError),
}

impl std::fmt::Debug for FlushStage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Stored { stored, synced, .. } => {
                write!(f, "Stored {{ stored: {stored:?}, synced: {synced} }}")
            }
            Self::Persisted { persisted, removed, .. } => {
                write!(f, "Persisted {{ {persisted}, removed: {removed:?} }}")
            }
            Self::Failed(error) => write!(f, "Failed({error})"),
        }
    }
}

/// An open block file.
#[derive(Clone)]
pub struct OpenBlock {
    pub(crate) block: BlockNumber,
    pub(crate) file: Arc<dyn DiskFile>,
}

/// Consecutive frames in one block.
pub(crate) struct Extent {
    pub(crate) block: BlockNumber,
    pub(crate) offset: u64,
    /// The block's file is not there yet.
    pub(crate) create: bool,
    /// Set if it is created without waiting for an fsync.
    pub(crate) deferral: Option<Deferral>,
    /// Set if the WAL has created the file, or is about to.
    pub(crate) created_from: Option<Arc<Lease>>,
    pub(crate) frames: Vec<Frame>,
    /// Set if the WAL was asked to write the frames.
    pub(crate) lease: Option<Arc<Lease>>,
    pub(crate) indexer: Option<Indexer>,
}

/// Work for the flusher; see the module.
pub struct FlushJob {
    pub(crate) stream: StreamId,
    pub(crate) blocks_dir: PathBuf,
    pub(crate) stream_dir: PathBuf,
    pub(crate) recall: Option<Recall>,
    /// The lease of an existing block, which the WAL can use once the job has linked the file.
    pub(crate) unlinked: Option<Arc<Lease>>,
    /// It frees the space beyond the end of the newest block.
    pub(crate) trims: bool,
    pub(crate) extents: Vec<Extent>,
    /// The newest block, which may have unsynced bytes from earlier jobs.
    pub(crate) newest: Option<BlockNumber>,
    pub(crate) file: Option<OpenBlock>,
    /// Whether the node can afford to keep `file` open for the next job.
    pub(crate) keeps_file: bool,
    pub(crate) rolls: DeferredRolls,
    pub(crate) sync: bool,
    /// Its write needs no fsync, and is reported before its sync begins.
    pub(crate) overlaps: bool,
    /// Acknowledgements wait for its write but not for a sync, or only the write keeps them through a process crash.
    pub(crate) is_write_urgent: bool,
    /// For R1 streams: how much of the newest block earlier jobs have synced.
    pub(crate) mark: Option<SyncMark>,
    pub(crate) upto: Option<LogIndex>,
    pub(crate) checkpoint: Option<Checkpoint>,
    /// The checkpoint's image if it is not encoded yet, and where its size is reported.
    pub(crate) capture: Option<(Box<ImageCapture>, Arc<AtomicU64>)>,
    /// Blocks that may have space beyond their end, and that nothing appends to any more.
    pub(crate) newly_closed: Vec<BlockNumber>,
    /// Closed blocks that the checkpoint covers and that have no index yet.
    pub(crate) closed: Vec<(BlockExtent, Option<Indexer>)>,
    /// Blocks to compact or merge.
    pub(super) rewrite: Option<Rewrite>,
    pub(crate) dead: Vec<BlockNumber>,
    pub(crate) summarize: Option<Summarize>,
    /// The group whose WAL entries must be synced first; `None` for R1 streams, which have one replica and no group.
    pub(crate) log: Option<GroupId>,
    /// It runs on the flusher's checkpoint thread, because no publisher waits for its sync, or because its recall would
    /// delay the syncs of other streams.
    pub(crate) background: bool,
    /// The extents may bypass the page cache, because no caller waits for them or is expected to read them soon.
    pub(crate) is_uncached: bool,
}

/// A sync mark to write. It records in an R1 stream's block how much of the block is synced; see `format.rs`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SyncMark {
    pub(crate) block: BlockNumber,
    pub(crate) synced_bytes: u64,
    pub(crate) ticket: u64,
}

/// Syncs a group's WAL entries up to an index, before a checkpoint relies on them. Otherwise a power loss could leave a
/// checkpoint that is ahead of the Raft log, which the next start takes for lost entries.
pub type LogBarrier<'a> = dyn Fn(GroupId, LogIndex) -> Result<(), WalFailure> + 'a;

impl FlushJob {
    /// The stream.
    #[must_use]
    pub fn stream(&self) -> StreamId {
        self.stream
    }

    /// Skips compaction, because a caller waits for the checkpoint.
    #[must_use]
    pub fn at_once(mut self) -> Self {
        self.rewrite = None;
        self
    }

    /// Writes the extents through the page cache, because a caller waits for them or is about to read them.
    #[must_use]
    pub fn cached(mut self) -> Self {
        self.is_uncached = false;
        self
    }

    /// Makes the job encode the image of its checkpoint, and store the size in `image_bytes`.
    #[must_use]
    pub fn with_image(mut self, capture: ImageCapture, image_bytes: Arc<AtomicU64>) -> Self {
        self.capture = Some((Box::new(capture), image_bytes));
        self
    }

    /// Bytes of the extents.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.extents.iter().flat_map(|extent| &extent.frames).map(|frame| frame.bytes().len() as u64).sum()
    }

    /// Runs the whole job on the calling thread, and reports each stage.
    pub fn run(mut self, disk: &dyn Disk, barrier: &LogBarrier<'_>, done: &mut dyn FnMut(FlushDone)) {
        match self.write(disk).and_then(|()| self.sync(disk)) {
            Ok(()) => done(self.stored()),
            Err(error) => return done(self.failed(error)),
        }
        if let Some(second) = self.checkpoint(disk, barrier) {
            done(second);
        }
    }

    /// Stage 1, first half: writes the extents. A second call for a job that overlaps does nothing.
    pub(crate) fn write(&mut self, disk: &dyn Disk) -> Result<(), FlushError> {
        if let Some(recall) = self.recall.take() {
            recall.run()?;
        }
        if let Some(lease) = self.unlinked.take() {
            lease.link_from(disk, names(&self.blocks_dir, lease.block()));
        }
        for extent in std::mem::take(&mut self.extents) {
            let path = path(&self.blocks_dir, extent.block);
            match extent.deferral {
                Some(deferral) => self.defer_roll(disk, extent.block, extent.created_from, deferral)?,
                None if extent.create => self.roll(disk, extent.block, extent.created_from)?,
                None => {}
            }
            if extent.frames.is_empty() {
                continue;
            }
            let file = self.open(disk, extent.block)?.file;
            let slices: Vec<IoSlice<'_>> = extent.frames.iter().map(|frame| IoSlice::new(frame.bytes())).collect();
            // A block that has to be read back for its index is better off in the cache.
            let is_indexed = extent.indexer.is_some_and(|indexer| indexer.add(extent.offset, &extent.frames));
            let len = slices.iter().map(|slice| slice.len() as u64).sum();
            // The WAL may be waiting for the device. An urgent job then writes the same bytes to the same pages.
            let (end, may_wait) = (extent.offset + len, !self.is_write_urgent);
            let is_sideloaded = extent.lease.map_or(Ok(false), |lease| lease.holds(end, may_wait));
            let written = if is_sideloaded.map_err(FlushError::Log)? {
                // The WAL syncs these pages, and starting their writeback would evict those that are clean.
                Ok(true)
            } else if self.is_uncached && is_indexed {
                file.write_uncached_at(extent.offset, &slices)
            } else {
                file.write_vectored_at(extent.offset, &slices).map(|()| false)
            };
            let skips_writeback = written.map_err(|error| FlushError::io("write", &path, &error))?;
            // Starting writeback waits while the device's queue is full.
            if !self.sync && !self.is_write_urgent && !skips_writeback && len >= WRITEBACK_BYTES {
                file.begin_writeback(extent.offset, len);
            }
        }
        if let Some(SyncMark { block, synced_bytes, ticket }) = self.mark.take()
            && let Some(open) = self.file.as_ref().filter(|open| open.block == block)
        {
            let (at, bytes) = mark(block, synced_bytes, ticket);
            let result = open.file.write_at(at, &bytes);
            result.map_err(|error| FlushError::io("write", &path(&self.blocks_dir, block), &error))?;
        }
        if let Some(newest) = self.newest.filter(|_| std::mem::take(&mut self.trims)) {
            trim(disk, &self.blocks_dir, newest);
        }
        if !self.keeps_file {
            // The kernel may forget a writeback error of a file that nobody has open (I-6), so it is synced first.
            self.sync_blocks(disk)?;
            self.file = None;
        }
        Ok(())
    }

    /// The block's file, which becomes the job's open one.
    pub(super) fn open(&mut self, disk: &dyn Disk, block: BlockNumber) -> Result<OpenBlock, FlushError> {
        if let Some(open) = self.file.as_ref().filter(|open| open.block == block) {
            return Ok(open.clone());
        }
        let path = path(&self.blocks_dir, block);
        let file = disk.open(&path).map_err(|error| FlushError::io("open", &path, &error))?;
        Ok(self.file.insert(OpenBlock { block, file }).clone())
    }

    /// Stage 1, second half: syncs the blocks.
    pub(crate) fn sync(&mut self, disk: &dyn Disk) -> Result<(), FlushError> {
        if self.sync && self.keeps_file { self.sync_blocks(disk) } else { Ok(()) }
    }

    /// The report of the first half of stage 1.
    pub(crate) fn written(&self) -> FlushDone {
        let stage = FlushStage::Stored { stored: self.upto, synced: false, file: self.file.clone() };
        FlushDone { stream: self.stream, stage }
    }

    /// The report of stage 1.
    pub(crate) fn stored(&mut self) -> FlushDone {
        let stage = FlushStage::Stored { stored: self.upto, synced: self.sync, file: self.file.take() };
        FlushDone { stream: self.stream, stage }
    }

    pub(crate) fn failed(&self, error: FlushError) -> FlushDone {
        FlushDone { stream: self.stream, stage: FlushStage::Failed(error) }
    }

    /// Stage 2; `None` if the job has none.
    pub(crate) fn checkpoint(&mut self, disk: &dyn Disk, barrier: &LogBarrier<'_>) -> Option<FlushDone> {
        let mut checkpoint = self.checkpoint.take()?;
        let mut image_rest = Vec::new();
        if let Some((capture, image_bytes)) = self.capture.take() {
            let (start, rest) = capture.encode_in_parts();
            image_bytes.store((start.len() + rest.iter().map(Bytes::len).sum::<usize>()) as u64, Ordering::Relaxed);
            (checkpoint.state.image, image_rest) = (start.into(), rest);
        }
        let persisted = checkpoint.state.applied.index;
        let stage = match self.publish(disk, barrier, &mut checkpoint, &image_rest) {
            Ok(rewritten) => FlushStage::Persisted { persisted, removed: std::mem::take(&mut self.dead), rewritten },
            Err(error) => FlushStage::Failed(error),
        };
        Some(FlushDone { stream: self.stream, stage })
    }

    fn publish(
        &self,
        disk: &dyn Disk,
        barrier: &LogBarrier<'_>,
        checkpoint: &mut Checkpoint,
        image_rest: &[Bytes],
    ) -> Result<Option<Rewritten>, FlushError> {
        if let Some(group) = self.log {
            barrier(group, checkpoint.state.applied.index).map_err(FlushError::Log)?;
        }
        self.newly_closed.iter().for_each(|block| trim(disk, &self.blocks_dir, *block));
        let rewritten = self.rewrite.as_ref().map(|rewrite| rewrite.run(disk, &self.blocks_dir, self.stream));
        if let Some(rewritten) = &rewritten {
            rewritten.update(&mut checkpoint.blocks);
        }
        let file = Checkpoint::path(&self.stream_dir);
        checkpoint
            .publish_in_parts(image_rest, disk, &self.stream_dir)
            .map_err(|error| FlushError::io("publish", &file, &error))?;
        for blocks in self.dead.chunk_by(|a, b| Span::of(*a) == Span::of(*b)) {
            // The next open removes a summary whose blocks have changed.
            let _best_effort = Span::of(blocks[0]).remove_summary(disk, &self.blocks_dir);
        }
        for block in &self.dead {
            for path in [index_path(&self.blocks_dir, *block), path(&self.blocks_dir, *block)] {
                // The directory is not synced: if a crash revives the file, the checkpoint does not list it, and the
                // next open removes it.
                super::index::remove(disk, &path).map_err(|error| FlushError::io("remove", &path, &error))?;
            }
        }
        for (extent, indexer) in &self.closed {
            // After an error the next start reads the block instead.
            let _derived = match indexer.as_ref().and_then(|indexer| indexer.finish(*extent)) {
                Some(index) => super::index::write(disk, &self.blocks_dir, *extent, &index),
                None => super::index::build(disk, &self.blocks_dir, self.stream, *extent),
            };
        }
        if let Some(summarize) = &self.summarize {
            summarize.run(disk, &self.blocks_dir, self.stream);
        }
        Ok(rewritten)
    }
}
