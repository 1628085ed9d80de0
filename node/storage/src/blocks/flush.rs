//! Issues a store's flush jobs and takes their results.
//!
//! One job writes at a time, one syncs, and one publishes a checkpoint. A job keeps the others out until its sync has
//! ended, unless it *overlaps* (see `job.rs`), which it may if acknowledgements do not wait for that sync.

use std::sync::Arc;

use headwater_core::format_level::FormatLevel;
use headwater_core::frame::FrameKind;
use headwater_core::ids::LogIndex;
use headwater_core::replica::ack_gate::Need;
use headwater_core::stream::Live;

use super::format::HEADER_PAGE;
use super::indexer::Indexer;
use super::job::{Extent, FlushDone, FlushJob, FlushStage, FlushWant, OpenBlock, SyncMark};
use super::rewrite::Rewrite;
use super::roll::{DEFERRED_MAX, Deferral};
use super::{Block, Pending, StoreLog, StreamStore};
use crate::checkpoint::{BlockExtent, BlockNumber, Checkpoint, CheckpointImage};
use crate::disk::UNCACHED_BYTES_MIN;

/// A closed block, and its indexer if the store still has that.
type ToIndex = (BlockExtent, Option<Indexer>);

/// How far a job reaches.
#[derive(Debug, Clone, Copy)]
pub(super) struct JobEnd {
    /// How many of the pending frames it writes.
    frames: usize,
    /// The newest block and its length when the job was taken.
    block: Option<(BlockNumber, u64)>,
    syncs: bool,
}

impl StreamStore {
    /// Says how durable acknowledgements need the frames to be. Unless that is synced, which is the default, the next
    /// jobs may report [`FlushStage::Stored`] both before and after their sync.
    #[doc(hidden)]
    pub fn set_ack_need(&mut self, need: Need) {
        self.ack_need = need;
    }

    /// Whether a job has yet to report its write, so that no other can start.
    #[doc(hidden)]
    #[must_use]
    pub fn is_writing(&self) -> bool {
        self.writing.is_some()
    }

    /// Whether the job that is writing creates this block, if it has no file yet.
    pub(super) fn is_being_written(&self, block: BlockNumber) -> bool {
        self.writing.and_then(|job| job.block).is_some_and(|(newest, _)| block <= newest)
    }

    /// Whether a job has yet to report its sync, so that only a [`FlushWant::Write`] can start.
    #[doc(hidden)]
    #[must_use]
    pub fn is_syncing(&self) -> bool {
        self.syncing.is_some()
    }

    /// Packs the pending frames into a job for the flusher. `None` if there is nothing to do, the previous job has not
    /// stored its frames yet, this one needs an fsync while another is syncing, or the store has failed. For
    /// [`FlushWant::Checkpoint`], also `None` while another checkpoint is under way, and `state` must be the stream's
    /// image and live messages after exactly the frames pushed so far.
    pub fn take_job(&mut self, want: FlushWant, state: Option<(CheckpointImage, &dyn Live)>) -> Option<FlushJob> {
        let sync = want != FlushWant::Write;
        if self.failure.is_some() || self.is_writing() || (sync && self.is_syncing()) {
            return None;
        }
        let (image, live) = state.filter(|_| want == FlushWant::Checkpoint).unzip();
        match want {
            FlushWant::Write if self.pending.is_empty() && !self.is_trim_due() => return None,
            FlushWant::Sync if self.synced == self.accepted => return None,
            FlushWant::Checkpoint if self.checkpointing => return None,
            _ => {}
        }
        if let Some(image) = &image {
            self.advance(image.applied.index);
            assert_eq!(self.accepted, Some(image.applied.index), "the image is the state after the last push");
        } else if want == FlushWant::Checkpoint {
            return None;
        }
        let rewrite = live.and_then(|live| self.sweep(live));
        self.write_permit = self.write_permit.take().or_else(|| self.reader.resources.files.permit());
        let may_overlap = self.ack_need < Need::StoreSynced && self.write_permit.is_some() && !self.has_recall();
        let deferrals = if may_overlap { self.deferrals() } else { None };
        let overlaps = deferrals.is_some();
        if self.is_syncing() && !overlaps {
            return None;
        }
        let covers = image.is_some();
        let dead = self.blocks.iter().filter(|block| covers && block.dead).map(|block| block.number).collect();
        let log = image.as_ref().filter(|_| self.options.log == StoreLog::Wal).map(|image| image.group);
        let checkpoint = image.map(|state| Checkpoint {
            stream: self.stream,
            state: CheckpointImage { snapshot: self.save_erasures().unwrap_or(state.snapshot), ..state },
            blocks: self.blocks.iter().filter(|block| !block.dead).map(Block::extent).collect(),
        });
        let mut extents = self.extents();
        for (extent, deferral) in extents.iter_mut().filter(|extent| extent.create).zip(deferrals.unwrap_or_default()) {
            extent.deferral = Some(deferral);
        }
        let (newly_closed, closed) =
            checkpoint.as_ref().map(|checkpoint| self.take_closed(checkpoint)).unwrap_or_default();
        let rewritten = rewrite.as_ref().map_or_else(Vec::new, Rewrite::blocks);
        let summarize = live.and_then(|live| self.next_summary(live, &rewritten));
        let own = self.options.log == StoreLog::Own;
        let newest = self.blocks.iter().rev().find(|block| block.written > 0).map(|block| block.number);
        // The mark states only what is already synced, so it is true whichever of this job's writes survive a crash.
        let mark = self.mark.filter(|mark| own && sync && Some(mark.block) == newest);
        let block = self.blocks.back().map(|block| (block.number, block.len));
        self.writing = Some(JobEnd { frames: self.pending.len(), block, syncs: sync });
        self.flushed_at = self.reader.resources.now();
        self.checkpointing |= checkpoint.is_some();
        let was_read = self.cached_bytes.replace(self.cached_bytes.get().saturating_sub(self.dirty_bytes)) > 0;
        // A trim can wait for the file system's journal, so it stays out of urgent writes.
        let only_trims = self.pending.is_empty() && self.is_trim_due();
        let is_write_urgent = overlaps && (own || self.ack_need == Need::Stored) && !only_trims;
        let may_bypass_cache = !own && !is_write_urgent && want != FlushWant::Sync && !was_read;
        let background = (!own && want == FlushWant::Checkpoint) || self.has_recall();
        Some(FlushJob {
            is_uncached: may_bypass_cache && self.dirty_bytes >= UNCACHED_BYTES_MIN as u64,
            stream: self.stream,
            blocks_dir: self.blocks_dir.clone(),
            stream_dir: self.dir.clone(),
            recall: self.take_recall(),
            unlinked: self.unlinked_lease(),
            trims: !is_write_urgent && self.take_trim(),
            extents,
            capture: None,
            newest,
            file: self.write_file.clone(),
            keeps_file: self.write_permit.is_some(),
            rolls: self.rolls.clone(),
            sync,
            overlaps,
            is_write_urgent,
            mark,
            upto: self.accepted,
            checkpoint,
            newly_closed,
            closed,
            rewrite,
            dead,
            summarize,
            log,
            background,
        })
    }

    /// One for each block that the next job creates. `None` if that job must wait for the fsyncs of its rolls.
    fn deferrals(&self) -> Option<Vec<Deferral>> {
        let resources = &self.reader.resources;
        let new = self.blocks.iter().rev().take_while(|block| block.written == 0).count();
        if new == 0 {
            return Some(Vec::new());
        }
        let (old, is_replayed) = (self.blocks.len() - new, self.options.log == StoreLog::Own);
        // An R1 stream gets its first block when it is created, and its recovery starts from that.
        if old == 0 && is_replayed {
            return None;
        }
        // A deferral takes a file permit until the store syncs, which slow streams do rarely.
        if old == 0 && self.ack_need != Need::Stored && resources.files.are_permits_scarce() {
            return None;
        }
        // After a crash, an R1 stream holds all frames beyond its checkpoint in memory, and each roll adds a block.
        let replayable = resources.budget.limit() / 4 / self.options.block_bytes_max;
        let deferred_max = if is_replayed { replayable.clamp(1, DEFERRED_MAX as u64) as usize } else { DEFERRED_MAX };
        if !resources.allows(FormatLevel::UNSYNCED_ROLLS) || self.rolls.len() + new > deferred_max {
            return None;
        }
        let defer = |nth: usize| {
            let previous_len = nth.checked_sub(1).map_or(0, |previous| self.blocks[previous].len);
            Some(Deferral { previous_len, permit: resources.files.permit()? })
        };
        (old..self.blocks.len()).map(defer).collect()
    }

    /// The blocks that no earlier checkpoint lists as closed, and the closed blocks whose indexes the job of this
    /// checkpoint writes.
    fn take_closed(&mut self, checkpoint: &Checkpoint) -> (Vec<BlockNumber>, Vec<ToIndex>) {
        let newest = checkpoint.blocks.last().map(|extent| extent.block);
        let unindexed = self.closed.take_unindexed().into_iter().filter(|extent| checkpoint.blocks.contains(extent));
        let mut closed: Vec<_> = unindexed.map(|extent| (extent, None)).collect();
        let mut newly_closed = Vec::new();
        for block in self.blocks.iter_mut().filter(|block| !block.dead && !block.indexed) {
            if newest.is_some_and(|newest| block.number < newest) {
                newly_closed.push(block.number);
                block.indexed = true;
                let indexer = block.indexer.take();
                // Compaction writes its own index.
                if !block.compaction_due {
                    closed.push((block.extent(), indexer));
                }
            }
        }
        (newly_closed, closed)
    }

    fn extents(&self) -> Vec<Extent> {
        let mut extents: Vec<Extent> = Vec::new();
        for Pending { place, frame, lease } in &self.pending {
            let last = extents.last_mut().filter(|extent| extent.block == place.block);
            let is_same_lease = |last: &Extent| last.lease.as_ref().map(Arc::as_ptr) == lease.as_ref().map(Arc::as_ptr);
            match last {
                Some(last) if is_same_lease(last) => last.frames.push(frame.clone()),
                _ => {
                    let create = last.is_none() && self.block(place.block).is_some_and(|block| block.written == 0);
                    extents.push(Extent {
                        block: place.block,
                        offset: u64::from(place.offset),
                        create,
                        deferral: None,
                        created_from: create.then(|| self.lease_of_new(place.block)).flatten(),
                        frames: vec![frame.clone()],
                        lease: lease.clone(),
                        indexer: self.block(place.block).and_then(|block| block.indexer.clone()),
                    });
                }
            }
        }
        if let Some(empty) = self.blocks.back().filter(|block| block.written == 0 && block.len == HEADER_PAGE) {
            extents.push(Extent {
                block: empty.number,
                offset: HEADER_PAGE,
                create: true,
                deferral: None,
                created_from: self.lease_of_new(empty.number),
                frames: Vec::new(),
                lease: None,
                indexer: None,
            });
        }
        extents
    }

    /// Takes the result of a job's stage.
    pub fn complete(&mut self, done: FlushDone) {
        match done.stage {
            FlushStage::Stored { stored, synced, file } => {
                // While a job syncs, no other reports a sync.
                let is_second_report = synced && self.is_syncing();
                if !is_second_report {
                    self.complete_write(stored, file);
                }
                if synced {
                    self.complete_sync(stored);
                }
            }
            FlushStage::Persisted { persisted, removed, rewritten } => {
                self.checkpointing = false;
                self.persisted = Some(persisted);
                self.reclaimed(&removed, rewritten);
                self.blocks.iter_mut().for_each(|block| block.may_have_index = block.indexed);
                self.list_closed();
            }
            FlushStage::Failed(error) => {
                // The store's other jobs still report, so `writing` and `syncing` stay as they are.
                self.checkpointing = false;
                self.failure.get_or_insert(error);
            }
        }
    }

    fn complete_write(&mut self, stored: Option<LogIndex>, file: Option<OpenBlock>) {
        let Some(end) = self.writing.take() else { return };
        self.has_unsynced_writes = file.is_some() && !end.syncs;
        self.write_file = file;
        self.stored = stored;
        for Pending { place, frame, .. } in self.pending.drain(..end.frames) {
            self.dirty_bytes -= frame.bytes().len() as u64;
            if frame.header().kind == FrameKind::Messages {
                self.reader.keep_written(place, frame);
            }
        }
        if let Some((number, len)) = end.block {
            let up_to_end = self.blocks.iter_mut().rev().skip_while(|block| block.number > number);
            for block in up_to_end.take_while(|block| block.number == number || block.written < block.len) {
                block.written = if block.number < number { block.len } else { len };
            }
        }
        if end.syncs {
            self.syncing = Some(end);
        }
        self.settle();
    }

    fn complete_sync(&mut self, synced: Option<LogIndex>) {
        let Some(end) = self.syncing.take() else { return };
        self.synced = synced;
        if let Some((block, synced_bytes)) = end.block {
            let ticket = self.mark.filter(|mark| mark.block == block).map_or(1, |mark| mark.ticket + 1);
            self.mark = Some(SyncMark { block, synced_bytes, ticket });
        }
    }
}
