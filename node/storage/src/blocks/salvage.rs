//! *Salvages* the corrupt blocks of an R1 stream: replaces each with a file that has only its readable messages.
//!
//! A corrupt block is otherwise kept as it is, and cannot be sent to a peer. Salvaging takes two steps:
//!
//! 1. While the store is closed, [`prepare_salvage`] retires the block's index. The next open then reads the block, and
//!    the stream drops and reports the live messages that it does not find (`open.rs`).
//! 2. After that open, [`StreamStore::salvage`] has the next checkpoints compact the block (`rewrite.rs`).
//!
//! A crash at any point leaves either the corrupt block or its replacement, and both steps can be repeated.

use std::io;
use std::ops::Range;
use std::path::Path;

use headwater_core::ids::StreamId;

use super::damage::seqs_of;
use super::format::{index_path, parse_index_name, parse_name, path};
use super::intact::{Contents, INDEX_PAGE, PAGE_BYTES, read_pieces};
use super::spans::Span;
use super::{Block, StreamStore, index};
use crate::checkpoint::{BlockExtent, Checkpoint};
use crate::disk::{Disk, publish};
use crate::envelope::{FileError, is_device_error};

/// What reading all of a corrupt block has found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CorruptBlock {
    /// The block, and how much of it was searched.
    pub extent: BlockExtent,
    /// The sequences of its intact messages, ascending.
    pub intact: Vec<Range<u64>>,
    /// The offsets of the pages that the device failed to read, ascending. `u64::MAX` stands for the block's index.
    pub unreadable: Vec<u64>,
}

impl CorruptBlock {
    /// Reads a block of the stream in `dir`.
    ///
    /// # Errors
    /// If the block's file exists but cannot be opened, or after a transient error.
    pub fn examine(disk: &dyn Disk, dir: &Path, stream: StreamId, extent: BlockExtent) -> io::Result<Self> {
        let (pieces, unreadable) = read_pieces(disk, &dir.join("blocks"), stream, extent)?;
        Ok(Self { extent, intact: pieces.iter().map(|piece| seqs_of(&piece.frame)).collect(), unreadable })
    }

    /// The block whose read `error` has failed the open of the store in `dir`, if [`prepare_salvage`] can help.
    #[doc(hidden)]
    #[must_use]
    pub fn failing_open(disk: &dyn Disk, dir: &Path, error: &FileError) -> Option<Self> {
        let FileError::Io { path: failed, .. } = error else { return None };
        let name = failed.file_name()?.to_str().filter(|_| error.is_failed_read())?;
        let block = parse_name(name).or_else(|| parse_index_name(name))?;
        let Checkpoint { stream, blocks, .. } = Checkpoint::load_without_image(disk, dir).ok()??;
        let extent = *blocks.iter().find(|extent| extent.block == block)?;
        let found = Self::examine(disk, dir, stream, extent).ok()?;
        let len = || disk.open_read(&path(&dir.join("blocks"), block))?.len();
        let hides_log = blocks.last() == Some(&extent) && may_hide_log(extent, len().ok()?, &found.unreadable);
        (!hides_log && !found.unreadable.is_empty()).then_some(found)
    }

    /// The sequences that the block may hold besides its intact messages, ascending. The nearest messages in the other
    /// blocks of `checkpoint` bound them.
    #[doc(hidden)]
    #[must_use]
    pub fn gaps(&self, disk: &dyn Disk, dir: &Path, checkpoint: &Checkpoint) -> Vec<Range<u64>> {
        let known = |extent: &BlockExtent| known_seqs(disk, dir, checkpoint.stream, *extent);
        let mut earlier = checkpoint.blocks.iter().rev().filter(|extent| extent.block < self.extent.block);
        let mut later = checkpoint.blocks.iter().filter(|extent| extent.block > self.extent.block);
        let start = earlier.find_map(known).map_or(1, |seqs| seqs.end);
        let end = later.find_map(known).map_or(u64::MAX, |seqs| seqs.start);
        let starts = std::iter::once(start).chain(self.intact.iter().map(|seqs| seqs.end));
        let ends = self.intact.iter().map(|seqs| seqs.start).chain([end]);
        starts.zip(ends).map(|(start, end)| start..end).filter(|gap| !gap.is_empty()).collect()
    }
}

/// The range of the messages in a block's index or, without one, of those that can be read.
fn known_seqs(disk: &dyn Disk, dir: &Path, stream: StreamId, extent: BlockExtent) -> Option<Range<u64>> {
    if let Some(index) = index::load_of(disk, &dir.join("blocks"), stream, extent) {
        let (first, last) = index.frames().first().zip(index.frames().last())?;
        return Some(first.base_seq.get()..last.base_seq.get() + u64::from(last.count));
    }
    let intact = CorruptBlock::examine(disk, dir, stream, extent).ok()?.intact;
    Some(intact.first()?.start..intact.last()?.end)
}

/// Whether zeros in these pages of the newest block, whose file has `len` bytes, could pass for the end of the log. The
/// first page has the sync mark.
fn may_hide_log(extent: BlockExtent, len: u64, pages: &[u64]) -> bool {
    let matters = |&page: &u64| page == 0 || (page != INDEX_PAGE && page + PAGE_BYTES as u64 > extent.valid_bytes);
    len > extent.valid_bytes && pages.iter().any(matters)
}

/// Makes the next open of the closed store in `dir` read these blocks. Pages that are still unreadable are replaced by
/// zeros, and such an index is removed. A block is left as it is if the device fails to read anything else of it,
/// because that may be transient.
///
/// # Errors
/// If the checkpoint cannot be read, or a file cannot be written or removed.
pub fn prepare_salvage(disk: &dyn Disk, dir: &Path, corrupt: &[CorruptBlock]) -> Result<(), FileError> {
    let Some(Checkpoint { stream, blocks, .. }) = Checkpoint::load_without_image(disk, dir)? else { return Ok(()) };
    let blocks_dir = dir.join("blocks");
    let prepare = |extent: BlockExtent, given_up: &[u64]| -> io::Result<()> {
        let path = path(&blocks_dir, extent.block);
        let Contents { bytes, unreadable } = Contents::read(disk, &path)?;
        let lacks_index =
            index::load_retired_too(disk, &blocks_dir, stream, extent).is_err_and(|error| is_device_error(&error));
        if (lacks_index && !given_up.contains(&INDEX_PAGE))
            || unreadable.iter().any(|page| given_up.binary_search(page).is_err())
            || (blocks.last() == Some(&extent) && may_hide_log(extent, bytes.len() as u64, &unreadable))
        {
            return Ok(());
        }
        if !unreadable.is_empty() {
            publish(disk, &path, &bytes)?;
        }
        // A block without an index must exist. An empty one reads as a hole.
        match disk.create(&path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            created => drop(created?),
        }
        // A power loss must not keep the retired index and undo that creation, or the store would not open.
        disk.sync_dir(&blocks_dir)?;
        Span::of(extent.block).remove_summary(disk, &blocks_dir)?;
        if lacks_index {
            return index::remove(disk, &index_path(&blocks_dir, extent.block));
        }
        index::retire(disk, &blocks_dir, stream, extent)
    };
    for extent in &blocks {
        if let Some(found) = corrupt.iter().find(|found| found.extent.block == extent.block) {
            prepare(*extent, &found.unreadable)
                .map_err(|error| FileError::io("salvage", &path(&blocks_dir, extent.block), error))?;
        }
    }
    Ok(())
}

impl Block {
    pub(super) fn is_being_salvaged(&self) -> bool {
        self.is_corrupt && !self.compaction_failed
    }
}

impl StreamStore {
    /// Has the next checkpoint close this block if it is the newest and has unreadable pages, so that it can be
    /// salvaged.
    #[doc(hidden)]
    pub fn close_if_unreadable(&mut self, corrupt: &CorruptBlock) {
        let newest = self.blocks.back_mut().filter(|block| block.number == corrupt.extent.block);
        if let Some(block) = newest.filter(|_| !corrupt.unreadable.is_empty()) {
            (block.sealed, self.sparse) = (true, true);
        }
    }

    /// Has the next checkpoints replace these blocks. Call it right after the open that follows [`prepare_salvage`].
    #[doc(hidden)]
    pub fn salvage(&mut self, corrupt: &[CorruptBlock]) {
        let is_corrupt = |block: &Block| corrupt.iter().any(|found| found.extent.block == block.number);
        for block in self.blocks.iter_mut().filter(|block| is_corrupt(block)) {
            (block.is_corrupt, block.sealed, block.compaction_due) = (true, true, true);
            self.sparse = true;
        }
    }

    /// Whether one of those blocks is still there, unless replacing it has failed.
    #[doc(hidden)]
    #[must_use]
    pub fn is_salvaging(&self) -> bool {
        self.blocks.iter().any(Block::is_being_salvaged)
    }

    /// Whether one of those blocks is still there.
    #[doc(hidden)]
    #[must_use]
    pub fn has_corrupt_block(&self) -> bool {
        self.blocks.iter().any(|block| block.is_corrupt)
    }
}
