//! A flusher without threads, for simulations.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};

use super::{Flusher, Lanes, SyncLanes, Work, checkpoint_job, commit_round, write_job};
use crate::disk::Disk;
use crate::wal::{Wal, drive_during};

/// The lanes of a [`Flusher::manual`].
pub struct ManualLanes {
    disk: Arc<dyn Disk>,
    wal: Wal,
    /// Of the write lane and the bulk lane.
    write_queue: Receiver<Work>,
    commit_queue: Receiver<Work>,
    checkpoint_queue: Receiver<Work>,
    next: SyncLanes,
}

impl Flusher {
    /// A flusher whose jobs run only when the caller steps its lanes. `wal` must be inline.
    #[must_use]
    pub fn manual(disk: Arc<dyn Disk>, wal: Wal) -> (Self, ManualLanes) {
        let [(write, write_queue), (commit, commit_queue), (checkpoint, checkpoint_queue)] =
            std::array::from_fn(|_| channel());
        let sync = SyncLanes { commit, checkpoint };
        let lanes = ManualLanes { disk, wal, write_queue, commit_queue, checkpoint_queue, next: sync.clone() };
        (Self { lanes: Some(Lanes { bulk: write.clone(), write, sync }), handles: Vec::new() }, lanes)
    }
}

impl ManualLanes {
    /// Whether a job makes the commit lane wait for an fsync.
    #[must_use]
    pub fn syncs_on_commit_lane(job: &crate::blocks::FlushJob) -> bool {
        job.sync && !job.background
    }

    /// Runs the queued jobs of the write lane and the bulk lane. Returns whether there were any.
    #[doc(hidden)]
    pub fn step_write(&self) -> bool {
        self.write_queue.try_iter().map(|work| write_job(&*self.disk, work, &self.next)).count() > 0
    }

    /// Runs the queued writes, and then one round of the commit lane. Returns whether there was work.
    pub fn step_commit(&self) -> bool {
        let has_written = self.step_write();
        let first = self.commit_queue.try_recv();
        first.map(|first| commit_round(&*self.disk, first, &self.commit_queue, &self.next.checkpoint)).is_ok()
            || has_written
    }

    /// Runs one job of the checkpoint lane. Returns whether there was one.
    pub fn step_checkpoint(&self) -> bool {
        let work = self.checkpoint_queue.try_recv();
        work.map(|work| drive_during(|| checkpoint_job(&*self.disk, &self.wal, work))).is_ok()
    }
}
