//! Gets work to the thread that serves its stream (ADR 30).
//!
//! Each *shard* (data thread) has one queue, so the jobs that one connection or link posts for a stream run in the
//! order of posting.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{Ordering, fence};
use std::time::Duration;

use headwater_core::ids::StreamId;
use headwater_core::memory::{MemoryBudget, RequestBytes};
use headwater_host::shard_threads::{self, ShardThreads};
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, oneshot};

use super::homes::{Duty, Homes};
use crate::runtime::TimeSlice;

/// The shard that also runs the catalog, the admin API and the links to peers.
pub(crate) const CONTROL: usize = 0;
/// Backpressure: a connection that posts to a queue is not read while the queue holds this many bytes (I-14).
const QUEUE_BYTES_HIGH: usize = 2 << 20;
/// What a job takes in memory besides its messages.
const JOB_BYTES: usize = 128;

/// A shard that runs no task for this long is stalled.
const STALL: Duration = Duration::from_secs(2);

type Job = Box<dyn FnOnce() + Send>;

struct Queue {
    jobs: Mutex<VecDeque<(usize, Job)>>,
    bytes: RequestBytes,
    posted: Notify,
    relieved: Notify,
}

impl Queue {
    fn is_full(&self) -> bool {
        self.bytes.get() >= QUEUE_BYTES_HIGH
    }

    async fn serve(self: Arc<Self>) {
        loop {
            self.posted.notified().await;
            let (jobs, mut slice) = (std::mem::take(&mut *self.jobs.lock()), TimeSlice::start());
            for (bytes, job) in jobs {
                job();
                // A thread that finds the queue empty must also see the effects of its jobs.
                fence(Ordering::Release);
                self.bytes.remove(bytes);
                slice.yield_if_spent().await;
            }
            self.relieved.notify_waiters();
            if self.bytes.get() > 0 {
                tokio::task::yield_now().await;
            }
        }
    }
}

/// The data threads, their queues, and the home of each stream.
pub(crate) struct Threads {
    threads: ShardThreads,
    queues: Vec<Arc<Queue>>,
    homes: RwLock<Homes>,
}

impl Threads {
    pub(crate) fn new(threads: &ShardThreads, budget: &Arc<MemoryBudget>) -> Arc<Self> {
        let queue = |shard| {
            let (posted, relieved) = (Notify::new(), Notify::new());
            let queue = Arc::new(Queue { jobs: Mutex::default(), bytes: RequestBytes::new(budget), posted, relieved });
            threads.runtime(shard).spawn(Arc::clone(&queue).serve());
            queue
        };
        let queues = (0..threads.count()).map(queue).collect();
        Arc::new(Self { threads: threads.clone(), queues, homes: RwLock::new(Homes::new(threads.count())) })
    }

    pub(crate) fn count(&self) -> usize {
        self.queues.len()
    }

    /// The shard of the calling task.
    pub(crate) fn current(&self) -> usize {
        shard_threads::current().unwrap_or(CONTROL)
    }

    /// The shard that serves a stream. Requests for an unknown stream are rejected on the control shard.
    pub(crate) fn home(&self, stream: StreamId) -> usize {
        if self.count() == 1 { CONTROL } else { self.homes.read().get(stream).unwrap_or(CONTROL) }
    }

    /// Gives a stream a home if it has none.
    pub(super) fn assign(&self, stream: StreamId, duty: Duty) -> usize {
        self.homes.write().assign(stream, duty)
    }

    pub(super) fn release(&self, stream: StreamId) {
        self.homes.write().release(stream);
    }

    /// How many streams a shard serves, and how long it has been busy.
    pub(crate) fn load(&self, shard: usize) -> (usize, Duration) {
        (self.homes.read().streams_of(shard), self.threads.busy_time(shard))
    }

    /// Starts a task on a shard, from any thread. It may overtake posted jobs.
    pub(crate) fn spawn(&self, shard: usize, task: impl Future<Output = ()> + Send + 'static) {
        self.threads.runtime(shard).spawn(task);
    }

    /// Runs a job on a shard: at once if that is the caller's, and otherwise after the next [`wake`](Self::wake).
    /// `bytes` is the size of the messages that it holds.
    pub(crate) fn post(&self, shard: usize, bytes: usize, job: impl FnOnce() + Send + 'static) {
        if shard == self.current() { job() } else { self.enqueue(shard, bytes, Box::new(job)) }
    }

    /// Wakes the shards that have jobs. Call it at the end of a *turn* (the handling of one read from a connection or
    /// link), so that each shard wakes once for all of them.
    pub(crate) fn wake(&self) {
        for queue in self.queues.iter().filter(|queue| queue.bytes.get() > 0) {
            queue.posted.notify_one();
        }
    }

    /// Starts a task on a shard, after all jobs that any thread has posted to it.
    pub(crate) fn spawn_in_order(&self, shard: usize, task: impl Future<Output = ()> + Send + 'static) {
        if shard == self.current() && self.queues[shard].bytes.get() == 0 {
            return self.spawn(shard, task);
        }
        self.enqueue(shard, 0, Box::new(move || drop(tokio::spawn(task))));
        self.queues[shard].posted.notify_one();
    }

    /// Runs a future on a shard, behind the jobs that the caller has posted to it. Dropping the returned future cancels
    /// it.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        shard: usize,
        work: impl Future<Output = T> + Send + 'static,
    ) -> T {
        if shard == self.current() {
            return work.await;
        }
        let (mut done, result) = oneshot::channel();
        self.spawn_in_order(shard, async move {
            tokio::select! {
                biased;
                output = work => drop(done.send(output)),
                () = done.closed() => {}
            }
        });
        if let Ok(output) = result.await {
            return output;
        }
        // The task is dropped only when the process ends.
        std::future::pending().await
    }

    /// Waits until the other shards have run all jobs that were posted so far.
    pub(crate) async fn finish_posted(&self) {
        for shard in (0..self.count()).filter(|shard| self.queues[*shard].bytes.get() > 0) {
            self.run(shard, async {}).await;
        }
        fence(Ordering::Acquire);
    }

    /// Returns once every shard has run a task.
    pub(crate) async fn ping_all(&self) {
        for shard in 0..self.count() {
            let _ended = self.threads.runtime(shard).spawn(async {}).await;
        }
    }

    /// Calls `report(true)` when another shard stops running tasks, and `report(false)` when it continues. Never
    /// returns.
    pub(crate) async fn report_stalls(&self, report: impl Fn(bool)) {
        loop {
            tokio::time::sleep(STALL / 4).await;
            if tokio::time::timeout(STALL, self.ping_all()).await.is_err() {
                tracing::warn!("a data thread is stalled: other nodes may take over this node's idle streams");
                report(true);
                self.ping_all().await;
                report(false);
                tracing::info!("all data threads respond again");
            }
        }
    }

    /// Whether backpressure applies to the connections that post to a shard.
    pub(crate) fn is_full(&self, shard: usize) -> bool {
        self.queues[shard].is_full()
    }

    pub(crate) async fn until_not_full(&self, shard: usize) {
        let queue = &self.queues[shard];
        loop {
            let relieved = queue.relieved.notified();
            if !queue.is_full() {
                return;
            }
            relieved.await;
        }
    }

    /// Whether a shard is so far behind that the links to peers should be read more slowly.
    pub(crate) fn is_behind(&self) -> bool {
        self.queues.iter().any(|queue| queue.bytes.get() >= 8 * QUEUE_BYTES_HIGH)
    }

    fn enqueue(&self, shard: usize, bytes: usize, job: Job) {
        let (queue, bytes) = (&self.queues[shard], bytes + JOB_BYTES);
        queue.bytes.add(bytes);
        queue.jobs.lock().push_back((bytes, job));
    }
}

#[cfg(test)]
mod tests {
    use headwater_host::data_thread;

    use super::*;

    fn on_two_shards<F: Future<Output = ()>>(test: impl FnOnce(Arc<Threads>) -> F) {
        let start = || Threads::new(&ShardThreads::start(2).unwrap(), &MemoryBudget::unlimited());
        data_thread::block_on(&shard_threads::runtime().unwrap(), async { test(start()).await }).unwrap();
    }

    #[test]
    fn a_future_runs_behind_the_jobs_posted_before_it() {
        on_two_shards(async |threads| {
            let seen = Arc::new(Mutex::new(Vec::new()));
            for n in 0..1000 {
                let seen = Arc::clone(&seen);
                threads.post(1, 0, move || seen.lock().push((n, shard_threads::current())));
            }
            let seen = threads.run(1, async move { seen.lock().clone() }).await;
            assert_eq!(seen, (0..1000).map(|n| (n, Some(1))).collect::<Vec<_>>());
        });
    }

    #[test]
    fn a_full_queue_holds_its_senders_until_the_shard_has_caught_up() {
        on_two_shards(async |threads| {
            threads.post(1, QUEUE_BYTES_HIGH, || {});
            assert_eq!([0, 1].map(|shard| threads.is_full(shard)), [false, true]);
            threads.wake();
            threads.until_not_full(1).await;
            assert!(!threads.is_full(1));
        });
    }

    #[test]
    fn a_hung_shard_is_reported_until_it_continues() {
        on_two_shards(async |threads| {
            let (release, released) = std::sync::mpsc::channel::<()>();
            threads.spawn(1, async move { released.recv().unwrap() });
            let (report, mut reports) = tokio::sync::mpsc::channel(2);
            tokio::spawn(
                async move { threads.report_stalls(move |is_stalled| report.try_send(is_stalled).unwrap()).await },
            );
            assert_eq!(reports.recv().await, Some(true));
            release.send(()).unwrap();
            assert_eq!(reports.recv().await, Some(false));
        });
    }

    #[test]
    fn dropping_the_caller_cancels_the_work() {
        on_two_shards(async |threads| {
            let (held, released) = oneshot::channel::<()>();
            let endless = threads.run(1, async move {
                let _held = held;
                std::future::pending::<()>().await;
            });
            assert!(futures::FutureExt::now_or_never(endless).is_none());
            assert!(released.await.is_err());
        });
    }
}
