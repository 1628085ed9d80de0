//! The data threads of a node. Each runs a single-threaded runtime of its own.

use std::cell::Cell;
use std::io;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use headwater_storage::disk::NonBlocking;
use tokio::runtime::{Builder, Handle, Runtime};

use crate::data_thread;

/// More threads than this are rarely limited by CPU, because they share one WAL and the links to the peers.
const DEFAULT_MAX: usize = 8;

thread_local! {
    static INDEX: Cell<Option<usize>> = const { Cell::new(None) };
}

/// The shard whose tasks the calling thread runs. `None` on any other thread.
pub fn current() -> Option<usize> {
    tokio::simulated::thread().or_else(|| INDEX.get())
}

pub(crate) fn set_current(index: usize) {
    INDEX.set(Some(index));
}

/// The number of shards for the CPUs that the cgroup's quota and the affinity mask allow.
pub fn default_count() -> usize {
    count_for(thread::available_parallelism().map_or(1, NonZeroUsize::get))
}

/// One CPU is left to the threads that write and fsync.
fn count_for(cpus: usize) -> usize {
    cpus.saturating_sub(1).clamp(1, DEFAULT_MAX)
}

/// The limit for each runtime. Every thread keeps a heap of its own, and a trickle of jobs keeps alive all the threads
/// that one burst has started.
const BLOCKING_THREADS_MAX: usize = 64;

/// A runtime for one data thread.
///
/// # Errors
/// If the process has no file descriptors left.
pub fn runtime() -> io::Result<Runtime> {
    // A turn serves many ready sockets before it looks for new ones, which makes batches larger under load.
    Builder::new_current_thread()
        .enable_all()
        .event_interval(61)
        .max_blocking_threads(BLOCKING_THREADS_MAX)
        .thread_keep_alive(crate::memory::IDLE_THREAD_TIME)
        .build()
}

/// The runtimes of all shards. Clones refer to the same ones.
#[derive(Clone, Debug)]
pub struct ShardThreads(Arc<[Handle]>);

impl ShardThreads {
    /// Makes the calling runtime shard 0 and starts threads for the others. They run until the process ends.
    ///
    /// # Errors
    /// If a thread or its runtime cannot be created.
    pub fn start(count: usize) -> io::Result<Self> {
        let others = (1..count).map(|index| {
            let runtime = runtime()?;
            let handle = Handle::from(runtime.handle().clone());
            let (started, outcome) = std::sync::mpsc::channel();
            thread::Builder::new().name(format!("shard-{index}")).stack_size(8 << 20).spawn(move || {
                set_current(index);
                NonBlocking::for_this_thread();
                let serve = async {
                    let _awaited = started.send(Ok(()));
                    std::future::pending::<()>().await;
                };
                let _awaited = started.send(data_thread::block_on(&runtime, serve));
            })?;
            outcome.recv().map_err(io::Error::other)?.map(|()| handle)
        });
        std::iter::once(Ok(Handle::current())).chain(others).collect::<io::Result<_>>().map(Self)
    }

    /// One shard: the calling runtime.
    pub fn single() -> Self {
        Self([Handle::current()].into())
    }

    /// Shards that the caller runs.
    #[doc(hidden)]
    pub fn of(runtimes: impl IntoIterator<Item = Handle>) -> Self {
        Self(runtimes.into_iter().collect())
    }

    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Panics unless `index` is below [`count`](Self::count).
    pub fn runtime(&self, index: usize) -> &Handle {
        &self.0[index]
    }

    /// The time that a shard has spent running tasks.
    pub fn busy_time(&self, index: usize) -> Duration {
        self.0[index].metrics().worker_total_busy_duration(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_of_blocking_jobs_shares_a_bounded_number_of_threads() {
        let (runtime, gate) = (runtime().unwrap(), Arc::new(parking_lot::RwLock::new(())));
        let closed = gate.write();
        let job = |gate: Arc<parking_lot::RwLock<()>>| {
            runtime.spawn_blocking(move || {
                drop(gate.read());
                thread::current().id()
            })
        };
        let jobs: Vec<_> = (0..4 * BLOCKING_THREADS_MAX).map(|_| job(Arc::clone(&gate))).collect();
        drop(closed);
        let threads: std::collections::HashSet<_> =
            jobs.into_iter().map(|job| runtime.block_on(job).unwrap()).collect();
        assert!(threads.len() <= BLOCKING_THREADS_MAX, "{} threads", threads.len());
    }

    #[test]
    fn the_default_leaves_a_cpu_for_the_disk_threads() {
        assert_eq!([1, 2, 3, 4, 9, 96].map(count_for), [1, 1, 2, 3, 8, 8]);
    }

    #[test]
    fn each_shard_runs_its_tasks_on_a_thread_that_knows_its_index() {
        let first = runtime().unwrap();
        let indexes = data_thread::block_on(&first, async {
            let threads = ShardThreads::start(3).unwrap();
            let mut indexes = Vec::new();
            for index in 0..threads.count() {
                indexes.push(threads.runtime(index).spawn(async { current() }).await.unwrap());
            }
            indexes.push(threads.runtime(1).spawn_blocking(current).await.unwrap());
            indexes
        });
        assert_eq!(indexes.unwrap(), [Some(0), Some(1), Some(2), None]);
    }
}
