//! Decides where a store's frames go. The result depends only on the frames and on when blocks are sealed, so replicas
//! have equal blocks, and a place can be predicted before its frame is applied (`sideload.rs`).

use super::format::HEADER_PAGE;
use super::{BLOCK_MESSAGES_MAX, FramePlace, StreamStore};
use crate::checkpoint::BlockNumber;

/// The end of a store.
#[derive(Clone, Copy)]
pub(super) struct End {
    /// The newest block, unless it is sealed.
    open: Option<BlockNumber>,
    len: u64,
    messages: u64,
    next_block: BlockNumber,
    block_bytes_max: u64,
}

impl End {
    /// Whether the newest block has no space for a frame of `len` bytes.
    pub(super) fn is_filled_by(&self, len: u32) -> bool {
        self.len + u64::from(len) > self.block_bytes_max
    }

    /// Adds a frame of `len` bytes and `count` messages: after the last frame, or in a new block.
    pub(super) fn add(&mut self, len: u32, count: u32) -> FramePlace {
        let end = self.len + u64::from(len);
        let is_full = end > self.block_bytes_max || self.messages >= BLOCK_MESSAGES_MAX;
        let fits = (!is_full || self.len == HEADER_PAGE) && end <= u64::from(u32::MAX);
        let block = self.open.filter(|_| fits).unwrap_or(self.next_block);
        if self.open != Some(block) {
            *self = Self { open: Some(block), len: HEADER_PAGE, messages: 0, next_block: block.next(), ..*self };
        }
        let place = FramePlace { block, offset: self.len as u32 };
        self.len += u64::from(len);
        self.messages += u64::from(count);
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
            next_block: self.next_block,
            block_bytes_max: self.options.block_bytes_max,
        }
    }
}
