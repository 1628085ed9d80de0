//! The flusher: carries out flush jobs, away from the data thread.
//!
//! It has four threads, called lanes, so that slow work does not delay urgent work:
//!
//! - The *write* lane makes the writes that acknowledgements wait for. It never waits for the device.
//! - The *bulk* lane makes the writes that no caller waits for. They may bypass the page cache, but need no fsync.
//! - The *commit* lane takes the other syncs that are not background work: it gathers the queued jobs of all streams,
//!   writes what is unwritten, syncs each file once, and reports.
//! - The *checkpoint* lane takes background work: checkpoints, which first wait for the WAL to be synced, and the syncs
//!   in the checkpoint jobs of replicated streams.
//!
//! A job moves through the lanes in that order, and skips those that it does not need. `blocks/job.rs` has its steps.
//! The lanes cannot reorder a stream's writes, because its store issues the next job only after the last one has
//! written its frames.

#[cfg(feature = "sim")]
mod manual;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{self, JoinHandle};

use headwater_core::ids::{GroupId, LogIndex};

#[cfg(feature = "sim")]
pub use self::manual::{ManualLanes, Round};
use crate::blocks::{FlushDone, FlushError, FlushJob};
use crate::disk::Disk;
use crate::wal::{Wal, WalFailure, wait_for};

/// How far the checkpoint lane's priority is lowered; see nice(2). Little of its work is urgent, and it comes in
/// bursts, such as indexing a full block.
const CHECKPOINT_NICE: i32 = 5;

/// Called on a flusher thread, with each of a job's reports.
pub type FlushCallback = Box<dyn FnMut(FlushDone) + Send>;
/// A job and its callback.
type Work = (Box<FlushJob>, FlushCallback);

/// The lanes. Dropping it finishes what was submitted and ends the threads.
///
/// The queues need no bound of their own, because each replica has at most `JOBS_MAX` jobs outstanding
/// (`node/replica/src/machine/flush.rs`).
pub struct Flusher {
    lanes: Option<Lanes>,
    handles: Vec<JoinHandle<()>>,
}

struct Lanes {
    write: Sender<Work>,
    bulk: Sender<Work>,
    sync: SyncLanes,
}

/// The lanes that wait for fsyncs.
#[derive(Clone)]
struct SyncLanes {
    commit: Sender<Work>,
    checkpoint: Sender<Work>,
}

impl SyncLanes {
    fn of(&self, job: &FlushJob) -> &Sender<Work> {
        if job.background { &self.checkpoint } else { &self.commit }
    }
}

impl Flusher {
    /// Starts the lanes. `wal` is synced before each checkpoint of a replicated stream.
    ///
    /// # Errors
    /// If a thread cannot be started.
    pub fn start(disk: Arc<dyn Disk>, wal: Wal) -> io::Result<Self> {
        let [(write, write_queue), (bulk, bulk_queue), (commit, commit_queue), (checkpoint, checkpoint_queue)] =
            std::array::from_fn(|_| channel());
        let (forward, sync) = (checkpoint.clone(), SyncLanes { commit, checkpoint });
        let lane = |name: &str| thread::Builder::new().name(name.into());
        let start_writer = |name: &str, queue: Receiver<Work>| {
            let (disk, sync) = (Arc::clone(&disk), sync.clone());
            lane(name).spawn(move || queue.iter().for_each(|work| write_job(disk.as_ref(), work, &sync)))
        };
        let commit_disk = Arc::clone(&disk);
        let handles = vec![
            start_writer("flush-write", write_queue)?,
            start_writer("flush-bulk", bulk_queue)?,
            lane("flush-commit").spawn(move || run_commit(commit_disk.as_ref(), &commit_queue, &forward))?,
            lane("flush-checkpt").spawn(move || run_checkpoint(disk.as_ref(), &wal, &checkpoint_queue))?,
        ];
        Ok(Self { lanes: Some(Lanes { write, bulk, sync }), handles })
    }

    /// Queues a job. Never waits.
    pub fn submit(&self, job: FlushJob, done: FlushCallback) {
        let Some(lanes) = &self.lanes else { return };
        let lane = match job {
            FlushJob { is_write_urgent: true, .. } => &lanes.write,
            FlushJob { overlaps: true, .. } => &lanes.bulk,
            _ => lanes.sync.of(&job),
        };
        send(lane, (Box::new(job), done));
    }
}

fn send(lane: &Sender<Work>, work: Work) {
    if let Err(unsent) = lane.send(work) {
        // The lane's thread has exited, which only a panic in a callback causes. Fail the job, so that its caller does
        // not wait forever.
        refuse(unsent.0);
    }
}

fn refuse((job, mut done): Work) {
    let error =
        FlushError::Io { op: "flush", path: PathBuf::new(), passes: false, message: "the flusher has ended".into() };
    done(job.failed(error));
}

impl Drop for Flusher {
    fn drop(&mut self) {
        self.lanes = None;
        for handle in self.handles.drain(..) {
            if handle.thread().id() != thread::current().id() {
                // A panicked lane has been reported by the panic hook; there is nothing to add.
                let _ = handle.join();
            }
        }
    }
}

fn write_job(disk: &dyn Disk, (mut job, mut done): Work, next: &SyncLanes) {
    if let Err(error) = job.write(disk) {
        return done(job.failed(error));
    }
    done(job.written());
    if job.sync {
        send(next.of(&job), (job, done));
    }
}

fn run_commit(disk: &dyn Disk, queue: &Receiver<Work>, checkpoint: &Sender<Work>) {
    while let Ok(first) = queue.recv() {
        commit_round(disk, first, queue, checkpoint);
    }
}

fn commit_round(disk: &dyn Disk, first: Work, queue: &Receiver<Work>, checkpoint: &Sender<Work>) {
    // Everything that is waiting shares this round.
    let to_sync = write_jobs(disk, std::iter::once(first).chain(queue.try_iter()));
    sync_jobs(disk, to_sync, |work| send(checkpoint, work));
}

/// Returns the jobs that have yet to sync.
fn write_jobs(disk: &dyn Disk, jobs: impl IntoIterator<Item = Work>) -> Vec<Work> {
    let mut to_sync = Vec::new();
    for (mut job, mut done) in jobs {
        match job.write(disk) {
            Ok(()) if job.sync => to_sync.push((job, done)),
            Ok(()) => done(job.stored()),
            Err(error) => done(job.failed(error)),
        }
    }
    to_sync
}

/// Passes each job that has a checkpoint on to `publish`.
fn sync_jobs(disk: &dyn Disk, to_sync: Vec<Work>, mut publish: impl FnMut(Work)) {
    for (mut job, mut done) in to_sync {
        if let Err(error) = job.sync(disk) {
            done(job.failed(error));
            continue;
        }
        done(job.stored());
        if job.checkpoint.is_some() {
            publish((job, done));
        }
    }
}

fn run_checkpoint(disk: &dyn Disk, wal: &Wal, queue: &Receiver<Work>) {
    headwater_platform::platform().lower_thread_priority(CHECKPOINT_NICE);
    while let Ok(work) = queue.recv() {
        checkpoint_job(disk, wal, work);
    }
}

fn checkpoint_job(disk: &dyn Disk, wal: &Wal, work: Work) {
    if work.0.background {
        sync_jobs(disk, write_jobs(disk, [work]), |work| publish_checkpoint(disk, wal, work));
    } else {
        publish_checkpoint(disk, wal, work);
    }
}

fn publish_checkpoint(disk: &dyn Disk, wal: &Wal, (mut job, mut done): Work) {
    let barrier = |group: GroupId, index: LogIndex| -> Result<(), WalFailure> {
        wait_for(|done| wal.sync_barrier(group, index, done))
    };
    if let Some(second) = job.checkpoint(disk, &barrier) {
        done(second);
    }
}
