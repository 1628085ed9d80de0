//! The frames that an R1 stream replays from its files, because they are too many to hold in memory at once. How many
//! lie beyond a checkpoint depends only on how long the next one took.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use headwater_core::frame::Frame;
use headwater_core::ids::{LogIndex, StreamId};

use super::format::path;
use super::scrub::read_frames_from;
use crate::checkpoint::{BlockExtent, BlockNumber};
use crate::disk::Disk;
use crate::envelope::FileError;

/// What follows [`BlockScan::replay`](super::BlockScan::replay). Opening has verified and indexed these frames.
#[derive(derive_more::Debug)]
#[debug("LaterFrames {{ parts: {parts:?}, .. }}")]
pub struct LaterFrames {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) blocks_dir: PathBuf,
    pub(super) stream: StreamId,
    /// The index of the first frame.
    pub(super) first: LogIndex,
    /// Ranges of bytes, in order.
    pub(super) parts: Vec<(BlockNumber, Range<u64>)>,
}

impl LaterFrames {
    /// Reads the frames piece by piece, and calls `each` with every one and its index. Blocking.
    ///
    /// # Errors
    /// If a block can no longer be read.
    pub fn read(self, each: &mut dyn FnMut(LogIndex, &Frame)) -> Result<(), FileError> {
        let mut next = self.first;
        for (block, bytes) in self.parts {
            let (path, extent) = (path(&self.blocks_dir, block), BlockExtent { block, valid_bytes: bytes.end });
            let file = self.disk.open_read(&path).map_err(|error| FileError::io("open", &path, error))?;
            read_frames_from(&*file, &path, self.stream, extent, Some(bytes.start), &mut |_, frame| {
                each(next, frame);
                next = next.next();
            })?;
        }
        Ok(())
    }
}
