//! The flusher: carries out flush jobs, away from the data thread.
//!
//! It has three threads, called lanes, so that slow jobs do not delay urgent ones. The *commit* lane takes jobs that a
//! publisher may wait for: it gathers the queued jobs of all streams, writes them, syncs each file once, and reports.
//! The *checkpoint* lane takes background work: checkpoints, which first wait for the WAL to be synced, and the extents
//! in the checkpoint jobs of replicated streams. The *bulk* lane writes extents that bypass the page cache and
//! therefore wait for the device.
//!
//! An *extent* is a run of frames for one block, and `blocks/job.rs` has the steps of a job. The lanes cannot reorder a
//! stream's writes, because its store issues the next job only after the last one has stored its frames.

#[cfg(feature = "sim")]
mod manual;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{self, JoinHandle};

use headwater_core::ids::{GroupId, LogIndex};

#[cfg(feature = "sim")]
pub use self::manual::ManualLanes;
use crate::blocks::{FlushDone, FlushError, FlushJob, FlushStage};
use crate::disk::Disk;
use crate::wal::{Wal, WalFailure, wait_for};

/// How far the checkpoint lane's priority is lowered; see nice(2). Little of its work is urgent, and it comes in
/// bursts, such as indexing a full block.
const CHECKPOINT_NICE: i32 = 5;

/// Called on a flusher thread, once per stage.
pub type FlushCallback = Box<dyn FnMut(FlushDone) + Send>;
/// A job and its callback.
type Work = (Box<FlushJob>, FlushCallback);

/// The lanes. Dropping it finishes what was submitted and ends the threads.
///
/// The queues need no bound of their own, because each replica has at most `JOBS_MAX` jobs outstanding
/// (`node/replica/src/machine/flush.rs`).
pub struct Flusher {
    commit: Option<Sender<Work>>,
    checkpoint: Option<Sender<Work>>,
    bulk: Option<Sender<Work>>,
    handles: Vec<JoinHandle<()>>,
}

impl Flusher {
    /// Starts the lanes. `wal` is synced before each checkpoint of a replicated stream.
    ///
    /// # Errors
    /// If a thread cannot be started.
    pub fn start(disk: Arc<dyn Disk>, wal: Wal) -> io::Result<Self> {
        let (commit, commit_queue) = channel();
        let (checkpoint, checkpoint_queue) = channel();
        let (bulk, bulk_queue) = channel();
        let start_lane = |name: &str, queue: Receiver<Work>| {
            let (disk, forward) = (Arc::clone(&disk), checkpoint.clone());
            thread::Builder::new().name(name.into()).spawn(move || run_commit(disk.as_ref(), &queue, &forward))
        };
        let handles = vec![
            start_lane("flush-commit", commit_queue)?,
            start_lane("flush-bulk", bulk_queue)?,
            thread::Builder::new()
                .name("flush-checkpt".into())
                .spawn(move || run_checkpoint(disk.as_ref(), &wal, &checkpoint_queue))?,
        ];
        Ok(Self { commit: Some(commit), checkpoint: Some(checkpoint), bulk: Some(bulk), handles })
    }

    /// Queues a job. Never waits.
    pub fn submit(&self, job: FlushJob, done: FlushCallback) {
        let lane = match job {
            FlushJob { background: true, .. } => &self.checkpoint,
            FlushJob { is_uncached: true, .. } => &self.bulk,
            _ => &self.commit,
        };
        send(lane, (Box::new(job), done));
    }
}

fn send(lane: &Option<Sender<Work>>, work: Work) {
    let Some(lane) = lane else { return };
    if let Err(unsent) = lane.send(work) {
        // The lane's thread has exited, which only a panic in a callback causes. Fail the job, so that its caller does
        // not wait forever.
        refuse(unsent.0);
    }
}

fn refuse((job, mut done): Work) {
    let error =
        FlushError::Io { op: "flush", path: PathBuf::new(), passes: false, message: "the flusher has ended".into() };
    done(FlushDone { stream: job.stream(), stage: FlushStage::Failed(error) });
}

impl Drop for Flusher {
    fn drop(&mut self) {
        self.commit = None;
        self.checkpoint = None;
        self.bulk = None;
        for handle in self.handles.drain(..) {
            if handle.thread().id() != thread::current().id() {
                // A panicked lane has been reported by the panic hook; there is nothing to add.
                let _ = handle.join();
            }
        }
    }
}

fn run_commit(disk: &dyn Disk, queue: &Receiver<Work>, checkpoint: &Sender<Work>) {
    while let Ok(first) = queue.recv() {
        commit_round(disk, first, queue, checkpoint);
    }
}

fn commit_round(disk: &dyn Disk, first: Work, queue: &Receiver<Work>, checkpoint: &Sender<Work>) {
    let mut to_sync = Vec::new();
    // Everything that is waiting shares this round.
    for (mut job, mut done) in std::iter::once(first).chain(queue.try_iter()) {
        match job.write(disk) {
            Ok(()) if job.sync => to_sync.push((job, done)),
            Ok(()) => done(job.stored()),
            Err(error) => done(FlushDone { stream: job.stream(), stage: FlushStage::Failed(error) }),
        }
    }
    for (mut job, mut done) in to_sync {
        if let Err(error) = job.sync(disk) {
            done(FlushDone { stream: job.stream(), stage: FlushStage::Failed(error) });
            continue;
        }
        done(job.stored());
        if job.checkpoint.is_some()
            && let Err(unsent) = checkpoint.send((job, done))
        {
            refuse(unsent.0);
        }
    }
}

fn run_checkpoint(disk: &dyn Disk, wal: &Wal, queue: &Receiver<Work>) {
    headwater_platform::platform().lower_thread_priority(CHECKPOINT_NICE);
    while let Ok(work) = queue.recv() {
        checkpoint_job(disk, wal, work);
    }
}

fn checkpoint_job(disk: &dyn Disk, wal: &Wal, (mut job, mut done): Work) {
    let barrier = |group: GroupId, index: LogIndex| -> Result<(), WalFailure> {
        wait_for(|done| wal.sync_barrier(group, index, done))
    };
    if job.background {
        job.run(disk, &barrier, &mut *done);
    } else if let Some(second) = job.checkpoint(disk, &barrier) {
        done(second);
    }
}
