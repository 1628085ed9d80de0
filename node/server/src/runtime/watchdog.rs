//! Detects a stalled data thread and logs what it is blocked in, so that the log explains why a node stopped
//! responding.
//!
//! A task on the data thread increments a heartbeat counter, and a separate thread polls it.

use std::fmt::Debug;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use std::{io, thread};

use headwater_host::shard_threads::ShardThreads;
use headwater_platform::{ThreadProbe, ThreadState, platform};
use tokio_util::sync::CancellationToken;

/// How often the heartbeat counter is incremented, and how often it is polled.
const LOOK: Duration = Duration::from_secs(1);
/// A thread counts as stalled after this many polls without a heartbeat. This counts polls and not seconds, so that
/// suspending the whole process is not reported as a stall.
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
    let (seen, probe) = (Arc::downgrade(&signs), platform().probe_this_thread());
    thread::Builder::new().name("watchdog".into()).spawn(move || watch(&seen, shard, &probe))?;
    tokio::spawn(stopping.run_until_cancelled_owned(async move {
        loop {
            signs.fetch_add(1, Ordering::Relaxed);
            tokio::time::sleep(LOOK).await;
        }
    }));
    Ok(())
}

fn watch(signs: &Weak<AtomicU64>, shard: usize, probe: &ThreadProbe) {
    let mut still = Still::default();
    let mut last = Instant::now();
    while let Some(now) = signs.upgrade().map(|signs| signs.load(Ordering::Relaxed)) {
        match still.look(now) {
            Some(Told::Stands) => {
                let ThreadState { state, waits_in } = probe();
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
    /// Consecutive polls without a new heartbeat.
    looks: u32,
}

impl Still {
    /// Takes the current heartbeat count. Returns an event when a stall begins or ends.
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
}
