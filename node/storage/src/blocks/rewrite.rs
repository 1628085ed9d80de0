//! Compaction: copying the live messages, those that are not removed, of one or more adjacent blocks into one new file.
//!
//! It runs within a checkpoint job. The new file has its own name and is synced, and then the checkpoint lists it in
//! place of the old ones. After a crash, startup removes whichever files the checkpoint does not list. The old files
//! stay until the store reads from the new one. A failure leaves the blocks as they were, and the checkpoint lists the
//! old ones.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use headwater_core::frame::{Frame, FrameKind};
use headwater_core::ids::StreamId;
use headwater_core::seq_set::SeqSet;
use headwater_core::stream::{BlockIndexBuilder, FrameEntry, FrameMessages};

use super::format::{header, index_path, path};
use super::intact::read_pieces;
use super::scrub::read_frames;
use super::spans::Span;
use super::summary::Summary;
use crate::checkpoint::{BlockExtent, BlockNumber};
use crate::disk::{Disk, DiskFile};
use crate::envelope::FileError;

/// Bytes written at once. The unit tests' blocks are small, so they use less in order to crash between writes too.
const WRITE_BYTES: usize = if cfg!(test) { 1 << 10 } else { 1 << 20 };

/// A block to copy from.
pub(super) struct Source {
    pub(super) extent: BlockExtent,
    /// Its messages that are live in the state of the checkpoint.
    pub(super) live: SeqSet,
    /// No peer can repair it, so corruption that has hit no live message is left behind.
    pub(super) is_r1: bool,
}

/// A compaction to carry out.
pub(crate) struct Rewrite {
    /// At least one; adjacent in the checkpoint and ascending.
    pub(super) sources: Vec<Source>,
    pub(super) block_bytes_max: u64,
}

/// The result of a compaction.
pub struct Rewritten {
    pub(super) old: Vec<BlockNumber>,
    pub(super) written: Result<Box<Compacted>, Failed>,
}

/// The new file.
pub(super) struct Compacted {
    pub(super) extent: BlockExtent,
    pub(super) frames: Vec<FrameEntry>,
    pub(super) summary: Summary,
}

/// Why a compaction failed.
pub(super) struct Failed {
    /// The block that was being copied, or else the first.
    pub(super) block: BlockNumber,
    pub(super) error: io::Error,
}

/// Block files that a compaction has replaced, and that the store no longer reads.
pub struct Replaced {
    pub(super) blocks_dir: PathBuf,
    pub(super) blocks: Vec<BlockNumber>,
}

impl Replaced {
    /// Removes them. Blocking.
    pub fn remove(&self, disk: &dyn Disk) {
        // The next start tries again.
        for block in &self.blocks {
            let _best_effort = Span::of(*block).remove_summary(disk, &self.blocks_dir);
            for path in [index_path(&self.blocks_dir, *block), path(&self.blocks_dir, *block)] {
                let _best_effort = disk.remove(&path);
            }
        }
    }
}

impl Rewritten {
    /// Puts the new file, if there is one, in place of the old ones in a checkpoint's list.
    pub(super) fn update(&self, blocks: &mut Vec<BlockExtent>) {
        let Ok(new) = &self.written else { return };
        blocks.retain(|extent| !self.old.contains(&extent.block));
        blocks.insert(blocks.partition_point(|extent| extent.block < new.extent.block), new.extent);
    }
}

impl Rewrite {
    pub(super) fn blocks(&self) -> Vec<BlockNumber> {
        self.sources.iter().map(|source| source.extent.block).collect()
    }

    /// Writes and syncs the new file, with its index.
    pub(super) fn run(&self, disk: &dyn Disk, blocks_dir: &Path, stream: StreamId) -> Rewritten {
        let old = self.blocks();
        let written = self.write(disk, blocks_dir, stream, old[0]).map(Box::new);
        if written.is_err() {
            // Whatever is left of it is removed by the next start.
            let _best_effort = disk.remove(&path(blocks_dir, old[0].rewritten()));
        }
        Rewritten { old, written }
    }

    fn write(
        &self,
        disk: &dyn Disk,
        blocks_dir: &Path,
        stream: StreamId,
        first: BlockNumber,
    ) -> Result<Compacted, Failed> {
        let failed_at = |block| move |error| Failed { block, error };
        let block = first.rewritten();
        let mut new = NewBlock {
            block,
            file: disk.create(&path(blocks_dir, block)).map_err(failed_at(first))?,
            index: BlockIndexBuilder::new(stream, block.get()),
            summary: Summary::new(self.block_bytes_max),
            gathered: header(stream, block),
            written: 0,
        };
        for source in &self.sources {
            new.copy(disk, blocks_dir, stream, source).map_err(failed_at(source.extent.block))?;
        }
        new.finish(disk, blocks_dir).map_err(failed_at(first))
    }
}

/// The new file while it grows. It is never whole in memory.
struct NewBlock {
    block: BlockNumber,
    file: Arc<dyn DiskFile>,
    index: BlockIndexBuilder,
    summary: Summary,
    /// What is written next.
    gathered: Vec<u8>,
    written: u64,
}

impl NewBlock {
    /// Appends a block's live messages, all of which must be readable.
    fn copy(&mut self, disk: &dyn Disk, blocks_dir: &Path, stream: StreamId, source: &Source) -> io::Result<()> {
        let path = path(blocks_dir, source.extent.block);
        let file = disk.open_read(&path)?;
        let (held, mut copied, mut read_up_to) = (self.summary.held(), Ok(()), 0);
        let read = read_frames(file.as_ref(), &path, stream, source.extent, &mut |offset, frame| {
            read_up_to = offset + frame.bytes().len() as u64;
            if copied.is_ok() && frame.header().kind == FrameKind::Messages {
                copied = self.push_live(frame, source);
            }
        });
        copied?;
        let Err(error) = read else { return Ok(()) };
        if source.is_r1 && (error.is_failed_read() || matches!(error, FileError::Damaged { .. })) {
            let (pieces, _) = read_pieces(disk, blocks_dir, stream, source.extent)?;
            for piece in pieces.iter().filter(|piece| u64::from(piece.offset) >= read_up_to) {
                self.push_live(&piece.frame, source)?;
            }
            if self.summary.held() - held == source.live.len() {
                return Ok(());
            }
        }
        Err(match error {
            // Keep the error's kind, which says whether it is transient.
            FileError::Io { source, .. } => source,
            damage => io::Error::other(damage),
        })
    }

    fn push_live(&mut self, frame: &Frame, source: &Source) -> io::Result<()> {
        frame.parts(|seq| source.live.contains(seq)).into_iter().try_for_each(|part| self.push(part))
    }

    fn push(&mut self, frame: Bytes) -> io::Result<()> {
        let offset = u32::try_from(self.written + self.gathered.len() as u64).map_err(io::Error::other)?;
        self.gathered.extend_from_slice(&frame);
        let frame = Frame::parse_trusted(frame).map_err(io::Error::other)?;
        self.index.add(offset, &frame);
        if let Some(messages) = FrameMessages::of(offset, &frame) {
            self.summary.add(&messages);
        }
        if self.gathered.len() < WRITE_BYTES { Ok(()) } else { self.write() }
    }

    fn write(&mut self) -> io::Result<()> {
        self.file.write_at(self.written, &self.gathered)?;
        self.written += self.gathered.len() as u64;
        self.gathered.clear();
        Ok(())
    }

    fn finish(mut self, disk: &dyn Disk, blocks_dir: &Path) -> io::Result<Compacted> {
        self.write()?;
        self.file.sync_data()?;
        disk.sync_dir(blocks_dir)?;
        let extent = BlockExtent { block: self.block, valid_bytes: self.written };
        let index = self.index.finish(self.written).ok_or_else(|| io::Error::other("the sequences do not ascend"))?;
        // After an error the next start reads the block instead.
        let _derived = super::index::write(disk, blocks_dir, extent, &index);
        Ok(Compacted { extent, frames: index.frames().to_vec(), summary: self.summary })
    }
}
