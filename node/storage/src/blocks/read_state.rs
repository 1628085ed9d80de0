//! What a store remembers from one read to the next: the frame in use, recent misses, and the errors that it has found.
//! `read.rs` decides what to read.
//!
//! Reads take `&self`, so all of this is in cells. Only the data thread uses it; the pool shares `reader.rs`.

use std::cell::{Cell, Ref, RefCell};
use std::collections::BTreeMap;

use headwater_core::ids::{StreamSeq, Timestamp};
use headwater_core::stream::BlockIndex;

use super::damage::Hole;
use super::reader::Loaded;
use super::scans::Scans;
use super::{FramePlace, IndexedFrame};
use crate::checkpoint::BlockNumber;
use crate::envelope::FileError;

/// For each byte that is read, this many are written through the page cache, up to a limit.
const CACHED_PER_READ_BYTE: u64 = 16;
const CACHED_BYTES_MAX: u64 = 256 << 20;

#[derive(Default)]
pub(super) struct ReadState {
    /// The frame or single record used last, which is found again without a search or a lock.
    pub(super) current: RefCell<Option<Loaded>>,
    pub(super) scans: RefCell<Scans>,
    /// The count of finished pool reads at the first cache miss that has no [`PendingRead`](super::PendingRead) yet.
    pub(super) missed_after: Cell<Option<u64>>,
    /// The message whose read has just failed for a reason that may pass.
    pub(super) failed_for_now: Cell<Option<StreamSeq>>,
    /// The time of the first message, if that is so large that no `STREAM.INFO` should read it again.
    pub(super) first_time: Cell<Option<(StreamSeq, Timestamp)>>,
    /// How many more bytes are written through the page cache, because messages have been read recently.
    cached_bytes: Cell<u64>,
    /// Debug builds only: the start and end of the frames that `is_ready` was asked about.
    announced: RefCell<BTreeMap<StreamSeq, u64>>,
    damage: RefCell<Option<FileError>>,
    /// The last frame that was found to be corrupt.
    hole: RefCell<Option<Hole>>,
    /// The index of the block with that frame, which still describes the unreadable messages. One that could not be
    /// loaded is tried again after a tick.
    outlines: RefCell<Option<(BlockNumber, Option<BlockIndex>)>>,
}

impl ReadState {
    /// Drops the frames that it holds, and lets an index that could not be loaded be tried again.
    pub(super) fn tick(&mut self) {
        self.current.take();
        self.hole.get_mut().take_if(|hole| !hole.intact.is_empty());
        self.outlines.get_mut().take_if(|(_, index)| index.is_none());
    }

    pub(super) fn note_read(&self, bytes: u64) {
        self.cached_bytes.set((self.cached_bytes.get() + CACHED_PER_READ_BYTE * bytes).min(CACHED_BYTES_MAX));
    }

    pub(super) fn note_written(&self, bytes: u64) {
        self.cached_bytes.set(self.cached_bytes.get().saturating_sub(bytes));
    }

    /// Whether messages have been read so recently that new ones should go through the page cache.
    pub(super) fn was_read(&self) -> bool {
        self.cached_bytes.get() > 0
    }

    pub(super) fn announce(&self, frame: &IndexedFrame) {
        // Compaction splits frames, so ranges overlap and must not shrink.
        let mut announced = self.announced.borrow_mut();
        let end = announced.entry(frame.base_seq).or_default();
        *end = (frame.base_seq.get() + u64::from(frame.count)).max(*end);
    }

    pub(super) fn is_announced(&self, seq: StreamSeq) -> bool {
        self.announced.borrow().range(..=seq).rev().any(|(_, end)| seq.get() < *end)
    }

    /// Keeps the first error until it is taken.
    pub(super) fn report(&self, error: FileError) {
        self.damage.borrow_mut().get_or_insert(error);
    }

    pub(super) fn take_damage(&self) -> Option<FileError> {
        self.damage.take()
    }

    pub(super) fn set_hole(&self, hole: Hole) {
        self.hole.replace(Some(hole));
    }

    /// The frame at `place`, if it is the last that was found to be corrupt.
    pub(super) fn hole_at(&self, place: FramePlace) -> Option<Ref<'_, Hole>> {
        Ref::filter_map(self.hole.borrow(), |hole| hole.as_ref().filter(|hole| hole.place == place)).ok()
    }

    /// Calls `read` with the index of a block, which is loaded unless it was the last one asked for.
    pub(super) fn with_index<T>(
        &self,
        block: BlockNumber,
        load: impl FnOnce() -> Option<BlockIndex>,
        read: impl FnOnce(Option<&BlockIndex>) -> T,
    ) -> T {
        let mut outlines = self.outlines.borrow_mut();
        if outlines.as_ref().is_none_or(|(known, _)| *known != block) {
            *outlines = Some((block, load()));
        }
        read(outlines.as_ref().and_then(|(_, index)| index.as_ref()))
    }
}
