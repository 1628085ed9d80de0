//! A store's write state: the frames that are not written yet, the flush jobs under way, and how far operations are
//! accepted, stored, synced and persisted. `flush.rs` decides what a job contains.
//!
//! One job writes at a time, one syncs, and one publishes a checkpoint.

use std::collections::VecDeque;
use std::sync::Arc;

use headwater_core::frame::Frame;
use headwater_core::ids::LogIndex;

use super::FramePlace;
use super::job::{FlushError, FlushWant, OpenBlock, SyncMark};
use super::roll::DeferredRolls;
use crate::checkpoint::BlockNumber;
use crate::resources::{FilePermit, IDLE_TICKS};
use crate::wal::Lease;

pub(super) struct Pending {
    pub(super) place: FramePlace,
    pub(super) frame: Frame,
    /// Set if the WAL was asked to write the frame.
    pub(super) lease: Option<Arc<Lease>>,
}

/// How far a job reaches.
#[derive(Debug, Clone, Copy)]
struct JobEnd {
    /// How many of the pending frames it writes.
    frames: usize,
    /// The newest block and its length when the job was taken.
    block: Option<(BlockNumber, u64)>,
    syncs: bool,
}

#[derive(Default)]
pub(super) struct Pipeline {
    /// In the order of their places.
    pub(super) pending: VecDeque<Pending>,
    pub(super) dirty_bytes: u64,
    /// The job that has not yet reported that its frames are written. No other job starts meanwhile.
    writing: Option<JobEnd>,
    /// The job that has reported its write, but not yet its sync. Only jobs that never sync start meanwhile, because of
    /// two concurrent fsyncs on one descriptor only one would see an error (I-6).
    syncing: Option<JobEnd>,
    pub(super) rolls: DeferredRolls,
    /// A job has not yet reported its checkpoint. Jobs without a checkpoint may run meanwhile.
    pub(super) checkpointing: bool,
    pub(super) accepted: Option<LogIndex>,
    pub(super) stored: Option<LogIndex>,
    pub(super) synced: Option<LogIndex>,
    pub(super) persisted: Option<LogIndex>,
    /// The next *sync mark* to write: the synced length of the newest block. An R1 stream records it in the block's
    /// header, so that recovery can tell corruption from a torn tail.
    pub(super) mark: Option<SyncMark>,
    pub(super) write_file: Option<OpenBlock>,
    /// The permit to keep `write_file` open. Without one, each job syncs and closes the newest block's file.
    pub(super) write_permit: Option<FilePermit>,
    /// Whether `write_file` has writes that no fsync covers, counting the one of `syncing`.
    pub(super) has_unsynced_writes: bool,
    /// The node's tick at the last job.
    pub(super) flushed_at: u64,
    pub(super) failure: Option<FlushError>,
}

impl Pipeline {
    /// Accepts operation `index` if it is later than all before, and returns whether it was.
    pub(super) fn accept(&mut self, index: LogIndex) -> bool {
        let is_later = self.accepted < Some(index);
        self.accepted = self.accepted.max(Some(index));
        is_later
    }

    pub(super) fn push(&mut self, pending: Pending) {
        self.dirty_bytes += u64::from(pending.frame.header().len);
        self.pending.push_back(pending);
    }

    /// Operations without bytes are stored as soon as everything before them is.
    pub(super) fn settle(&mut self) {
        if self.pending.is_empty() && self.writing.is_none() {
            self.stored = self.accepted;
        }
    }

    pub(super) fn pending_frame(&self, place: FramePlace) -> Option<&Frame> {
        let found = self.pending.binary_search_by_key(&place, |pending| pending.place).ok()?;
        Some(&self.pending[found].frame)
    }

    pub(super) fn is_writing(&self) -> bool {
        self.writing.is_some()
    }

    pub(super) fn is_syncing(&self) -> bool {
        self.syncing.is_some()
    }

    /// Whether the job that is writing creates this block, if it has no file yet.
    pub(super) fn is_being_written(&self, block: BlockNumber) -> bool {
        self.writing.and_then(|job| job.block).is_some_and(|(newest, _)| block <= newest)
    }

    /// Whether no other job keeps this one out, and it has something to do.
    pub(super) fn may_start(&self, want: FlushWant, is_trim_due: bool) -> bool {
        let is_due = match want {
            FlushWant::Write => !self.pending.is_empty() || is_trim_due,
            FlushWant::Sync => !self.is_syncing() && self.synced != self.accepted,
            FlushWant::Checkpoint => !self.is_syncing() && !self.checkpointing,
        };
        is_due && self.failure.is_none() && !self.is_writing()
    }

    /// A job has taken all pending frames. `block` is the newest block and its length.
    pub(super) fn start(&mut self, want: FlushWant, block: Option<(BlockNumber, u64)>, now: u64) {
        self.writing = Some(JobEnd { frames: self.pending.len(), block, syncs: want != FlushWant::Write });
        self.flushed_at = now;
        self.checkpointing |= want == FlushWant::Checkpoint;
    }

    /// Passes the frames that the job has written to `on_written`. Returns the `block` that it was started with.
    pub(super) fn complete_write(
        &mut self,
        stored: Option<LogIndex>,
        file: Option<OpenBlock>,
        mut on_written: impl FnMut(FramePlace, Frame),
    ) -> Option<(BlockNumber, u64)> {
        let end = self.writing.take()?;
        self.has_unsynced_writes = file.is_some() && !end.syncs;
        self.write_file = file;
        self.stored = stored;
        for Pending { place, frame, .. } in self.pending.drain(..end.frames) {
            self.dirty_bytes -= frame.bytes().len() as u64;
            on_written(place, frame);
        }
        if end.syncs {
            self.syncing = Some(end);
        }
        self.settle();
        end.block
    }

    pub(super) fn complete_sync(&mut self, synced: Option<LogIndex>) {
        let Some(end) = self.syncing.take() else { return };
        self.synced = synced;
        if let Some((block, synced_bytes)) = end.block {
            let ticket = self.mark.filter(|mark| mark.block == block).map_or(1, |mark| mark.ticket + 1);
            self.mark = Some(SyncMark { block, synced_bytes, ticket });
        }
    }

    pub(super) fn is_idle(&self, now: u64) -> bool {
        self.writing.is_none() && self.syncing.is_none() && now >= self.flushed_at + IDLE_TICKS
    }

    /// Frees what an idle store does not need.
    pub(super) fn release(&mut self) {
        self.pending.shrink_to(2 * self.pending.len());
        // Keep the file open until it is synced: the kernel may forget a writeback error of a file that nobody has
        // open, and a later sync would then succeed without the data (I-6).
        if !self.has_unsynced_writes {
            (self.write_file, self.write_permit) = (None, None);
        }
    }
}
