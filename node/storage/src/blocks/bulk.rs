//! Block files without a store, for backups and restores.

mod syncer;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use headwater_core::frame::Frame;
use headwater_core::ids::{StreamId, StreamSeq};
use headwater_core::stream::BlockIndexBuilder;

use self::syncer::{Request, Syncer};
use super::format::{HEADER_PAGE, header, path};
use super::{BLOCK_MESSAGES_MAX, BLOCK_SUBJECT_BYTES_MAX, StoreLog, StoreOptions, index};
use crate::checkpoint::{BlockExtent, BlockNumber};
use crate::disk::{Disk, DiskFile};

const WRITE_BYTES: usize = 1 << 20;

/// The offset of a block's first frame.
pub const FIRST_FRAME_AT: u64 = HEADER_PAGE;

/// The offset of the first frame with a message from `from` on, or the block's end. `None` if the block has no index.
#[must_use]
pub fn seek(disk: &dyn Disk, dir: &Path, stream: StreamId, extent: BlockExtent, from: StreamSeq) -> Option<u64> {
    let index = index::load(disk, &dir.join("blocks"), stream, extent)?;
    let frame = index.frames().iter().find(|frame| frame.base_seq.get() + u64::from(frame.count) > from.get());
    Some(frame.map_or(extent.valid_bytes, |frame| frame.offset.into()))
}

/// Fills a new stream directory with blocks and their indexes. Nothing is certain to be durable before `finish`
/// returns, and the caller writes the checkpoint after that.
pub struct BlockWriter {
    disk: Arc<dyn Disk>,
    blocks_dir: PathBuf,
    stream: StreamId,
    closed: Vec<BlockExtent>,
    open: Option<Filling>,
    syncer: Syncer,
}

struct Filling {
    extent: BlockExtent,
    file: Arc<dyn DiskFile>,
    index: BlockIndexBuilder,
    messages: u64,
    subject_bytes: u64,
    unwritten: Vec<u8>,
}

impl BlockWriter {
    /// Creates `dir`.
    pub fn create(disk: Arc<dyn Disk>, dir: &Path, stream: StreamId) -> io::Result<Self> {
        let blocks_dir = dir.join("blocks");
        disk.create_dir_all(&blocks_dir)?;
        Ok(Self { disk, blocks_dir, stream, closed: Vec::new(), open: None, syncer: Syncer::start()? })
    }

    /// Appends a frame of any stream as one of this stream. Sequences must ascend.
    pub fn push(&mut self, frame: &Frame) -> io::Result<()> {
        let len_max = StoreOptions::new(StoreLog::Own).block_bytes_max.saturating_sub(frame.header().len.into());
        let is_full = |block: &mut Filling| {
            block.len() > len_max
                || block.messages >= BLOCK_MESSAGES_MAX
                || block.subject_bytes >= BLOCK_SUBJECT_BYTES_MAX
        };
        if let Some(full) = self.open.take_if(is_full) {
            self.close(full)?;
        }
        let mut block = self.open.take().map_or_else(|| self.next_block(), Ok)?;
        block.index.add(block.len() as u32, frame);
        block.messages += u64::from(frame.header().count);
        block.subject_bytes += frame.subject_bytes();
        frame.append_as(self.stream, &mut block.unwritten);
        let block = self.open.insert(block);
        if block.unwritten.len() < WRITE_BYTES { Ok(()) } else { block.write(&mut self.syncer) }
    }

    /// Makes the blocks durable, and lists them for a checkpoint.
    pub fn finish(mut self) -> io::Result<Vec<BlockExtent>> {
        if let Some(last) = self.open.take() {
            self.close(last)?;
        }
        self.syncer.finish()?;
        self.disk.sync_dir(&self.blocks_dir)?;
        Ok(self.closed)
    }

    fn next_block(&self) -> io::Result<Filling> {
        let block = self.closed.last().map_or(BlockNumber::FIRST, |last| last.block.next());
        Ok(Filling {
            extent: BlockExtent { block, valid_bytes: 0 },
            file: self.disk.create(&path(&self.blocks_dir, block))?,
            index: BlockIndexBuilder::new(self.stream, block.get()),
            messages: 0,
            subject_bytes: 0,
            unwritten: header(self.stream, block),
        })
    }

    fn close(&mut self, mut block: Filling) -> io::Result<()> {
        block.write(&mut self.syncer)?;
        self.syncer.send(&block.file, Request::Sync)?;
        self.closed.push(block.extent);
        let index = block.index.finish(block.extent.valid_bytes);
        index.map_or(Ok(()), |index| index::write(&*self.disk, &self.blocks_dir, block.extent, &index))
    }
}

impl Filling {
    fn len(&self) -> u64 {
        self.extent.valid_bytes + self.unwritten.len() as u64
    }

    fn write(&mut self, syncer: &mut Syncer) -> io::Result<()> {
        self.file.write_at(self.extent.valid_bytes, &self.unwritten)?;
        syncer.send(
            &self.file,
            Request::Writeback { offset: self.extent.valid_bytes, len: self.unwritten.len() as u64 },
        )?;
        self.extent.valid_bytes = self.len();
        self.unwritten.clear();
        Ok(())
    }
}
