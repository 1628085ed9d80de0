//! A flusher without threads, for simulations.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use super::{Flusher, Work, checkpoint_job, commit_round};
use crate::disk::Disk;
use crate::wal::{Wal, drive_during};

/// The lanes of a [`Flusher::manual`].
pub struct ManualLanes {
    disk: Arc<dyn Disk>,
    wal: Wal,
    commit_queue: Receiver<Work>,
    checkpoint_queue: Receiver<Work>,
    forward: Sender<Work>,
}

impl Flusher {
    /// A flusher whose jobs run only when the caller steps its lanes. `wal` must be inline.
    #[must_use]
    pub fn manual(disk: Arc<dyn Disk>, wal: Wal) -> (Self, ManualLanes) {
        let (commit, commit_queue) = channel();
        let (checkpoint, checkpoint_queue) = channel();
        let lanes = ManualLanes { disk, wal, commit_queue, checkpoint_queue, forward: checkpoint.clone() };
        (
            Self {
                bulk: Some(commit.clone()),
                commit: Some(commit),
                checkpoint: Some(checkpoint),
                handles: Vec::new(),
            },
            lanes,
        )
    }
}

impl ManualLanes {
    /// Whether a job makes the commit lane wait for an fsync.
    #[must_use]
    pub fn syncs_on_commit_lane(job: &crate::blocks::FlushJob) -> bool {
        job.sync && !job.background
    }

    /// Runs one round of the commit lane. Returns whether there was work.
    pub fn step_commit(&self) -> bool {
        let first = self.commit_queue.try_recv();
        first.map(|first| commit_round(&*self.disk, first, &self.commit_queue, &self.forward)).is_ok()
    }

    /// Runs one job of the checkpoint lane. Returns whether there was one.
    pub fn step_checkpoint(&self) -> bool {
        let work = self.checkpoint_queue.try_recv();
        work.map(|work| drive_during(|| checkpoint_job(&*self.disk, &self.wal, work))).is_ok()
    }
}
