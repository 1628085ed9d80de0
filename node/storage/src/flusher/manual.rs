//! A flusher without threads, for simulations.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use super::{
    Flusher, Lanes, SyncLanes, Work, checkpoint_job, commit_round, publish_checkpoint, send, sync_jobs, write_job,
    write_jobs,
};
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

/// A round of the commit lane or the checkpoint lane that has made its writes. Other lanes may run before it syncs.
#[doc(hidden)]
pub struct Round {
    disk: Arc<dyn Disk>,
    to_sync: Vec<Work>,
    to_publish: Vec<Work>,
    publisher: Publisher,
}

enum Publisher {
    NextLane(Sender<Work>),
    ThisLane(Wal),
}

impl Round {
    /// Syncs the blocks, and reports that.
    pub fn sync(&mut self) {
        sync_jobs(&*self.disk, std::mem::take(&mut self.to_sync), |work| self.to_publish.push(work));
    }

    /// Deals with the checkpoints, after [`sync`](Self::sync).
    pub fn finish(self) {
        for work in self.to_publish {
            match &self.publisher {
                Publisher::NextLane(lane) => send(lane, work),
                Publisher::ThisLane(wal) => drive_during(|| publish_checkpoint(&*self.disk, wal, work)),
            }
        }
    }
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

    /// Begins a round of the commit lane. `None` if it has nothing to sync.
    #[doc(hidden)]
    pub fn begin_commit(&self) -> Option<Round> {
        let to_sync = Some(write_jobs(&*self.disk, self.commit_queue.try_iter())).filter(|jobs| !jobs.is_empty())?;
        let publisher = Publisher::NextLane(self.next.checkpoint.clone());
        Some(Round { disk: Arc::clone(&self.disk), to_sync, to_publish: Vec::new(), publisher })
    }

    /// Begins one job of the checkpoint lane, if there is one.
    #[doc(hidden)]
    pub fn begin_checkpoint(&self) -> Option<Round> {
        let work = self.checkpoint_queue.try_recv().ok()?;
        let (to_sync, to_publish) = if work.0.background {
            (drive_during(|| write_jobs(&*self.disk, [work])), Vec::new())
        } else {
            (Vec::new(), vec![work])
        };
        let publisher = Publisher::ThisLane(self.wal.clone());
        Some(Round { disk: Arc::clone(&self.disk), to_sync, to_publish, publisher })
    }

    /// Runs one job of the checkpoint lane. Returns whether there was one.
    pub fn step_checkpoint(&self) -> bool {
        let work = self.checkpoint_queue.try_recv();
        work.map(|work| drive_during(|| checkpoint_job(&*self.disk, &self.wal, work))).is_ok()
    }
}
