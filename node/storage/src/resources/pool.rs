//! The threads that wait for cold reads.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::channel;
use std::{io, thread};

use parking_lot::Mutex;

/// A blocking read that reports its own result.
pub type ReadJob = Box<dyn FnOnce() + Send>;

/// Runs reads that would wait for the disk. Each store and log reader bounds its own jobs, which bounds the queue.
pub struct ReadPool {
    execute: Box<dyn Fn(ReadJob) + Send + Sync>,
    submitted: AtomicU64,
}

impl ReadPool {
    /// The number of threads, each of which may have one file open.
    pub const THREADS: usize = 8;

    /// Starts the threads. They exit after the pool is dropped, and are never joined, because a read may hang.
    ///
    /// # Errors
    /// If a thread cannot be started.
    pub fn start() -> io::Result<Self> {
        let (sender, jobs) = channel::<ReadJob>();
        let jobs = Arc::new(Mutex::new(jobs));
        for _ in 0..Self::THREADS {
            let jobs = Arc::clone(&jobs);
            let jobs = std::iter::from_fn(move || jobs.lock().recv().ok());
            thread::Builder::new().name("disk-read".into()).spawn(move || jobs.for_each(|job| job()))?;
        }
        Ok(Self::with(move |job| sender.send(job).expect("the threads outlive the pool")))
    }

    /// A pool without threads. `execute` may run a job at once or later, and in any order.
    pub fn with(execute: impl Fn(ReadJob) + Send + Sync + 'static) -> Self {
        Self { execute: Box::new(execute), submitted: AtomicU64::new(0) }
    }

    pub(crate) fn submit(&self, job: impl FnOnce() + Send + 'static) {
        self.submitted.fetch_add(1, Ordering::Relaxed);
        (self.execute)(Box::new(job));
    }

    pub(super) fn submitted(&self) -> u64 {
        self.submitted.load(Ordering::Relaxed)
    }
}
