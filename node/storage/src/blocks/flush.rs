//! Issues a store's flush jobs and takes their results.
//!
//! A job keeps the others out until its sync has ended (`pipeline.rs`), unless it *overlaps* (see `job.rs`), which it
//! may if acknowledgements do not wait for that sync.

use std::sync::Arc;

use headwater_core::format_level::FormatLevel;
use headwater_core::frame::{Frame, FrameKind};
use headwater_core::ids::LogIndex;
use headwater_core::replica::ack_gate::Need;
use headwater_core::stream::Live;

use super::format::HEADER_PAGE;
use super::indexer::Indexer;
use super::job::{Extent, FlushDone, FlushJob, FlushStage, FlushWant, OpenBlock};
use super::pipeline::Pending;
use super::rewrite::Rewrite;
use super::roll::{DEFERRED_MAX, Deferral};
use super::{Block, StoreLog, StreamStore};
use crate::checkpoint::{BlockExtent, BlockNumber, Checkpoint, CheckpointImage};
use crate::disk::UNCACHED_BYTES_MIN;

/// A closed block, and its indexer if the store still has that.
type ToIndex = (BlockExtent, Option<Indexer>);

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
        self.pipeline.is_writing()
    }

    /// Whether a job has yet to report its sync, so that only a [`FlushWant::Write`] can start.
    #[doc(hidden)]
    #[must_use]
    pub fn is_syncing(&self) -> bool {
        self.pipeline.is_syncing()
    }

    /// Packs the pending frames into a job for the flusher. `None` if there is nothing to do, the previous job has not
    /// stored its frames yet, this one needs an fsync while another is syncing, or the store has failed. For
    /// [`FlushWant::Checkpoint`], also `None` while another checkpoint is under way, and `state` must be the stream's
    /// image and live messages after exactly the frames pushed so far.
    pub fn take_job(&mut self, want: FlushWant, state: Option<(CheckpointImage, &dyn Live)>) -> Option<FlushJob> {
        let sync = want != FlushWant::Write;
        if !self.pipeline.may_start(want, self.is_trim_due()) {
            return None;
        }
        let (image, live) = state.filter(|_| want == FlushWant::Checkpoint).unzip();
        if let Some(image) = &image {
            self.advance(image.applied.index);
            assert_eq!(self.pipeline.accepted, Some(image.applied.index), "the image is the state after the last push");
        } else if want == FlushWant::Checkpoint {
            return None;
        }
        let rewrite = live.and_then(|live| self.sweep(live));
        self.pipeline.write_permit = self.pipeline.write_permit.take().or_else(|| self.reader.resources.files.permit());
        let may_overlap =
            self.ack_need < Need::StoreSynced && self.pipeline.write_permit.is_some() && !self.has_recall();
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
        let mark = self.pipeline.mark.filter(|mark| own && sync && Some(mark.block) == newest);
        let block = self.blocks.back().map(|block| (block.number, block.len));
        self.pipeline.start(want, block, self.reader.resources.now());
        let was_read = self.read_state.was_read();
        self.read_state.note_written(self.pipeline.dirty_bytes);
        // A trim can wait for the file system's journal, so it stays out of urgent writes.
        let only_trims = self.pipeline.pending.is_empty() && self.is_trim_due();
        let is_write_urgent = overlaps && (own || self.ack_need == Need::Stored) && !only_trims;
        let may_bypass_cache = !own && !is_write_urgent && want != FlushWant::Sync && !was_read;
        let background = (!own && want == FlushWant::Checkpoint) || self.has_recall();
        Some(FlushJob {
            is_uncached: may_bypass_cache && self.pipeline.dirty_bytes >= UNCACHED_BYTES_MIN as u64,
            stream: self.stream,
            blocks_dir: self.blocks_dir.clone(),
            stream_dir: self.dir.clone(),
            recall: self.take_recall(),
            unlinked: self.unlinked_lease(),
            trims: !is_write_urgent && self.take_trim(),
            extents,
            capture: None,
            newest,
            file: self.pipeline.write_file.clone(),
            keeps_file: self.pipeline.write_permit.is_some(),
            rolls: self.pipeline.rolls.clone(),
            sync,
            overlaps,
            is_write_urgent,
            mark,
            upto: self.pipeline.accepted,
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
        if !resources.allows(FormatLevel::UNSYNCED_ROLLS) || self.pipeline.rolls.len() + new > deferred_max {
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
        for Pending { place, frame, lease } in &self.pipeline.pending {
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
                    self.pipeline.complete_sync(stored);
                }
            }
            FlushStage::Persisted { persisted, removed, rewritten } => {
                self.pipeline.checkpointing = false;
                self.pipeline.persisted = Some(persisted);
                self.reclaimed(&removed, rewritten);
                self.blocks.iter_mut().for_each(|block| block.may_have_index = block.indexed);
                self.list_closed();
            }
            FlushStage::Failed(error) => {
                // The store's other jobs still report, so they stay in the pipeline.
                self.pipeline.checkpointing = false;
                self.pipeline.failure.get_or_insert(error);
            }
        }
    }

    fn complete_write(&mut self, stored: Option<LogIndex>, file: Option<OpenBlock>) {
        let keep = |place, frame: Frame| {
            if frame.header().kind == FrameKind::Messages {
                self.reader.keep_written(place, frame);
            }
        };
        let Some((number, len)) = self.pipeline.complete_write(stored, file, keep) else { return };
        let up_to_end = self.blocks.iter_mut().rev().skip_while(|block| block.number > number);
        for block in up_to_end.take_while(|block| block.number == number || block.written < block.len) {
            block.written = if block.number < number { block.len } else { len };
        }
    }
}
