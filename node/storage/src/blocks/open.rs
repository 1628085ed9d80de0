//! Opens a block store after a stop or crash, and rebuilds its in-memory index.
//!
//! The checkpoint says which blocks, and how much of each, belong to the stream. Closed blocks are loaded from their
//! summaries (`cold.rs`) or index files if possible; other blocks are read and verified frame by frame. What follows the checkpoint is truncated
//! for a replicated stream, which replays it from the WAL. An R1 stream, which has one replica and does not use the
//! WAL, replays those frames themselves. It truncates only a *torn tail*, the remains of an interrupted write;
//! `classify_bad_frame` has the rule. Before that, it finishes the rolls that were deferred (`roll.rs`).
//!
//! Corruption that is found in a replicated stream's blocks fails the open, so that the replica can be rebuilt from its
//! peers. An R1 stream has no peers, so it skips corrupt messages that the checkpoint covers and reports them.
//! Corruption beyond the checkpoint fails its open too, because replay cannot skip an operation. The frames of a block
//! that is loaded from its index are not verified here, but when they are read or scrubbed.
//!
//! Files are removed or truncated only after everything is read, and the checkpoint is not changed, so an open that a
//! crash interrupts can be repeated.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use hashbrown::HashMap;
use headwater_core::frame::{FRAME_LEN_MAX, Frame, FrameError, HEADER_LEN, VERSION};
use headwater_core::ids::{LogIndex, StreamId};
use headwater_core::stream::{BlockIndex, BlockIndexBuilder, Rebuild};

use super::format::{
    HEADER_PAGE, check_header, header, index_path, marked, parse_index_name, parse_name, parse_temporary_name, path,
    temporary_path,
};
use super::intact::{Piece, pieces, read_pieces};
use super::job::SyncMark;
use super::later_frames::LaterFrames;
use super::roll::Recovery;
use super::scrub::{read_frames, read_frames_from, scrub_block};
use super::spans::Span;
use super::{FramePlace, StoreLog, StoreOptions, StreamStore};
use crate::checkpoint::{BlockExtent, BlockNumber, Checkpoint};
use crate::disk::{Disk, DiskEntry, DiskFile, read_exact_at, read_file};
use crate::envelope::FileError;
use crate::wal::LastStop;
use crate::wal::record::{u32_at, u64_at};

/// The greatest valid length of a block: the largest frame gets a block of its own.
pub(super) const BLOCK_LEN_MAX: u64 = HEADER_PAGE + FRAME_LEN_MAX as u64;

/// A frame beyond the checkpoint of an R1 stream. It is already in the store, so apply it but do not push it.
#[derive(Debug, Clone)]
pub struct ReplayFrame {
    /// Its operation. Frames are numbered consecutively from the checkpoint on.
    pub index: LogIndex,
    /// The frame.
    pub frame: Frame,
}

/// A torn tail that was truncated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TornBlock {
    /// The file.
    pub path: PathBuf,
    /// The offset at which it was truncated.
    pub offset: u64,
    /// Bytes that were removed, including those of later blocks that still had a temporary name.
    pub bytes: u64,
    /// Whether valid frames followed the invalid one, as when only some of several unsynced writes reached the disk.
    pub later_frames: bool,
}

/// What opening found besides what the checkpoint covers.
#[derive(Debug, Default)]
pub struct BlockScan {
    /// Frames to replay, in order. Empty for a replicated stream.
    pub replay: Vec<ReplayFrame>,
    /// Bytes beyond the checkpoint of a replicated stream that were truncated, because Raft applies their entries
    /// again.
    pub cut_bytes: u64,
    /// The torn tail of an R1 stream.
    pub torn: Option<TornBlock>,
}

impl StreamStore {
    /// Opens the store of `stream` in its directory `dir`, which is created if needed. `rebuild` gets everything that
    /// the checkpoint covers, oldest first: blocks by their index where there is one, else frame by frame.
    ///
    /// For an R1 stream ([`StoreLog::Own`]), corrupt messages that the checkpoint covers leave a
    /// [hole](Rebuild::hole). If the block's index still lists them, they count as
    /// [damaged](StreamStore::take_damage) instead.
    ///
    /// # Errors
    /// [`FileError::Damaged`] for any other corrupt or missing data. No frame is then changed, but index files may have
    /// been rebuilt and blocks renamed.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        stream: StreamId,
        options: StoreOptions,
        checkpoint: Option<&Checkpoint>,
        rebuild: &mut dyn Rebuild,
    ) -> Result<(Self, BlockScan), FileError> {
        Self::open_within(disk, dir, stream, options, checkpoint, rebuild, u64::MAX)
            .map(|(store, scan, _)| (store, scan))
    }

    /// As [`open`](Self::open), but [`BlockScan::replay`] has at most `replay_bytes_max` bytes. The caller replays the
    /// later frames after those.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    #[doc(hidden)]
    pub fn open_within(
        disk: Arc<dyn Disk>,
        dir: &Path,
        stream: StreamId,
        options: StoreOptions,
        checkpoint: Option<&Checkpoint>,
        rebuild: &mut dyn Rebuild,
        replay_bytes_max: u64,
    ) -> Result<(Self, BlockScan, LaterFrames), FileError> {
        let mut store = Self::empty(disk, dir, stream, options);
        store.replay_bytes_max = replay_bytes_max;
        store.accepts_holes |= rebuild.accepts_holes();
        let blocks_dir = store.blocks_dir.clone();
        store.disk.create_dir_all(&blocks_dir).map_err(|error| FileError::io("create", &blocks_dir, error))?;
        if let Some(other) = checkpoint.filter(|checkpoint| checkpoint.stream != stream) {
            let path = Checkpoint::path(dir);
            // 32 is the offset of the stream id in the file.
            return Err(FileError::damaged(&path, 32, format!("stream {stream}"), format!("stream {}", other.stream)));
        }
        let listed = checkpoint.map_or(&[][..], |checkpoint| &checkpoint.blocks);
        let applied = checkpoint.map(|checkpoint| checkpoint.state.applied.index);
        let disk = store.disk.as_ref();
        let entries = disk.list(&blocks_dir).map_err(|error| FileError::io("list", &blocks_dir, error))?;
        let (mut files, mut temporary) = (numbers(&entries, parse_name), numbers(&entries, parse_temporary_name));
        if store.options.log == StoreLog::Own {
            let (checkpointed, last_stop) = (listed.last().copied(), store.options.last_stop);
            Recovery { disk, blocks_dir: &blocks_dir, stream, checkpointed, last_stop }
                .run(&mut files, &mut temporary)?;
        }
        let mut scan = BlockScan::default();
        // Read everything before removing or truncating any block.
        let mut tail = None;
        if let Some((newest, closed)) = listed.split_last() {
            let lens: HashMap<_, _> = entries.iter().filter_map(|e| Some((parse_name(&e.name)?, e.len))).collect();
            let is_whole = |extent: &BlockExtent| lens.get(&extent.block) >= Some(&extent.valid_bytes);
            store.adopt_all_closed((closed, *newest), &is_whole, rebuild)?;
            store.list_closed();
            tail = Some(store.adopt(*newest, &mut |_, scanned| scanned.pass_to(rebuild))?);
        }
        let last = listed.last().map(|extent| extent.block);
        // Files that the checkpoint does not list are either newer than its last block, or leftovers of a deletion or a
        // compaction, which are removed.
        let beyond: Vec<BlockNumber> =
            files.iter().copied().filter(|block| last.is_none_or(|last| *block > last)).collect();
        let unlisted: Vec<BlockNumber> = files
            .iter()
            .copied()
            .filter(|block| {
                last.is_some_and(|last| *block < last)
                    && listed.binary_search_by_key(block, |extent| extent.block).is_err()
            })
            .collect();
        let mut changes = Changes { remove: unlisted, temporary, cut: None };
        let (mut reached, mut later) = (applied, Vec::new());
        match store.options.log {
            StoreLog::Wal => store.cut_to_checkpoint(listed, &beyond, tail, &mut changes, &mut scan)?,
            StoreLog::Own => {
                let parts = store.parts_beyond(listed, &beyond, tail, &mut changes)?;
                later = store.find_replay(parts, &beyond, &mut reached, &mut changes, &mut scan)?;
                store.report_dropped(&changes.temporary, &mut scan)?;
            }
        }
        if let Some(checkpoint) = checkpoint {
            store.restore_erasures(&checkpoint.state.snapshot);
            // Removing blocks and purging the WAL rely on this checkpoint, whose rename may not be durable yet.
            store.disk.sync_dir(dir).map_err(|error| FileError::io("sync", dir, error))?;
        }
        store.apply_changes(&changes, &entries)?;
        last.into_iter().for_each(|newest| super::roll::trim(&*store.disk, &blocks_dir, newest));
        store.pipeline.accepted = reached;
        store.pipeline.stored = reached;
        store.pipeline.synced = reached;
        store.pipeline.persisted = applied;
        if store.options.log == StoreLog::Wal {
            // New blocks are numbered after the files that were just removed. An R1 stream's numbers must have no gap,
            // so there the number of a block that never held a frame is reused.
            store.next_block = files.last().map_or(store.next_block, |last| last.next().max(store.next_block));
        }
        let first = scan.replay.last().map(|frame| frame.index).or(applied).map_or(LogIndex::new(1), LogIndex::next);
        let later = LaterFrames { disk: Arc::clone(&store.disk), blocks_dir, stream, first, parts: later };
        Ok((store, scan, later))
    }

    /// Loads a closed block from its index. Without an index, reads the block and writes one.
    pub(super) fn adopt_closed(
        &mut self,
        extent: BlockExtent,
        index: Option<BlockIndex>,
        rebuild: &mut dyn Rebuild,
    ) -> Result<(), FileError> {
        let has_index = index.is_some();
        let index = match index.filter(|index| rebuild.block(index, true)) {
            None => self.index_of_damaged(extent, rebuild)?,
            taken => taken,
        };
        match index {
            Some(index) => {
                self.add_block(extent.block, extent.valid_bytes, extent.valid_bytes);
                for messages in index.frame_messages() {
                    self.index_messages(extent.block, &messages);
                }
            }
            None => {
                let mut index = (!has_index).then(|| BlockIndexBuilder::new(self.stream, extent.block.get()));
                self.adopt(extent, &mut |offset, scanned| {
                    match (&scanned, &mut index) {
                        (Scanned::Frame(frame), Some(index)) => index.add(offset, frame),
                        // An index without the corrupt frame would hide the loss.
                        (Scanned::Hole, index) => *index = None,
                        (Scanned::Frame(_), None) => {}
                    }
                    scanned.pass_to(rebuild);
                })?;
                if let Some(index) = index.and_then(|index| index.finish(extent.valid_bytes)) {
                    // After an error the next start reads the block instead.
                    let _derived = super::index::write(self.disk.as_ref(), &self.blocks_dir, extent, &index);
                }
            }
        }
        if let Some(block) = self.block_mut(extent.block) {
            (block.indexed, block.may_have_index) = (true, true);
        }
        Ok(())
    }

    /// For an R1 stream: the index of a corrupt block, so that the stream still knows which messages the block held.
    /// `rebuild` gets that index, and the ids of the intact messages.
    fn index_of_damaged(
        &mut self,
        extent: BlockExtent,
        rebuild: &mut dyn Rebuild,
    ) -> Result<Option<BlockIndex>, FileError> {
        if !self.accepts_holes {
            return Ok(None);
        }
        let disk = self.disk.as_ref();
        let Some(index) = super::index::load_of(disk, &self.blocks_dir, self.stream, extent) else { return Ok(None) };
        let read = scrub_block(disk, &self.dir, self.stream, extent, &mut |_| true);
        let damage = read.err().filter(|error| error.is_failed_read() || matches!(error, FileError::Damaged { .. }));
        let Some(damage) = damage else { return Ok(None) };
        let (intact, _) = read_pieces(disk, &self.blocks_dir, self.stream, extent)
            .map_err(|error| FileError::io("read", &path(&self.blocks_dir, extent.block), error))?;
        self.read_state.report(damage);
        if !rebuild.block(&index, false) {
            return Ok(None);
        }
        intact.iter().for_each(|piece| rebuild.ids(&piece.frame));
        Ok(Some(index))
    }

    /// Loads a block that the checkpoint lists by reading it. Returns what the file holds beyond the valid length.
    fn adopt(&mut self, extent: BlockExtent, visit: &mut dyn FnMut(u32, Scanned<'_>)) -> Result<Beyond, FileError> {
        let BlockExtent { block, valid_bytes } = extent;
        let path = path(&self.blocks_dir, block);
        self.add_block(block, valid_bytes, valid_bytes);
        let mut at = HEADER_PAGE;
        if let Some(beyond) = self.adopt_intact(extent, &mut at, visit) {
            return Ok(beyond);
        }
        // Only a corrupt block is read into memory as a whole, to search for the frames after the corruption.
        let salvages = self.accepts_holes;
        let mut bytes = match read_file(self.disk.as_ref(), &path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(FileError::damaged(&path, 0, format!("a block of {valid_bytes} bytes"), "no file"));
            }
            Err(error) => return Err(FileError::io("read", &path, error)),
        };
        let header = check_header(&bytes, self.stream, block)
            .map_err(|(at, expected, found)| FileError::damaged(&path, at, expected, found));
        let len = bytes.len() as u64;
        let short = (len < valid_bytes || valid_bytes < HEADER_PAGE)
            .then(|| FileError::damaged(&path, len, format!("{valid_bytes} bytes"), format!("{len} bytes")));
        match header.err().or(short) {
            None => {}
            Some(damage) if salvages && (HEADER_PAGE..=BLOCK_LEN_MAX).contains(&valid_bytes) => {
                self.read_state.report(damage);
                // The missing part reads as a hole, and new frames are written after it.
                bytes.resize(bytes.len().max(valid_bytes as usize), 0);
            }
            Some(damage) => return Err(damage),
        }
        let bytes = Bytes::from(bytes);
        let valid = bytes.slice(..valid_bytes as usize);
        if let Err(Bad { offset, what }) =
            self.walk(block, &valid.slice(at as usize..), at, &mut |offset, frame| visit(offset, Scanned::Frame(frame)))
        {
            let damage = FileError::damaged(&path, offset, "a frame the checkpoint covers", what);
            if !salvages {
                return Err(damage);
            }
            self.read_state.report(damage);
            visit(offset as u32, Scanned::Hole);
            let index = super::index::load_retired_too(self.disk.as_ref(), &self.blocks_dir, self.stream, extent);
            let index = index.map_err(|error| FileError::io("read", &index_path(&self.blocks_dir, block), error))?;
            for Piece { offset, stored_len, frame } in pieces(&valid, offset, self.stream, index.as_ref()) {
                self.index(FramePlace { block, offset }, &frame);
                // A part is read by reading the whole of its frame.
                if let Some(indexed) = self.frames.back_mut().filter(|_| frame.header().count > 0) {
                    indexed.len = stored_len;
                }
                visit(offset, Scanned::Frame(&frame));
            }
        }
        let (synced_bytes, ticket) = marked(&bytes, block);
        self.pipeline.mark = Some(SyncMark { block, synced_bytes: valid_bytes, ticket: ticket + 1 });
        let (len, bytes) = (bytes.len() as u64, bytes.slice(valid_bytes as usize..));
        Ok(Beyond { block, path, valid_bytes, len, bytes, synced_bytes })
    }

    /// As [`adopt`](Self::adopt), reading piece by piece. `None` on any error, with `at` after the last valid frame.
    fn adopt_intact(
        &mut self,
        extent: BlockExtent,
        at: &mut u64,
        visit: &mut dyn FnMut(u32, Scanned<'_>),
    ) -> Option<Beyond> {
        let BlockExtent { block, valid_bytes } = extent;
        let path = path(&self.blocks_dir, block);
        let file = self.disk.open_read(&path).ok()?;
        let len = file.len().ok().filter(|len| (HEADER_PAGE..=*len).contains(&valid_bytes))?;
        let read = read_frames(&*file, &path, self.stream, extent, &mut |offset, frame| {
            self.index(FramePlace { block, offset: offset as u32 }, frame);
            visit(offset as u32, Scanned::Frame(frame));
            *at = offset + frame.bytes().len() as u64;
        });
        read.ok()?;
        let mut page = vec![0; HEADER_PAGE as usize];
        read_exact_at(&*file, 0, &mut page).ok()?;
        let is_held = self.options.log == StoreLog::Own && len - valid_bytes <= self.replay_bytes_max;
        let replayed = if is_held { len - valid_bytes } else { 0 };
        let mut bytes = vec![0; usize::try_from(replayed).ok()?];
        read_exact_at(&*file, valid_bytes, &mut bytes).ok()?;
        let (synced_bytes, ticket) = marked(&page, block);
        self.pipeline.mark = Some(SyncMark { block, synced_bytes: valid_bytes, ticket: ticket + 1 });
        Some(Beyond { block, path, valid_bytes, len, bytes: bytes.into(), synced_bytes })
    }

    /// Indexes the frames in `bytes`, which begin at offset `start` of the block.
    fn walk(
        &mut self,
        block: BlockNumber,
        bytes: &Bytes,
        start: u64,
        visit: &mut dyn FnMut(u32, &Frame),
    ) -> Result<(), Bad> {
        let mut at = 0;
        while at < bytes.len() {
            let offset = start + at as u64;
            let frame = frame_at(bytes, at, self.stream).map_err(|what| Bad { offset, what: what.to_string() })?;
            self.index(FramePlace { block, offset: offset as u32 }, &frame);
            visit(offset as u32, &frame);
            at += frame.bytes().len();
        }
        Ok(())
    }

    /// For a replicated stream: plans to remove everything beyond the checkpoint, which is then replayed from the WAL.
    fn cut_to_checkpoint(
        &self,
        listed: &[BlockExtent],
        beyond: &[BlockNumber],
        tail: Option<Beyond>,
        changes: &mut Changes,
        scan: &mut BlockScan,
    ) -> Result<(), FileError> {
        debug_assert_eq!(listed.is_empty(), tail.is_none());
        for block in beyond {
            let path = path(&self.blocks_dir, *block);
            let file = self.disk.open_read(&path).map_err(|error| FileError::io("open", &path, error))?;
            scan.cut_bytes += file.len().map_err(|error| FileError::io("read", &path, error))?;
        }
        changes.remove.extend_from_slice(beyond);
        if let Some(tail) = tail.filter(|tail| tail.len > tail.valid_bytes) {
            scan.cut_bytes += tail.len - tail.valid_bytes;
            changes.cut =
                Some(Cut { path: tail.path, len: tail.valid_bytes, unsynced: (tail.valid_bytes, Bytes::new()) });
        }
        Ok(())
    }

    /// For an R1 stream: what its blocks hold beyond the checkpoint, in order.
    fn parts_beyond(
        &mut self,
        listed: &[BlockExtent],
        beyond: &[BlockNumber],
        tail: Option<Beyond>,
        changes: &mut Changes,
    ) -> Result<Vec<Beyond>, FileError> {
        let mut previous = listed.last().map(|extent| extent.block);
        let mut bytes_so_far = tail.as_ref().map_or(0, |tail| tail.len.saturating_sub(tail.valid_bytes));
        let mut parts = Vec::from_iter(tail);
        for (nth, block) in beyond.iter().enumerate() {
            let path = path(&self.blocks_dir, *block);
            let newest = nth + 1 == beyond.len();
            let due = previous.map_or(BlockNumber::FIRST, BlockNumber::next);
            if due != *block {
                let missing = super::format::path(&self.blocks_dir, due);
                return Err(FileError::damaged(&missing, 0, "a block", "no file"));
            }
            previous = Some(*block);
            let mut read = || {
                let file = self.disk.open_read(&path)?;
                let len = file.len()?;
                bytes_so_far += len.saturating_sub(HEADER_PAGE);
                let is_held = bytes_so_far <= self.replay_bytes_max;
                io::Result::Ok((len, read_range(&*file, 0..if is_held { len } else { len.min(HEADER_PAGE) })?))
            };
            let (len, bytes) = read().map_err(|error| FileError::io("read", &path, error))?;
            match check_header(&bytes, self.stream, *block) {
                Ok(()) => {}
                // A crash interrupted the block's creation, so it holds no acknowledged frame.
                Err(_) if newest && len <= HEADER_PAGE => {
                    changes.remove.push(*block);
                    continue;
                }
                Err((at, expected, found)) => {
                    return Err(FileError::damaged(&path, at, expected, found));
                }
            }
            self.add_block(*block, HEADER_PAGE, HEADER_PAGE);
            let (synced_bytes, ticket) = marked(&bytes, *block);
            self.pipeline.mark = Some(SyncMark { block: *block, synced_bytes: HEADER_PAGE, ticket: ticket + 1 });
            let bytes = bytes.slice(HEADER_PAGE as usize..);
            parts.push(Beyond { block: *block, path, valid_bytes: HEADER_PAGE, len, bytes, synced_bytes });
        }
        Ok(parts)
    }

    /// Indexes the valid frames below offset `end` of a part that is not held, piece by piece, and returns their number.
    /// The part then has the bytes that follow them.
    fn skip_valid(&mut self, part: &mut Beyond, end: u64) -> Result<u64, FileError> {
        let Beyond { block, path, valid_bytes: at, len, bytes, .. } = part;
        if *at + bytes.len() as u64 == *len {
            return Ok(0);
        }
        let failed = |error| FileError::io("read", path, error);
        let (file, mut count) = (self.disk.open_read(path).map_err(failed)?, 0);
        let extent = BlockExtent { block: *block, valid_bytes: end.min(*len) };
        // The caller's walk meets the same frame, and reports it.
        let _invalid = read_frames_from(&*file, path, self.stream, extent, Some(*at), &mut |offset, frame| {
            self.index(FramePlace { block: *block, offset: offset as u32 }, frame);
            (*at, count) = (offset + frame.bytes().len() as u64, count + 1);
        });
        *bytes = read_range(&*file, *at..*len).map_err(failed)?;
        Ok(count)
    }

    /// For an R1 stream: collects the frames of `parts` for replay, and plans to truncate a torn tail. Moves `reached` to
    /// the last frame. Returns where those are that it does not hold.
    fn find_replay(
        &mut self,
        parts: Vec<Beyond>,
        beyond: &[BlockNumber],
        reached: &mut Option<LogIndex>,
        changes: &mut Changes,
        scan: &mut BlockScan,
    ) -> Result<Vec<(BlockNumber, Range<u64>)>, FileError> {
        let (count, mut bytes_so_far, mut later) = (parts.len(), 0, Vec::new());
        for (nth, mut part) in parts.into_iter().enumerate() {
            let (newest, start) = (nth + 1 == count, part.valid_bytes);
            bytes_so_far += part.len.saturating_sub(start);
            let is_held = bytes_so_far <= self.replay_bytes_max;
            // What may not be synced is written again below, which needs a copy that was verified.
            let skipped_end = if newest { part.synced_bytes } else { part.len };
            let mut last = reached.map_or(0, LogIndex::get) + self.skip_valid(&mut part, skipped_end)?;
            let walked = self.walk(part.block, &part.bytes, part.valid_bytes, &mut |_, frame| {
                last += 1;
                scan.replay.extend(is_held.then(|| ReplayFrame { index: LogIndex::new(last), frame: frame.clone() }));
            });
            *reached = (last > 0).then_some(LogIndex::new(last)).or(*reached);
            let mut end = part.len;
            if let Err(bad) = walked {
                end = bad.offset;
                scan.torn = Some(self.classify_bad_frame(&part, bad, newest)?);
            }
            later.extend((!is_held && start < end).then_some((part.block, start..end)));
            if newest {
                // These frames may be in the page cache only, and must be durable before new ones follow. If the
                // previous process exited because a sync failed, the kernel treats the unwritten pages as clean, and no
                // later sync writes them. So everything that is not known to be synced is written again (I-6).
                let unsynced = if part.len == HEADER_PAGE && beyond.contains(&part.block) {
                    // Only a frame or a checkpoint proves that the header was synced, and this block has neither.
                    (0, Bytes::from(header(self.stream, part.block)))
                } else {
                    let from = part.synced_bytes.clamp(part.valid_bytes, end);
                    (from, part.bytes.slice((from - part.valid_bytes) as usize..(end - part.valid_bytes) as usize))
                };
                changes.cut = Some(Cut { path: part.path.clone(), len: end, unsynced });
            }
            if let Some(block) = self.block_mut(part.block) {
                block.len = end;
                block.written = end;
            }
            if let Some(mark) = self.pipeline.mark.as_mut().filter(|mark| mark.block == part.block) {
                mark.synced_bytes = end;
            }
        }
        Ok(later)
    }

    /// Adds the frames in these blocks with temporary names to the torn tail.
    fn report_dropped(&self, temporary: &[BlockNumber], scan: &mut BlockScan) -> Result<(), FileError> {
        for path in temporary.iter().map(|block| temporary_path(&self.blocks_dir, *block)) {
            let len = self.disk.open_read(&path).and_then(|file| file.len());
            let bytes = len.map_err(|error| FileError::io("read", &path, error))?.saturating_sub(HEADER_PAGE);
            if bytes > 0 {
                let first = TornBlock { path, offset: HEADER_PAGE, bytes: 0, later_frames: false };
                scan.torn.get_or_insert(first).bytes += bytes;
            }
        }
        Ok(())
    }

    /// Decides whether an invalid frame beyond the checkpoint is a torn tail. Otherwise it is corruption, and an error.
    ///
    /// It is corruption if a crash cannot explain it:
    ///
    /// * A newer block exists. A block is synced before the next one gets its name.
    /// * The block's sync mark says that this offset was synced.
    /// * Valid frames follow, and the page cache survived. A killed process leaves a prefix of its writes.
    /// * The frame looks completely written (`tail.rs`). The mark lags behind the last sync, so the frame may have been
    ///   acknowledged, and unlike the WAL an R1 stream has no peer to recover it from.
    fn classify_bad_frame(&self, part: &Beyond, bad: Bad, newest: bool) -> Result<TornBlock, FileError> {
        let Bad { offset, what } = bad;
        let later_frames = next_frame_after(&part.bytes, offset - part.valid_bytes, self.stream).is_some();
        let expected = if !newest {
            Some("a frame (a newer block follows)".to_owned())
        } else if offset < part.synced_bytes {
            Some(format!("a frame (synced up to {})", part.synced_bytes))
        } else if later_frames && self.options.last_stop == LastStop::PageCacheKept {
            Some("a frame (whole ones follow and the page cache was not lost)".to_owned())
        } else if super::tail::was_complete(&part.bytes[(offset - part.valid_bytes) as usize..], offset) {
            Some("a frame (it was written completely, and may have been acknowledged)".to_owned())
        } else {
            None
        };
        match expected {
            Some(expected) => Err(FileError::damaged(&part.path, offset, expected, what)),
            None => Ok(TornBlock { path: part.path.clone(), offset, bytes: part.len - offset, later_frames }),
        }
    }

    /// Removes leftover blocks and stale indexes and summaries among `entries`, and truncates and syncs the newest
    /// block. Durable on return.
    fn apply_changes(&self, changes: &Changes, entries: &[DiskEntry]) -> Result<(), FileError> {
        let Changes { remove, temporary, cut } = changes;
        // Newest first, so that a process that is killed here leaves no gap.
        let temporary = temporary.iter().rev().map(|block| temporary_path(&self.blocks_dir, *block));
        for path in temporary.chain(remove.iter().map(|block| path(&self.blocks_dir, *block))) {
            self.disk.remove(&path).map_err(|error| FileError::io("remove", &path, error))?;
        }
        let is_unused = |block| self.block(block).is_none_or(|listed| listed.number != block || !listed.indexed);
        for DiskEntry { name, .. } in entries {
            if parse_index_name(name).is_some_and(is_unused)
                // An interrupted salvage leaves these.
                || name.ends_with(".tmp")
                || Span::of_name(name).is_some_and(|span| !self.spans.is_done(span))
            {
                let path = self.blocks_dir.join(name);
                super::index::remove(&*self.disk, &path).map_err(|error| FileError::io("remove", &path, error))?;
            }
        }
        if let Some(Cut { path, len, unsynced: (at, bytes) }) = cut {
            let file = self.disk.open(path).map_err(|error| FileError::io("open", path, error))?;
            let cut = || {
                if file.len()? != *len {
                    file.set_len(*len)?;
                }
                if !bytes.is_empty() {
                    file.write_at(*at, bytes)?;
                }
                file.sync_data()
            };
            cut().map_err(|error| FileError::io("cut", path, error))?;
        }
        // The files that were found may not have durable names yet, and removed ones must not reappear.
        self.disk.sync_dir(&self.blocks_dir).map_err(|error| FileError::io("sync", &self.blocks_dir, error))
    }
}

/// What reading a block finds.
enum Scanned<'a> {
    Frame(&'a Frame),
    /// A corrupt range.
    Hole,
}

impl Scanned<'_> {
    fn pass_to(&self, rebuild: &mut dyn Rebuild) {
        match self {
            Scanned::Frame(frame) => rebuild.frame(frame),
            Scanned::Hole => rebuild.hole(),
        }
    }
}

/// A block's bytes beyond what the checkpoint covers.
struct Beyond {
    block: BlockNumber,
    path: PathBuf,
    valid_bytes: u64,
    /// The file's length.
    len: u64,
    /// The bytes from `valid_bytes` on. Empty if they are too many to hold, or if the stream is replicated.
    bytes: Bytes,
    /// The length that the *sync mark* in the block's header states to be synced; 0 without a mark.
    synced_bytes: u64,
}

/// The offset at which a walk found an invalid frame, and what is wrong with it.
struct Bad {
    offset: u64,
    what: String,
}

struct Cut {
    path: PathBuf,
    len: u64,
    /// The offset and the bytes that may not be synced, which are written again.
    unsynced: (u64, Bytes),
}

/// What has to change on disk.
struct Changes {
    remove: Vec<BlockNumber>,
    /// The blocks that still have a temporary name, which are removed too.
    temporary: Vec<BlockNumber>,
    cut: Option<Cut>,
}

fn read_range(file: &dyn DiskFile, range: Range<u64>) -> io::Result<Bytes> {
    let mut bytes = vec![0; usize::try_from(range.end - range.start).map_err(io::Error::other)?];
    read_exact_at(file, range.start, &mut bytes).map(|()| bytes.into())
}

/// The blocks that these files belong to, ascending.
fn numbers(entries: &[DiskEntry], number: fn(&str) -> Option<BlockNumber>) -> Vec<BlockNumber> {
    let mut blocks: Vec<BlockNumber> = entries.iter().filter_map(|entry| number(&entry.name)).collect();
    blocks.sort_unstable();
    blocks
}

/// The frame at `at`, fully checked.
pub(crate) fn frame_at(bytes: &Bytes, at: usize, stream: StreamId) -> Result<Frame, NotAFrame> {
    let left = bytes.len() - at;
    if left < HEADER_LEN {
        return Err(NotAFrame::TooShort { left });
    }
    let len = u32_at(bytes, at) as usize;
    if len < HEADER_LEN || len > left {
        return Err(NotAFrame::Length { len, left });
    }
    let frame = Frame::parse(bytes.slice(at..at + len))?;
    if frame.header().stream != stream {
        return Err(NotAFrame::OtherStream(frame.header().stream));
    }
    Ok(frame)
}

/// The offset of this stream's next valid frame after `offset`. Frames are not aligned.
pub(super) fn next_frame_after(bytes: &Bytes, offset: u64, stream: StreamId) -> Option<u64> {
    let starts = (offset as usize + 1)..bytes.len().saturating_sub(HEADER_LEN);
    let is_frame = |at: &usize| {
        bytes[at + 8] == VERSION && u64_at(bytes, at + 16) == stream.get() && frame_at(bytes, *at, stream).is_ok()
    };
    // Try the invalid frame's own length first, because its payload may look like a frame.
    let own = bytes.get(offset as usize..offset as usize + 4).map_or(0, |_| u32_at(bytes, offset as usize) as usize);
    let next = offset as usize + own;
    let by_len = Some(next).filter(|at| own >= HEADER_LEN && *at + HEADER_LEN < bytes.len() && is_frame(at));
    by_len.or_else(|| starts.into_iter().find(is_frame)).map(|at| at as u64)
}

/// What [`frame_at`] found instead of a frame.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NotAFrame {
    #[error("{left} bytes")]
    TooShort { left: usize },
    #[error("a frame of {len} bytes with {left} left")]
    Length { len: usize, left: usize },
    #[error("an invalid frame ({0})")]
    Malformed(#[from] FrameError),
    #[error("a frame of stream {0}")]
    OtherStream(StreamId),
}
