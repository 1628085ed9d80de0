//! Decides where a store's frames go. The result depends only on the frames and on when blocks are sealed, so replicas
//! have equal blocks, and a place can be predicted before its frame is applied (`sideload.rs`).

use super::format::HEADER_PAGE;
use super::{BLOCK_MESSAGES_MAX, BLOCK_SUBJECT_BYTES_MAX, FramePlace, StreamStore};
use crate::checkpoint::BlockNumber;

/// The end of a store.
#[derive(Clone, Copy)]
pub(super) struct End {
    /// The newest block, unless it is sealed.
    open: Option<BlockNumber>,
    len: u64,
    messages: u64,
    subject_bytes: u64,
    next_block: BlockNumber,
    block_bytes_max: u64,
}

/// Whether a block has to end so that its index stays small.
fn is_index_full(messages: u64, subject_bytes: u64) -> bool {
    messages >= BLOCK_MESSAGES_MAX || subject_bytes >= BLOCK_SUBJECT_BYTES_MAX
}

impl End {
    /// Whether the newest block has no space for a frame of `len` bytes.
    pub(super) fn is_filled_by(&self, len: u32) -> bool {
        self.len + u64::from(len) > self.block_bytes_max
    }

    /// Where a frame of `len` bytes goes: after the last frame, or in a new block.
    pub(super) fn next_place(&self, len: u32) -> FramePlace {
        let end = self.len + u64::from(len);
        let is_full = end > self.block_bytes_max || is_index_full(self.messages, self.subject_bytes);
        let fits = (!is_full || self.len == HEADER_PAGE) && end <= u64::from(u32::MAX);
        match self.open.filter(|_| fits) {
            Some(block) => FramePlace { block, offset: self.len as u32 },
            None => FramePlace { block: self.next_block, offset: HEADER_PAGE as u32 },
        }
    }

    /// Adds a frame of `len` bytes, with `count` messages and `subject_bytes` of their subjects.
    pub(super) fn add(&mut self, len: u32, count: u32, subject_bytes: u64) -> FramePlace {
        let place = self.next_place(len);
        if self.open != Some(place.block) {
            (self.open, self.next_block) = (Some(place.block), place.block.next());
            (self.len, self.messages, self.subject_bytes) = (HEADER_PAGE, 0, 0);
        }
        self.len += u64::from(len);
        self.messages += u64::from(count);
        self.subject_bytes += subject_bytes;
        place
    }
}

impl StreamStore {
    pub(super) fn end(&self) -> End {
        let open = self.blocks.back().filter(|block| !block.sealed);
        End {
            open: open.map(|block| block.number),
            len: open.map_or(0, |block| block.len),
            messages: open.map_or(0, |block| block.summary.held()),
            subject_bytes: open.map_or(0, |block| block.summary.subject_bytes()),
            next_block: self.next_block,
            block_bytes_max: self.options.block_bytes_max,
        }
    }
}
