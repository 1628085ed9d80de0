//! Moves a store from a full block to the next one, which is called a *roll* (ADR 65).
//!
//! Recovery relies on two rules for files with a block's name: the header is synced, and so is every earlier block. A
//! plain roll waits for those fsyncs. A *deferred* roll (format level 4) does not: it creates the block under a
//! temporary name, and the store's next sync renames it once both rules hold.
//!
//! A block with a temporary name therefore holds nothing that was reported as synced. It can hold frames that an R1
//! stream has acknowledged in a weak sync mode, which must survive `kill -9`, so opening such a stream finishes the
//! roll. The header has the length of the previous block, which shows whether a power loss has left a gap.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use headwater_core::ids::StreamId;
use parking_lot::Mutex;

use super::format::{self, HEADER_PAGE, check_header, header, path, temporary_path};
use super::job::{FlushError, FlushJob, OpenBlock};
use super::open::frame_at;
use crate::checkpoint::{BlockExtent, BlockNumber};
use crate::disk::{Disk, DiskFile, first_found, read_file};
use crate::envelope::FileError;
use crate::resources::FilePermit;
use crate::wal::{LastStop, Lease};

/// A store with this many deferred rolls waits for them before it rolls again.
pub(super) const DEFERRED_MAX: usize = 8;

/// What a job needs to defer a roll.
pub(crate) struct Deferral {
    pub(super) previous_len: u64,
    /// For the previous block's file, which stays open until it is synced (I-6).
    pub(super) permit: FilePermit,
}

struct Roll {
    /// `None` for a store's first block.
    previous: Option<OpenBlock>,
    next: OpenBlock,
    _permit: FilePermit,
}

/// A store's deferred rolls, oldest first. Its writing job adds them, and its syncing job removes them.
#[derive(Clone, Default)]
pub(crate) struct DeferredRolls(Arc<Mutex<VecDeque<Roll>>>);

impl DeferredRolls {
    pub(super) fn len(&self) -> usize {
        self.0.lock().len()
    }

    /// The two blocks of the oldest roll, unless it leads beyond `newest`.
    fn oldest(&self, newest: BlockNumber) -> Option<(Option<OpenBlock>, OpenBlock)> {
        let rolls = self.0.lock();
        rolls.front().filter(|roll| roll.next.block <= newest).map(|roll| (roll.previous.clone(), roll.next.clone()))
    }
}

impl FlushJob {
    /// Creates a block. The earlier blocks are synced first, and the new file's name is durable before it gets frames.
    /// With a `lease`, it is the file that the WAL writes to.
    pub(super) fn roll(
        &mut self,
        disk: &dyn Disk,
        block: BlockNumber,
        lease: Option<Arc<Lease>>,
    ) -> Result<(), FlushError> {
        self.sync_blocks(disk)?;
        let path = path(&self.blocks_dir, block);
        let create = || {
            if lease.is_some_and(|lease| lease.link_to(disk, &path, true)) {
                return disk.sync_dir(&self.blocks_dir).and_then(|()| disk.open(&path));
            }
            let file = disk.create(&path)?;
            file.write_at(0, &header(self.stream, block))?;
            // The header is synced separately, so an invalid header in a block with frames is corruption and not a torn
            // write.
            file.sync_data()?;
            disk.sync_dir(&self.blocks_dir)?;
            Ok(file)
        };
        let file = create().map_err(|error| FlushError::io("create", &path, &error))?;
        (self.newest, self.file) = (Some(block), Some(OpenBlock { block, file }));
        Ok(())
    }

    /// Creates a block under its temporary name, and syncs nothing.
    pub(super) fn defer_roll(
        &mut self,
        disk: &dyn Disk,
        block: BlockNumber,
        lease: Option<Arc<Lease>>,
        Deferral { previous_len, permit }: Deferral,
    ) -> Result<(), FlushError> {
        let previous = self.newest.map(|newest| self.open(disk, newest)).transpose()?;
        let path = temporary_path(&self.blocks_dir, block);
        let create = || {
            if lease.is_some_and(|lease| lease.link_to(disk, &path, false)) {
                return disk.open(&path);
            }
            let file = disk.create(&path)?;
            file.write_at(0, &format::header_after(self.stream, block, previous_len))?;
            Ok(file)
        };
        let next = OpenBlock { block, file: create().map_err(|error| FlushError::io("create", &path, &error))? };
        self.rolls.0.lock().push_back(Roll { previous, next: next.clone(), _permit: permit });
        (self.newest, self.file) = (Some(block), Some(next));
        Ok(())
    }

    /// Syncs everything that this job and the earlier ones have written, and finishes their deferred rolls.
    pub(super) fn sync_blocks(&mut self, disk: &dyn Disk) -> Result<(), FlushError> {
        let Some(newest) = self.newest else { return Ok(()) };
        let first = match self.rolls.oldest(newest) {
            Some((previous, _)) => previous,
            None => Some(self.open(disk, newest)?),
        };
        let dir = &self.blocks_dir;
        if let Some(OpenBlock { block, file }) = first {
            file.sync_data().map_err(|error| FlushError::io("sync", &path(dir, block), &error))?;
        }
        while let Some((_, next)) = self.rolls.oldest(newest) {
            let from = temporary_path(dir, next.block);
            next.file.sync_data().map_err(|error| FlushError::io("sync", &from, &error))?;
            // Each name is durable before the next is given, so that a power loss leaves no gap in them.
            let renamed = disk.rename(&from, &path(dir, next.block)).and_then(|()| disk.sync_dir(dir));
            renamed.map_err(|error| FlushError::io("rename", &from, &error))?;
            let finished = self.rolls.0.lock().pop_front();
            drop(finished);
        }
        Ok(())
    }
}

/// The names to try for a block, in order. It may be renamed between the first two attempts.
pub(super) fn names(blocks_dir: &Path, block: BlockNumber) -> impl Iterator<Item = PathBuf> {
    [path, temporary_path, path].into_iter().map(move |name| name(blocks_dir, block))
}

/// Opens a block for reading, under either of its names.
pub(super) fn open_read(disk: &dyn Disk, blocks_dir: &Path, block: BlockNumber) -> io::Result<Arc<dyn DiskFile>> {
    first_found(names(blocks_dir, block), |path| disk.open_read(path))
}

/// Frees the preallocated space that a block has not used. Nothing may append to it meanwhile.
pub(super) fn trim(disk: &dyn Disk, blocks_dir: &Path, block: BlockNumber) {
    let _only_costs_space = first_found(names(blocks_dir, block), |path| disk.trim(path));
}

/// Finishes the rolls that an R1 stream had deferred when it stopped.
pub(super) struct Recovery<'a> {
    pub(super) disk: &'a dyn Disk,
    pub(super) blocks_dir: &'a Path,
    pub(super) stream: StreamId,
    /// The last block of the checkpoint.
    pub(super) checkpointed: Option<BlockExtent>,
    pub(super) last_stop: LastStop,
}

impl Recovery<'_> {
    /// Renames the `temporary` blocks that continue `files` without a gap, and moves them to that list. The others are
    /// part of a torn tail. Nothing is lost here, so a crash may interrupt it. The caller syncs the directory.
    pub(super) fn run(&self, files: &mut Vec<BlockNumber>, temporary: &mut Vec<BlockNumber>) -> Result<(), FileError> {
        while let Some(nth) = temporary.iter().position(|block| Some(block) > files.last()) {
            let Some(&previous) = files.last() else {
                return Err(FileError::damaged(&path(self.blocks_dir, BlockNumber::FIRST), 0, "a block", "no file"));
            };
            let block = temporary[nth];
            let from = temporary_path(self.blocks_dir, block);
            // One byte more than the header shows whether there are frames.
            let mut page = vec![0; HEADER_PAGE as usize + 1];
            let read = self.disk.open_read(&from).and_then(|file| file.read_at(0, &mut page));
            let read = read.map_err(|error| FileError::io("read", &from, error))?;
            if read < page.len() && nth + 1 == temporary.len() {
                break;
            }
            page.truncate(read.min(HEADER_PAGE as usize));
            let (at, unsynced) = match self.unsynced_tail(previous, block, &page) {
                // A killed process leaves a prefix of its writes, so only a power loss explains a gap.
                Err(FileError::Damaged { .. }) if self.last_stop == LastStop::PowerLost => break,
                tail => tail?,
            };
            self.make_durable(&path(self.blocks_dir, previous), at, &unsynced)?;
            self.make_durable(&from, 0, &page)?;
            // The name of the previous block may not be durable yet.
            let renamed = self.disk.sync_dir(self.blocks_dir);
            let renamed = renamed.and_then(|()| self.disk.rename(&from, &path(self.blocks_dir, block)));
            renamed.map_err(|error| FileError::io("rename", &from, error))?;
            files.push(temporary.remove(nth));
        }
        Ok(())
    }

    /// Checks that `block`, whose header is `page`, continues `previous`. Returns the offset and the bytes of
    /// `previous` that are not known to be synced.
    fn unsynced_tail(&self, previous: BlockNumber, block: BlockNumber, page: &[u8]) -> Result<(u64, Bytes), FileError> {
        if block != previous.next() {
            return Err(FileError::damaged(&path(self.blocks_dir, previous.next()), 0, "a block", "no file"));
        }
        check_header(page, self.stream, block).map_err(|(at, expected, found)| {
            FileError::damaged(&temporary_path(self.blocks_dir, block), at, expected, found)
        })?;
        let path = path(self.blocks_dir, previous);
        let bytes = Bytes::from(read_file(self.disk, &path).map_err(|error| FileError::io("read", &path, error))?);
        let (len, expected) = (bytes.len() as u64, format::previous_len(page));
        if len != expected {
            let expected = format!("{expected} bytes (block {block} follows)");
            return Err(FileError::damaged(&path, len, expected, format!("{len} bytes")));
        }
        let covered = self.checkpointed.filter(|last| last.block == previous).map_or(0, |last| last.valid_bytes);
        let from = covered.max(format::marked(&bytes, previous).0).max(HEADER_PAGE).min(len) as usize;
        let mut at = from;
        while at < bytes.len() {
            let frame = frame_at(&bytes, at, self.stream).map_err(|what| {
                FileError::damaged(&path, at as u64, format!("a frame (block {block} follows)"), what.to_string())
            })?;
            at += frame.bytes().len();
        }
        Ok((from as u64, bytes.slice(from..)))
    }

    /// Writes the bytes again before it syncs them, because a failed sync may have left their pages clean (I-6).
    fn make_durable(&self, path: &Path, at: u64, bytes: &[u8]) -> Result<(), FileError> {
        let file = self.disk.open(path).map_err(|error| FileError::io("open", path, error))?;
        file.write_at(at, bytes).and_then(|()| file.sync_data()).map_err(|error| FileError::io("sync", path, error))
    }
}
