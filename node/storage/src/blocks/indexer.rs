//! Builds a block's index while the block is written, so that a busy stream never reads its blocks back.
//!
//! The index is held in memory until a checkpoint covers the block. If memory is short or the block fills slowly, the
//! partial index is dropped, and the checkpoint reads the block instead.

use std::sync::Arc;

use headwater_core::frame::Frame;
use headwater_core::ids::StreamId;
use headwater_core::memory::{Charge, Pool};
use headwater_core::stream::{BlockIndex, BlockIndexBuilder};
use parking_lot::Mutex;

use super::format::HEADER_PAGE;
use crate::checkpoint::BlockExtent;
use crate::resources::Resources;

/// A block that takes longer than this to fill is cheap to read back.
const FILL_TICKS_MAX: u64 = 20;

/// Shared by a block and the jobs that write it. Only jobs lock it.
#[derive(Clone, derive_more::Debug)]
#[debug("Indexer {{ .. }}")]
pub(crate) struct Indexer {
    building: Arc<Mutex<Option<Building>>>,
    resources: Arc<Resources>,
    begun_at: u64,
}

struct Building {
    builder: BlockIndexBuilder,
    /// Bytes of the block that it covers.
    end: u64,
    charge: Charge,
}

impl Indexer {
    /// For a block without frames.
    pub(super) fn new(stream: StreamId, block: u64, resources: &Arc<Resources>) -> Self {
        let (builder, charge) = (BlockIndexBuilder::new(stream, block), resources.budget.charge(Pool::ReadCache));
        let building = Arc::new(Mutex::new(Some(Building { builder, end: HEADER_PAGE, charge })));
        Self { building, resources: Arc::clone(resources), begun_at: resources.now() }
    }

    pub(super) fn is_overdue(&self) -> bool {
        self.resources.now() > self.begun_at + FILL_TICKS_MAX
    }

    /// Adds frames that are written from `offset` on. Returns whether the index is still being built.
    pub(super) fn add(&self, offset: u64, frames: &[Frame]) -> bool {
        let mut building = self.building.lock();
        building.take_if(|building| building.end != offset);
        let Some(Building { builder, end, charge }) = &mut *building else { return false };
        for frame in frames {
            builder.add(*end as u32, frame);
            *end += frame.bytes().len() as u64;
        }
        charge.set(builder.heap_bytes());
        // Read caches may fill the pool because they can be evicted. An index cannot, so it is dropped at half.
        building.take_if(|_| self.resources.is_cache_crowded()).is_none()
    }

    /// The index, if it covers exactly `extent`.
    pub(super) fn finish(&self, extent: BlockExtent) -> Option<BlockIndex> {
        let building = self.building.lock().take().filter(|building| building.end == extent.valid_bytes)?;
        building.builder.finish(extent.valid_bytes)
    }
}
