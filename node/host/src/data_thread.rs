//! Runs a shard's single-threaded runtime so that a hung WAL write does not stop it.
//!
//! The data thread leaves the runtime for each small WAL write. If the write does not return soon, a standby thread
//! runs the runtime's tasks until it does. Only one of the two threads runs them at any time.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::task::Poll;
use std::thread::{self, Thread};
use std::time::Duration;

use headwater_storage::disk::NonBlocking;
use headwater_storage::wal::DirectWriter;
use parking_lot::Mutex;
use tokio::runtime::Runtime;
use tokio::sync::Notify;

use crate::shard_threads;

/// The standby takes over when two polls in a row see the same write, so after at most twice this time.
const POLL: Duration = Duration::from_millis(20);

/// As [`Runtime::block_on`]. Spawned tasks continue during a hung write; `main` itself does not.
///
/// # Errors
/// If the standby thread cannot be started.
pub fn block_on<T>(runtime: &Runtime, main: impl Future<Output = T>) -> std::io::Result<T> {
    let (relay, shard) = (Relay::default(), shard_threads::current().unwrap_or(0));
    shard_threads::set_current(shard);
    let stand_by = || {
        shard_threads::set_current(shard);
        relay.stand_by(runtime);
    };
    thread::scope(|scope| {
        let thread = thread::Builder::new().name("data-standby".into()).stack_size(8 << 20);
        let thread = thread.spawn_scoped(scope, stand_by)?.thread().clone();
        let standby = Standby { relay: &relay, thread };
        let (writer, mut main) = (DirectWriter::default(), pin!(main));
        let mut next = poll_fn(|context| match writer.poll(context) {
            Poll::Ready(write) => Poll::Ready(Err(write)),
            Poll::Pending => main.as_mut().poll(context).map(Ok),
        });
        let mut outcome = runtime.block_on(&mut next);
        loop {
            let write = match outcome {
                Ok(result) => return Ok(result),
                Err(write) => write,
            };
            let written = standby.covering(|| write.perform());
            outcome = runtime.block_on(async {
                written.report();
                (&mut next).await
            });
        }
    })
}

#[derive(Default)]
struct Relay {
    /// Counts the starts and ends of writes, so it is odd during one.
    steps: AtomicU64,
    /// The standby has stopped polling, because there were no writes.
    is_asleep: AtomicBool,
    has_ended: AtomicBool,
    /// Held by the standby while it runs the tasks.
    takeover: Mutex<()>,
    returned: Notify,
}

impl Relay {
    fn stand_by(&self, runtime: &Runtime) {
        NonBlocking::for_this_thread();
        while !self.has_ended.load(SeqCst) {
            let seen = self.steps.load(SeqCst);
            let is_unchanged = || self.steps.load(SeqCst) == seen;
            thread::sleep(POLL);
            if seen % 2 == 1 {
                let _takeover = self.takeover.lock();
                while is_unchanged() {
                    runtime.block_on(self.returned.notified());
                }
            } else if is_unchanged() {
                self.is_asleep.store(true, SeqCst);
                if is_unchanged() && !self.has_ended.load(SeqCst) {
                    thread::park();
                }
                self.is_asleep.store(false, SeqCst);
            }
        }
    }
}

/// The data thread's end of the relay. Dropping it ends the standby.
struct Standby<'a> {
    relay: &'a Relay,
    thread: Thread,
}

impl Standby<'_> {
    /// Runs `work` outside the runtime, and returns once the runtime is free again.
    fn covering<T>(&self, work: impl FnOnce() -> T) -> T {
        let relay = self.relay;
        relay.steps.fetch_add(1, SeqCst);
        if relay.is_asleep.load(SeqCst) {
            self.thread.unpark();
        }
        let result = work();
        relay.steps.fetch_add(1, SeqCst);
        if relay.takeover.try_lock().is_none() {
            relay.returned.notify_one();
            drop(relay.takeover.lock());
        }
        result
    }
}

impl Drop for Standby<'_> {
    fn drop(&mut self) {
        self.relay.has_ended.store(true, SeqCst);
        self.thread.unpark();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_standby_runs_tasks_during_a_hung_write_and_not_afterwards() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let relay = Relay::default();
        thread::scope(|scope| {
            let standby = Standby { relay: &relay, thread: scope.spawn(|| relay.stand_by(&runtime)).thread().clone() };
            for _ in 0..2 {
                while !relay.is_asleep.load(SeqCst) {
                    thread::sleep(POLL);
                }
                let (ran, ran_on) = std::sync::mpsc::channel();
                runtime.spawn(async move { ran.send(thread::current().id()) });
                assert_eq!(standby.covering(|| ran_on.recv()), Ok(standby.thread.id()));
                let after = runtime.block_on(runtime.spawn(async { thread::current().id() }));
                assert_eq!(after.unwrap(), thread::current().id());
            }
        });
    }
}
