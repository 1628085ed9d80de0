//! *Salvages* the corrupt blocks of an R1 stream: replaces each with a file that has only its readable messages.
//!
//! A corrupt block is otherwise kept as it is, and cannot be sent to a peer. Salvaging takes two steps:
//!
//! 1. While the store is closed, [`prepare_salvage`] removes the block's index. The next open then reads the block, and
//!    the stream drops and reports the live messages that it does not find (`open.rs`).
//! 2. After that open, [`StreamStore::salvage`] has the next checkpoints compact the block (`rewrite.rs`).
//!
//! A crash at any point leaves either the corrupt block or its replacement, and both steps can be repeated.

use std::io;
use std::path::Path;

use super::format::{index_path, path};
use super::summaries::{self, Group};
use super::{Block, StreamStore, index};
use crate::checkpoint::{BlockNumber, Checkpoint};
use crate::disk::Disk;
use crate::envelope::FileError;

/// Makes the next open of the closed store in `dir` read these blocks. Those that it no longer has are ignored.
///
/// # Errors
/// If the checkpoint cannot be read, or a file cannot be created or removed.
pub fn prepare_salvage(disk: &dyn Disk, dir: &Path, corrupt: &[BlockNumber]) -> Result<(), FileError> {
    let blocks_dir = dir.join("blocks");
    let prepare = |block| {
        // A block without an index must exist. An empty one reads as a hole.
        match disk.create(&path(&blocks_dir, block)) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            created => drop(created?),
        }
        // A power loss must not keep the removal of the index and undo that creation, or the store would not open.
        disk.sync_dir(&blocks_dir)?;
        summaries::remove(disk, &blocks_dir, Group::of(block))?;
        index::remove(disk, &index_path(&blocks_dir, block))
    };
    let listed = Checkpoint::load_without_image(disk, dir)?.map(|checkpoint| checkpoint.blocks).unwrap_or_default();
    for block in listed.iter().map(|extent| extent.block).filter(|block| corrupt.contains(block)) {
        prepare(block).map_err(|error| FileError::io("salvage", &path(&blocks_dir, block), error))?;
    }
    Ok(())
}

impl Block {
    pub(super) fn is_being_salvaged(&self) -> bool {
        self.is_corrupt && !self.compaction_failed
    }
}

impl StreamStore {
    /// Has the next checkpoints replace these blocks. Call it right after the open that follows [`prepare_salvage`].
    #[doc(hidden)]
    pub fn salvage(&mut self, corrupt: &[BlockNumber]) {
        for block in self.blocks.iter_mut().filter(|block| corrupt.contains(&block.number)) {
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
}
