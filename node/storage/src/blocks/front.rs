//! The indexes of the oldest blocks, kept while messages leave the stream quickly and in order.
//!
//! Removing a message requires its outline: its subject, length and checksum. With these indexes a full stream evicts
//! without reading messages. They are loaded in the background, and until then the message is read.

use std::cell::{Cell, RefCell};
use std::sync::{Arc, OnceLock};

use headwater_core::ids::StreamSeq;
use headwater_core::memory::{Charge, Pool};
use headwater_core::stream::{BlockIndex, Outline};

use super::{Block, StreamStore, index};
use crate::checkpoint::BlockNumber;

/// From this many removals in one tick, loading an index costs less than reading the messages.
const REMOVALS_MIN: u32 = 256;

/// Set when the load has finished, to `None` if the block has no usable index.
type Loading = Arc<OnceLock<Option<Loaded>>>;

struct Loaded {
    index: BlockIndex,
    _charge: Charge,
}

#[derive(Default)]
pub(super) struct Front {
    /// The block that is being emptied, and the next one.
    indexes: RefCell<Vec<(BlockNumber, Loading)>>,
    /// Removals in the current tick.
    removals: Cell<u32>,
}

impl Front {
    /// Drops the indexes if the last tick had no removals, or memory is short.
    pub(super) fn tick(&mut self, is_memory_short: bool) {
        if self.removals.take() == 0 || is_memory_short {
            *self.indexes.get_mut() = Vec::new();
        }
    }
}

impl StreamStore {
    /// The outline of the stream's first message, if its block's index is loaded.
    pub(super) fn front_outline(&self, seq: StreamSeq) -> Option<Outline> {
        let Front { indexes, removals } = &self.front;
        removals.set(removals.get().saturating_add(1));
        let mut indexes = indexes.borrow_mut();
        if indexes.is_empty() && removals.get() < REMOVALS_MIN {
            return None;
        }
        let nth = self.blocks.iter().position(|block| block.messages.is_some_and(|(_, last)| seq <= last))?;
        let current = &self.blocks[nth];
        let (first, last) = current.messages?;
        let is_ending = last.get() - seq.get() < (last.get() - first.get()) / 4;
        let wanted = || self.blocks.range(nth..).take(1 + usize::from(is_ending));
        indexes.retain(|(number, _)| wanted().any(|block| block.number == *number));
        for block in wanted().filter(|block| block.may_have_index) {
            if indexes.iter().all(|(number, _)| *number != block.number) && !self.reader.resources.is_cache_crowded() {
                indexes.push((block.number, self.load_index(block)));
            }
        }
        indexes.iter().find(|(number, _)| *number == current.number)?.1.get()?.as_ref()?.index.outline(seq)
    }

    fn load_index(&self, block: &Block) -> Loading {
        let (disk, dir, stream, extent) =
            (Arc::clone(&self.disk), self.blocks_dir.clone(), self.stream, block.extent());
        let (loading, mut charge) = (Loading::default(), self.reader.resources.budget.charge(Pool::ReadCache));
        let slot = Arc::clone(&loading);
        self.reader.resources.pool.submit(move || {
            let index = index::load_of(&*disk, &dir, stream, extent);
            slot.get_or_init(|| {
                let index = index?;
                charge.set(index.heap_bytes());
                Some(Loaded { index, _charge: charge })
            });
        });
        loading
    }
}
