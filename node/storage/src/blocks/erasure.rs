//! Compacts the blocks that hold erased (securely deleted) messages, however little space that frees. The work is
//! batched into rounds, which bounds the cost of frequent erasures.
//!
//! Each checkpoint saves which blocks still hold such messages, so the work resumes after a crash. `wal/erasure.rs`
//! removes the copies in the WAL.

use bytes::Bytes;
use headwater_core::ids::{LogIndex, StreamSeq};
use serde::{Deserialize, Serialize};

use super::{Block, StreamStore};
use crate::resources::ERASURE_TICKS;

#[derive(Default)]
pub(super) struct Erasure {
    /// The last entry that erased a message.
    last: Option<LogIndex>,
    /// The next checkpoint starts a round.
    pub(super) is_due: bool,
    /// The earliest tick of the next round.
    next_round: u64,
}

/// A checkpoint's snapshot metadata. It reaches a peer together with the blocks that it describes.
#[derive(Serialize, Deserialize)]
struct Saved {
    erased_at: LogIndex,
    /// One erased message for each block that still holds any.
    erasing: Vec<StreamSeq>,
}

impl Block {
    pub(super) fn is_being_erased(&self) -> bool {
        self.erased.is_some() && self.compaction_due && !self.compaction_failed
    }
}

impl StreamStore {
    /// Entry `index` has removed a message whose bytes must leave the disk.
    pub fn erase(&mut self, index: LogIndex, seq: StreamSeq) {
        self.erasure.last = Some(index);
        // The WAL's erasure removes its links only if no later entry refers to them.
        self.stop_sideloading();
        self.mark_erased(seq);
    }

    /// The last entry that [erased](Self::erase) a message, also from before a restart or a snapshot.
    #[must_use]
    pub fn erased_at(&self) -> Option<LogIndex> {
        self.erasure.last
    }

    /// Whether a block still holds an erased message.
    #[must_use]
    pub fn is_erasing(&self) -> bool {
        self.erasure.last.is_some() && self.blocks.iter().any(|block| block.erased.is_some())
    }

    /// Starts a round if one is due. [`is_sparse`](Self::is_sparse) then asks for the checkpoints that compact.
    pub fn poll_erasure(&mut self) {
        let now = self.reader.resources.now();
        if now >= self.erasure.next_round && self.is_erasing() {
            (self.erasure.is_due, self.erasure.next_round) = (true, now + ERASURE_TICKS);
        }
    }

    /// Does nothing if no block holds the message. A cold block is taken to hold all of its range.
    pub(super) fn mark_erased(&mut self, seq: StreamSeq) {
        let block = self.frame_of(seq).and_then(|frame| self.block_at(frame.block));
        let number = block.or_else(|| self.cold_block(seq)).map(|block| block.number);
        if let Some(block) = number.and_then(|number| self.block_mut(number)) {
            block.erased = Some(seq);
        }
    }

    pub(super) fn begin_due_erasure(&mut self) {
        // A round ends before the next begins. Small blocks go first, and could otherwise starve the large ones.
        if std::mem::take(&mut self.erasure.is_due) && !self.blocks.iter().any(Block::is_being_erased) {
            for block in self.blocks.iter_mut().filter(|block| block.erased.is_some()) {
                (block.sealed, block.compaction_due, block.compaction_failed) = (true, true, false);
            }
        }
    }

    pub(super) fn save_erasures(&self) -> Option<Bytes> {
        let erased_at = self.erasure.last?;
        let saved = Saved { erased_at, erasing: self.blocks.iter().filter_map(|block| block.erased).collect() };
        Some(serde_json::to_vec(&saved).expect("numbers have a JSON form").into())
    }

    /// The metadata is empty unless the stream has erased a message.
    pub(super) fn restore_erasures(&mut self, metadata: &[u8]) {
        if let Ok(Saved { erased_at, erasing }) = serde_json::from_slice(metadata) {
            self.erasure.last = Some(erased_at);
            erasing.into_iter().for_each(|seq| self.mark_erased(seq));
        }
    }
}
