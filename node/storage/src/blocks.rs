//! The block store of one stream: its frames in append-only files, called blocks, and an index of the frames in memory.
//! A frame is one operation on the stream, such as a batch of messages, and operations are numbered by their log index.
//! Only the newest block grows; the others are *closed*.
//!
//! The store lives on a data thread, which must not wait for the disk, and never writes there. [`StreamStore::push`]
//! assigns each frame its location, [`StreamStore::take_job`] packs the pending frames into a job for the flusher, and
//! [`StreamStore::complete`] takes the job's result. Frames can be read as soon as they are pushed.
//!
//! ```text
//!   push ──▶ accepted ──take_job──▶ flusher ──complete──▶ stored ──▶ (synced) ──▶ persisted
//! ```
//!
//! A frame is *accepted* once it is pushed, *stored* once it is written, if only to the page cache, and *persisted*
//! once a checkpoint covers it. A checkpoint is a synced file with the stream's state and the length of each block.
//! After a restart, a replicated stream ([`StoreLog::Wal`]) truncates everything beyond its checkpoint and replays it
//! from the WAL. An R1 stream ([`StoreLog::Own`]) has one replica and no log other than its blocks, so it replays the
//! frames that it finds beyond the checkpoint.
//!
//! The store itself has the list of blocks and the index. The state of its writes is in `blocks/pipeline.rs`, and that
//! of its reads in `blocks/read_state.rs`. Neither knows the other.
//!
//! `blocks/flush.rs` issues jobs, `blocks/job.rs` has the order of their writes, `blocks/open.rs` the recovery, and
//! `blocks/reclaim.rs` frees space. The old blocks of a long history are not in the in-memory index (`blocks/cold.rs`).
//! The WAL may write a busy stream's frames to its blocks before they are pushed (`blocks/sideload.rs`).
//! A *tick* is a second on the node's coarse clock, [`Resources::tick`].

use std::cell::OnceCell;
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use headwater_core::frame::{Frame, FrameKind};
use headwater_core::ids::{LogIndex, StreamId, StreamSeq};
use headwater_core::memory::Pool;
use headwater_core::replica::ack_gate::Need;
use headwater_core::stream::{FrameEntry, FrameMessages};

pub mod bulk;
mod cache;
mod closed;
mod cold;
mod damage;
mod erasure;
mod flush;
pub(crate) mod format;
mod front;
pub(crate) mod index;
mod indexer;
mod intact;
mod job;
mod later_frames;
mod layout;
mod loads;
mod open;
mod pipeline;
mod read;
mod read_state;
mod reader;
mod reclaim;
mod remove;
mod rewrite;
mod roll;
mod salvage;
mod scans;
mod scrub;
mod sideload;
pub(crate) mod spans;
mod summary;
mod tail;
#[cfg(test)]
mod tests;

pub use format::INDEX_EXTENSION;
#[doc(hidden)]
pub use index::check_received;
pub use index::{block_identity, index_received};
#[doc(hidden)]
pub use intact::intact_frames;
pub use job::{FlushDone, FlushError, FlushJob, FlushStage, FlushWant, LogBarrier, OpenBlock, passes};
#[doc(hidden)]
pub use later_frames::LaterFrames;
pub use loads::PendingRead;
pub(crate) use open::frame_at;
pub use open::{BlockScan, ReplayFrame, TornBlock};
pub(crate) use reader::Reader;
pub use remove::remove_stream;
#[doc(hidden)]
pub use salvage::{CorruptBlock, prepare_salvage};
pub use scrub::{Pace, Scrubbed, check_block, scrub_block};
#[doc(hidden)]
pub use sideload::{recall_beyond, truncate_beyond};

use self::closed::ClosedBlocks;
use self::erasure::Erasure;
use self::format::HEADER_PAGE;
use self::front::Front;
use self::indexer::Indexer;
use self::pipeline::{Pending, Pipeline};
use self::read_state::ReadState;
use self::reclaim::Usage;
pub use self::rewrite::{Replaced, Rewritten};
use self::sideload::Sideloading;
use self::spans::SpanTracker;
use self::summary::Summary;
use crate::checkpoint::{BlockExtent, BlockNumber};
use crate::disk::Disk;
use crate::envelope::FileError;
use crate::resources::Resources;
use crate::wal::LastStop;

/// Bytes read at once from a block.
const READ_AHEAD_BYTES: usize = 256 << 10;
/// An idle store leaves less than this unwritten.
const IDLE_DIRTY_BYTES_MAX: u64 = 16 << 10;

/// Where the stream's log is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreLog {
    /// The node's WAL. Only frames with messages are stored; the effects of the others are in the checkpoint.
    Wal,
    /// The blocks themselves, for an R1 stream. Every frame is stored.
    Own,
}

/// Options of a store.
#[derive(Debug, Clone)]
pub struct StoreOptions {
    /// Where the stream's log is.
    pub log: StoreLog,
    /// A block is closed at this size in bytes; a larger frame gets a block of its own. Default 64 MiB.
    pub block_bytes_max: u64,
    /// Bytes of frames kept in memory. Random reads can add as much for offset tables and half for single records.
    /// The node's budget may allow less. Default 1 MiB.
    pub cache_bytes_max: usize,
    /// How the previous process stopped. It matters only for [`StoreLog::Own`].
    pub last_stop: LastStop,
}

impl StoreOptions {
    /// The defaults.
    #[must_use]
    pub fn new(log: StoreLog) -> Self {
        Self { log, block_bytes_max: 64 << 20, cache_bytes_max: 1 << 20, last_stop: LastStop::PowerLost }
    }
}

/// The in-memory index entry of a frame with messages: 24 bytes.
#[derive(Debug, Clone, Copy)]
struct IndexedFrame {
    base_seq: StreamSeq,
    count: u32,
    len: u32,
    offset: u32,
    /// The position of its block in the stream; see [`BlockNumber::place`].
    block: u32,
}

impl IndexedFrame {
    fn new(block: u32, entry: &FrameEntry) -> Self {
        let FrameEntry { offset, len, base_seq, count } = *entry;
        Self { base_seq, count, len, offset, block }
    }
}

/// A block with this many messages is full. Building its index takes up to 160 bytes of memory for each.
const BLOCK_MESSAGES_MAX: u64 = 1 << 17;
/// Subjects up to this length never fill a block before the number of messages does.
const SHORT_SUBJECT_BYTES: u64 = 64;
/// A block whose messages have this many bytes of subjects (8 MiB) is full too, because its index holds them. A
/// repeated subject counts each time, so that counting needs no table.
const BLOCK_SUBJECT_BYTES_MAX: u64 = BLOCK_MESSAGES_MAX * SHORT_SUBJECT_BYTES;

/// A frame's location on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct FramePlace {
    block: BlockNumber,
    offset: u32,
}

#[derive(Debug)]
struct Block {
    number: BlockNumber,
    /// The length, including frames that are not written yet.
    len: u64,
    /// Bytes that are written.
    written: u64,
    /// First and last message in the file.
    messages: Option<(StreamSeq, StreamSeq)>,
    summary: Summary,
    /// Its frames are not in the store's index, and its summary has only the totals.
    is_cold: bool,
    /// The samples of a cold block, kept once messages are removed from it.
    samples: OnceCell<Box<[StreamSeq]>>,
    usage: Usage,
    /// So many of its messages are removed that one of the next checkpoints compacts it.
    compaction_due: bool,
    /// All of its messages are removed, so the next checkpoint leaves it out.
    dead: bool,
    /// A checkpoint that lists a newer block exists, or its job has begun and writes this block's index file if needed.
    indexed: bool,
    /// That checkpoint is finished, so the index file exists unless writing it failed.
    may_have_index: bool,
    indexer: Option<Indexer>,
    /// Compacting it failed with an error that is not transient. Only an erasure or a reopened store retries.
    compaction_failed: bool,
    /// It is to be replaced, now that the stream has dropped its unreadable messages (`salvage.rs`).
    is_corrupt: bool,
    /// It accepts no more frames, even if it is not full.
    sealed: bool,
    /// The message in this block that was erased (securely deleted) last. A compaction that drops it also drops those
    /// erased earlier.
    erased: Option<StreamSeq>,
}

impl Block {
    fn new(number: BlockNumber, len: u64, written: u64, summary: Summary) -> Self {
        Self {
            number,
            len,
            written,
            messages: None,
            summary,
            is_cold: false,
            samples: OnceCell::new(),
            usage: Usage::default(),
            compaction_due: false,
            dead: false,
            indexed: false,
            may_have_index: false,
            indexer: None,
            compaction_failed: false,
            is_corrupt: false,
            sealed: false,
            erased: None,
        }
    }

    fn extent(&self) -> BlockExtent {
        BlockExtent { block: self.number, valid_bytes: self.len }
    }

    fn keep_samples(&self, summary: &Summary) {
        self.samples.get_or_init(|| summary.samples().into());
    }

    /// Extends its range of messages by its next frame.
    fn cover(&mut self, entry: &FrameEntry) {
        let first = self.messages.map_or(entry.base_seq, |(first, _)| first);
        self.messages = Some((first, StreamSeq::new(entry.base_seq.get() + u64::from(entry.count) - 1)));
    }
}

/// One stream's blocks. See the [module documentation](self).
pub struct StreamStore {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    blocks_dir: PathBuf,
    stream: StreamId,
    options: StoreOptions,
    /// Opening skips corrupt messages that the checkpoint covers, because no peer has them.
    accepts_holes: bool,
    /// The most bytes of frames to replay that opening holds in memory.
    replay_bytes_max: u64,
    blocks: VecDeque<Block>,
    /// Another checkpoint would free space or merge files.
    sparse: bool,
    erasure: Erasure,
    /// Files that a compaction has replaced.
    replaced: Option<Replaced>,
    next_block: BlockNumber,
    /// The frames of the blocks that are not cold.
    frames: VecDeque<IndexedFrame>,
    /// Whether a block may be cold. Most streams are spared the search for one.
    has_cold_blocks: bool,
    closed: Arc<ClosedBlocks>,
    spans: SpanTracker,
    pipeline: Pipeline,
    sideloading: Sideloading,
    /// How durable the stream's acknowledgements need its frames to be.
    ack_need: Need,
    /// The node's tick at the last [`StreamStore::release_idle`].
    released_at: u64,
    reader: Arc<Reader>,
    read_state: ReadState,
    front: Front,
    /// Whether any block's summary has ever had an *outline*, the subject, lengths and checksum of a message. Most
    /// streams are spared the search for one.
    has_large_messages: bool,
}

impl StreamStore {
    fn empty(disk: Arc<dyn Disk>, dir: &Path, stream: StreamId, options: StoreOptions) -> Self {
        let reader =
            Reader::new(Arc::clone(&disk), dir.join("blocks"), options.cache_bytes_max, Resources::standalone());
        Self {
            disk,
            dir: dir.to_owned(),
            blocks_dir: dir.join("blocks"),
            stream,
            closed: ClosedBlocks::new(&reader, stream, &options),
            accepts_holes: options.log == StoreLog::Own,
            replay_bytes_max: u64::MAX,
            options,
            blocks: VecDeque::new(),
            sparse: false,
            erasure: Erasure::default(),
            replaced: None,
            next_block: BlockNumber::FIRST,
            frames: VecDeque::new(),
            has_cold_blocks: false,
            spans: SpanTracker::default(),
            pipeline: Pipeline::default(),
            sideloading: Sideloading::default(),
            ack_need: Need::StoreSynced,
            released_at: 0,
            reader,
            read_state: ReadState::default(),
            front: Front::default(),
            has_large_messages: false,
        }
    }

    /// From now on the store uses the node's read pool, cache budget and open files. Call before the first job.
    pub fn attach(&mut self, resources: &Arc<Resources>) {
        let (disk, dir) = (Arc::clone(&self.disk), self.blocks_dir.clone());
        self.reader = Reader::new(disk, dir, self.options.cache_bytes_max, Arc::clone(resources));
        self.closed = self.closed.with_reader(&self.reader);
        self.pipeline.flushed_at = resources.now();
        self.read_state.current.take();
    }

    /// Releases the buffers and the file that the store is not using. Acts once per [`Resources::tick`].
    pub fn release_idle(&mut self) {
        let now = self.reader.resources.now();
        if std::mem::replace(&mut self.released_at, now) == now {
            return;
        }
        self.read_state.tick();
        self.reader.loads.lock().expire(now);
        self.closed.tick(now);
        self.tick_sideloading(now);
        self.front.tick(self.reader.resources.budget.is_full(Pool::ReadCache));
        let is_idle = self.is_idle();
        for block in self.blocks.iter_mut().rev().take_while(|block| !block.indexed) {
            block.indexer.take_if(|indexer| is_idle || indexer.is_overdue());
        }
        if is_idle {
            self.pipeline.release();
        }
    }

    /// Whether the store has had no job for a while and holds enough unwritten frames to be worth one, or a job would
    /// free preallocated disk space.
    #[must_use]
    pub fn wants_idle_write(&self) -> bool {
        let held_bytes = self.pipeline.dirty_bytes + (self.pipeline.pending.len() * size_of::<Pending>()) as u64;
        (self.is_idle() && held_bytes >= IDLE_DIRTY_BYTES_MAX) || self.is_trim_due()
    }

    /// Whether a [`FlushWant::Sync`] job would let an idle store close its file, while descriptors are scarce.
    #[must_use]
    pub fn wants_idle_sync(&self) -> bool {
        self.is_idle() && self.pipeline.has_unsynced_writes && self.reader.resources.files.are_permits_scarce()
    }

    fn is_idle(&self) -> bool {
        self.pipeline.is_idle(self.released_at)
    }

    /// The stream.
    #[must_use]
    pub fn stream(&self) -> StreamId {
        self.stream
    }

    /// Accepts the frame of operation `index`, which must be later than any pushed or advanced before. A replicated
    /// stream does not store frames without messages.
    pub fn push(&mut self, index: LogIndex, frame: Frame) {
        let is_later = self.pipeline.accept(index);
        assert!(is_later, "operation {index} after {:?}", self.pipeline.accepted);
        let header = frame.header();
        if self.options.log == StoreLog::Wal && header.kind != FrameKind::Messages {
            self.confirm(index, None);
            return self.pipeline.settle();
        }
        let place = self.end().next_place(header.len);
        let lease = self.confirm(index, Some((&frame, place)));
        self.extend(place, header.len.into());
        self.index(place, &frame);
        self.pipeline.push(Pending { place, frame, lease });
    }

    /// Accepts operation `index`, which has nothing to store: an entry without effect, or one of Raft's own.
    pub fn advance(&mut self, index: LogIndex) {
        if self.pipeline.accept(index) {
            self.confirm(index, None);
        }
        self.pipeline.settle();
    }

    /// Adds a frame's bytes at `place`, which is at the end of the newest block or begins the next.
    fn extend(&mut self, place: FramePlace, len: u64) {
        if self.blocks.back().is_none_or(|block| block.number != place.block) {
            self.add_block(place.block, HEADER_PAGE, 0);
        }
        let block = self.blocks.back_mut().expect("a block was added if there was none");
        if block.len == HEADER_PAGE {
            block.indexer = Some(Indexer::new(self.stream, block.number.get(), &self.reader.resources));
        }
        block.len += len;
    }

    fn add_block(&mut self, number: BlockNumber, len: u64, written: u64) {
        self.blocks.push_back(Block::new(number, len, written, Summary::new(self.options.block_bytes_max)));
        self.next_block = number.next();
    }

    /// Enters a frame with messages into the index.
    fn index(&mut self, place: FramePlace, frame: &Frame) {
        if let Some(messages) = FrameMessages::of(place.offset, frame) {
            self.index_messages(place.block, &messages);
        }
    }

    fn index_messages(&mut self, number: BlockNumber, messages: &FrameMessages<'_>) {
        let entry = messages.entry();
        if let Some(block) = self.block_mut(number) {
            block.cover(&entry);
            block.summary.add(messages);
            self.has_large_messages |= block.summary.has_large_messages();
        }
        self.frames.push_back(IndexedFrame::new(number.place(), &entry));
    }

    fn block_mut(&mut self, number: BlockNumber) -> Option<&mut Block> {
        let nth = self.blocks.binary_search_by_key(&number.place(), |block| block.number.place()).ok()?;
        self.blocks.get_mut(nth)
    }

    fn block(&self, number: BlockNumber) -> Option<&Block> {
        self.block_at(number.place())
    }

    fn block_at(&self, place: u32) -> Option<&Block> {
        let nth = self.blocks.binary_search_by_key(&place, |block| block.number.place()).ok()?;
        self.blocks.get(nth)
    }

    /// The last operation that was pushed or advanced.
    #[must_use]
    pub fn accepted(&self) -> Option<LogIndex> {
        self.pipeline.accepted
    }

    /// The operation up to which all frames are written.
    #[must_use]
    pub fn stored(&self) -> Option<LogIndex> {
        self.pipeline.stored
    }

    /// The operation up to which all frames are synced. Only jobs that sync advance it.
    #[must_use]
    pub fn synced(&self) -> Option<LogIndex> {
        self.pipeline.synced
    }

    /// Last operation covered by a checkpoint.
    #[must_use]
    pub fn persisted(&self) -> Option<LogIndex> {
        self.pipeline.persisted
    }

    /// Bytes pushed and not yet stored.
    #[must_use]
    pub fn dirty_bytes(&self) -> u64 {
        self.pipeline.dirty_bytes
    }

    /// The size of the block files that a snapshot would copy. It takes one step for each block.
    #[doc(hidden)]
    #[must_use]
    pub fn file_bytes(&self) -> u64 {
        self.blocks.iter().filter(|block| !block.dead).map(|block| block.len).sum()
    }

    /// The failure that stopped the store, if there was one. The store issues no more jobs, and has to be reopened.
    #[must_use]
    pub fn failure(&self) -> Option<&FlushError> {
        self.pipeline.failure.as_ref()
    }

    /// Takes the first error that opening or reading has found since the last call.
    pub fn take_damage(&self) -> Option<FileError> {
        self.read_state.take_damage().or_else(|| self.closed.take_damage())
    }

    /// Reads from block files so far, for metrics.
    #[must_use]
    pub fn cold_reads(&self) -> u64 {
        self.reader.reads.load(Ordering::Relaxed)
    }
}
