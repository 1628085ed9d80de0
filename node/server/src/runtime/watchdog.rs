//! Notices when a data thread stands still, and logs where: a node that answers nobody should at least say why.

use std::fmt::Debug;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use headwater_host::shard_threads::ShardThreads;
use tokio_util::sync::CancellationToken;

/// How often the data thread shows that it goes on, and how often that is looked at.
const LOOK: Duration = Duration::from_secs(1);
/// It stands still after so many looks without a sign. Looks, not seconds: a process that was stopped as a whole had no
/// chance to give one.
const LOOKS_MAX: u32 = 3;

/// Watches every data thread until `stopping`.
pub(crate) async fn start(threads: &ShardThreads, stopping: &CancellationToken) -> io::Result<()> {
    for shard in 0..threads.count() {
        let stopping = stopping.clone();
        threads.runtime(shard).spawn(async move { watch_this_thread(shard, stopping) }).await??;
    }
    Ok(())
}

fn watch_this_thread(shard: usize, stopping: CancellationToken) -> io::Result<()> {
    let signs = Arc::new(AtomicU64::new(0));
    let (seen, thread) = (Arc::downgrade(&signs), rustix::thread::gettid().as_raw_nonzero().get());
    thread::Builder::new().name("watchdog".into()).spawn(move || watch(&seen, shard, thread))?;
    tokio::spawn(stopping.run_until_cancelled_owned(async move {
        loop {
            signs.fetch_add(1, Ordering::Relaxed);
            tokio::time::sleep(LOOK).await;
        }
    }));
    Ok(())
}

fn watch(signs: &Weak<AtomicU64>, shard: usize, thread: i32) {
    let mut still = Still::default();
    let mut last = Instant::now();
    while let Some(now) = signs.upgrade().map(|signs| signs.load(Ordering::Relaxed)) {
        match still.look(now) {
            Some(Told::Stands) => {
                let (state, waits_in) = place(thread);
                tracing::warn!(
                    state,
                    waits_in,
                    shard,
                    "this node is stalled and not responding; check its CPU limit and disk latency"
                );
            }
            Some(Told::GoesOn) => {
                let seconds = last.elapsed().as_secs();
                tracing::warn!(seconds, shard, "this node resumed after a stall");
            }
            None => {}
        }
        if still.looks == 0 {
            last = Instant::now();
        }
        thread::sleep(LOOK);
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Told {
    Stands,
    GoesOn,
}

#[derive(Default)]
struct Still {
    signs: u64,
    /// Without a new sign.
    looks: u32,
}

impl Still {
    /// Takes in how many signs there were so far; returns what is news.
    fn look(&mut self, signs: u64) -> Option<Told> {
        if signs == self.signs {
            self.looks += 1;
            return (self.looks == LOOKS_MAX).then_some(Told::Stands);
        }
        let stood = self.looks >= LOOKS_MAX;
        *self = Self { signs, looks: 0 };
        stood.then_some(Told::GoesOn)
    }
}

/// What the kernel says of a thread: its state, where `D` is a wait for a disk, and the kernel's function that it waits in.
/// See proc(5); without the right to know, the function is `0`.
fn place(thread: i32) -> (String, String) {
    #[expect(clippy::disallowed_methods, reason = "this asks the kernel, not a disk")]
    let read = |file: &str| fs::read_to_string(format!("/proc/self/task/{thread}/{file}")).unwrap_or_default();
    // The name before the state may hold anything but a newline, and ends with the last parenthesis.
    let state =
        read("stat").rsplit(')').next().and_then(|rest| rest.split_whitespace().next()).unwrap_or("?").to_owned();
    (state, read("wchan"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn standing_still_is_told_once_and_so_is_going_on() {
        let mut still = Still::default();
        let told: Vec<_> = [1, 2, 2, 2, 3, 3, 3, 3, 3, 3, 4, 5].map(|signs| still.look(signs)).into_iter().collect();
        let mut expected: Vec<Option<Told>> = (0..12).map(|_| None).collect();
        expected[7] = Some(Told::Stands);
        expected[10] = Some(Told::GoesOn);
        assert_eq!(told, expected);
    }

    #[test]
    fn a_thread_that_sleeps_is_seen_to() {
        let (tell, told) = std::sync::mpsc::channel();
        let (stop, stopped) = std::sync::mpsc::channel::<()>();
        let sleeper = thread::spawn(move || {
            tell.send(rustix::thread::gettid().as_raw_nonzero().get()).unwrap();
            stopped.recv().ok();
        });
        let thread = told.recv().unwrap();
        while place(thread).0 != "S" {
            thread::yield_now();
        }
        drop(stop);
        sleeper.join().unwrap();
    }
}
