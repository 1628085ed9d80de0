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

use super::spawn;

/// How often the heartbeat counter is incremented, and how often it is polled.
const POLL: Duration = Duration::from_secs(1);
/// A thread counts as stalled after this many polls without a heartbeat. This counts polls and not seconds, so that
/// suspending the whole process is not reported as a stall.
const MISSED_POLLS_MAX: u32 = 3;

/// Watches every data thread until `stopping`.
pub(crate) fn start(threads: &ShardThreads, stopping: &CancellationToken) {
    for shard in 0..threads.count() {
        let stopping = stopping.clone();
        threads.runtime(shard).spawn(async move {
            if let Err(error) = watch_this_thread(shard, stopping) {
                tracing::warn!(%error, shard, "no thread for the watchdog: stalls will not be logged");
            }
        });
    }
}

fn watch_this_thread(shard: usize, stopping: CancellationToken) -> io::Result<()> {
    let heartbeats = Arc::new(AtomicU64::new(0));
    let (seen, probe) = (Arc::downgrade(&heartbeats), platform().probe_this_thread());
    thread::Builder::new().name("watchdog".into()).spawn(move || watch(&seen, shard, &probe))?;
    spawn(stopping.run_until_cancelled_owned(async move {
        loop {
            heartbeats.fetch_add(1, Ordering::Relaxed);
            tokio::time::sleep(POLL).await;
        }
    }));
    Ok(())
}

fn watch(heartbeats: &Weak<AtomicU64>, shard: usize, probe: &ThreadProbe) {
    let mut detector = StallDetector::default();
    let mut last = Instant::now();
    while let Some(now) = heartbeats.upgrade().map(|heartbeats| heartbeats.load(Ordering::Relaxed)) {
        match detector.poll(now) {
            Some(Event::Stalled) => {
                let ThreadState { state, waits_in } = probe();
                tracing::warn!(
                    state,
                    waits_in,
                    shard,
                    "this node is stalled and not responding; check its CPU limit and disk latency"
                );
            }
            Some(Event::Resumed) => {
                let seconds = last.elapsed().as_secs();
                tracing::warn!(seconds, shard, "this node resumed after a stall");
            }
            None => {}
        }
        if detector.missed_polls == 0 {
            last = Instant::now();
        }
        thread::sleep(POLL);
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Event {
    Stalled,
    Resumed,
}

#[derive(Default)]
struct StallDetector {
    heartbeats: u64,
    /// Consecutive polls without a new heartbeat.
    missed_polls: u32,
}

impl StallDetector {
    /// Takes the current heartbeat count. Returns an event when a stall begins or ends.
    fn poll(&mut self, heartbeats: u64) -> Option<Event> {
        if heartbeats == self.heartbeats {
            self.missed_polls += 1;
            return (self.missed_polls == MISSED_POLLS_MAX).then_some(Event::Stalled);
        }
        let was_stalled = self.missed_polls >= MISSED_POLLS_MAX;
        *self = Self { heartbeats, missed_polls: 0 };
        was_stalled.then_some(Event::Resumed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_and_its_end_are_each_reported_once() {
        let mut detector = StallDetector::default();
        let events: Vec<_> =
            [1, 2, 2, 2, 3, 3, 3, 3, 3, 3, 4, 5].map(|heartbeats| detector.poll(heartbeats)).into_iter().collect();
        let mut expected: Vec<Option<Event>> = (0..12).map(|_| None).collect();
        expected[7] = Some(Event::Stalled);
        expected[10] = Some(Event::Resumed);
        assert_eq!(events, expected);
    }
}
