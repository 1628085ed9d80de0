//! The WAL's threads: the writer, the sync thread, and the keeper, which prepares new segments and removes old ones.

use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use bytes::Bytes;
use headwater_core::ids::GroupId;
use parking_lot::Mutex;

use super::failure::WalFailure;
use super::record::{Head, RecordType};
use super::shared::Shared;
use super::state::Done;

/// After this long without a write, the writer states the synced offset in a `Mark`, a record without content. Only a
/// later record proves to a scan that the last ones were synced, so without it their corruption would pass for a torn
/// tail.
const MARK_AFTER: Duration = Duration::from_millis(100);

/// Entries that were acknowledged from memory wait this long for a larger batch, or until `LINGER_BYTES` are queued.
const LINGER: Duration = Duration::from_millis(5);
pub(super) const LINGER_BYTES: usize = 256 << 10;

/// The running threads. They stop when the last handle to the WAL is dropped.
pub(super) struct Threads {
    shared: Arc<Shared>,
    handles: Mutex<Vec<JoinHandle<()>>>,
}

impl Threads {
    /// For an inline WAL, which has no threads.
    pub(super) fn none(shared: &Arc<Shared>) -> Self {
        Self { shared: Arc::clone(shared), handles: Mutex::new(Vec::new()) }
    }

    /// Starts writer, sync thread and keeper.
    pub(super) fn start(shared: &Arc<Shared>) -> io::Result<Self> {
        let threads = Self::none(shared);
        threads.spawn("wal-writer", run_writer)?;
        threads.spawn("wal-sync", run_sync)?;
        threads.spawn("wal-keeper", run_keeper)?;
        Ok(threads)
    }

    fn spawn(&self, name: &str, run: fn(&Shared)) -> io::Result<()> {
        let shared = Arc::clone(&self.shared);
        let handle = thread::Builder::new().name(name.into()).spawn(move || shared.fail_on_panic(|| run(&shared)))?;
        self.handles.lock().push(handle);
        Ok(())
    }

    /// Lets the writer empty the queue, then ends all threads. Unlike `Wal::shutdown`, it forces no final sync.
    pub(super) fn stop(&self) {
        let handles = std::mem::take(&mut *self.handles.lock());
        self.shared.state.lock().closing = true;
        for handle in handles {
            self.shared.wake_all();
            // The last handle may be dropped in a callback on one of these threads, which cannot join itself.
            if handle.thread().id() != thread::current().id() {
                // A panicked thread has been reported by the panic hook; there is nothing to add.
                let _ = handle.join();
            }
        }
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.stop();
    }
}

fn run_writer(shared: &Shared) {
    let mut wrote = false;
    loop {
        {
            let mut state = shared.state.lock();
            while state.queue.is_empty() {
                if state.closing || state.failure.is_some() {
                    state.writer_done = true;
                    drop(state);
                    shared.wake_all();
                    return;
                }
                let needs_mark = state.needs_mark();
                if !needs_mark && !wrote {
                    state.writer_sleeps = true;
                    shared.work.wait(&mut state);
                    state.writer_sleeps = false;
                    continue;
                }
                wrote = false;
                let writes = state.counters.writes;
                let timed_out = shared.work.wait_for(&mut state, MARK_AFTER).timed_out();
                if timed_out && needs_mark && state.queue.is_empty() && state.counters.writes == writes {
                    state.enqueue(Head::plain(RecordType::Mark, GroupId::new(0)), Bytes::new());
                }
            }
            let until = Instant::now() + LINGER;
            while !state.write_wanted && state.queued_bytes < LINGER_BYTES && !state.closing {
                if shared.work.wait_until(&mut state, until).timed_out() {
                    break;
                }
            }
        }
        shared.write_step();
        wrote = true;
    }
}

fn run_sync(shared: &Shared) {
    let mut took = Duration::ZERO;
    loop {
        let force = {
            let mut state = shared.state.lock();
            loop {
                if state.failure.is_some() {
                    return;
                }
                if state.wants_sync() {
                    break false;
                }
                // During shutdown the writer may still need a sync to seal a segment, so this thread outlives it.
                if state.closing && state.writer_done {
                    return;
                }
                match state.timed_sync_start(took) {
                    Some(_) if state.written <= state.synced => state.interval_deadline = None,
                    Some(start) if start <= Instant::now() => break true,
                    Some(start) => {
                        shared.sync.wait_until(&mut state, start);
                    }
                    None => shared.sync.wait(&mut state),
                }
            }
        };
        let began = Instant::now();
        shared.sync_step(force);
        took = began.elapsed();
    }
}

fn run_keeper(shared: &Shared) {
    loop {
        {
            let mut state = shared.state.lock();
            while !std::mem::take(&mut state.keep_wanted) {
                if state.failure.is_some() || (state.closing && state.writer_done) {
                    return;
                }
                shared.keep.wait(&mut state);
            }
        }
        while shared.keep_step() {}
    }
}

/// Blocks until `done` was called. For callers that have a thread to wait on: the flusher, tests.
pub(crate) fn wait_for(start: impl FnOnce(Done)) -> Result<(), WalFailure> {
    let (sender, receiver) = std::sync::mpsc::sync_channel(1);
    start(Box::new(move |result| {
        // The receiver waits below; it can only be gone if this thread panicked.
        let _ = sender.send(result);
    }));
    receiver.recv().unwrap_or(Err(WalFailure::ShutDown))
}
