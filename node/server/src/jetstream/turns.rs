//! Lets API requests take turns, so that one account's many requests delay neither its neighbors nor the data path.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use headwater_core::ids::Account;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::Instant;

/// A thread does other work after this many small requests, or after this many KiB of requests.
const BURST_UNITS: usize = 16;
/// A request that comes this long after the last one begins a new burst.
const BURST_GAP: Duration = Duration::from_millis(250);

/// First-come queues, one for each account and key. The request at the head of a queue holds its `T`.
pub(super) struct Queues<K, T>(parking_lot::Mutex<BTreeMap<(Account, K), Queue<T>>>);

/// The lock is fair.
type Queue<T> = Arc<Mutex<T>>;

impl<K: Ord, T: Default> Queues<K, T> {
    pub(super) fn new() -> Self {
        Self(parking_lot::Mutex::default())
    }

    /// Waits until the requests that came before have dropped their guards.
    pub(super) async fn head(&self, account: &Account, key: K) -> OwnedMutexGuard<T> {
        let queue = Arc::clone(self.0.lock().entry((account.clone(), key)).or_default());
        queue.lock_owned().await
    }
}

/// Requests that have followed each other closely on one thread.
#[derive(Default)]
pub(super) struct Burst {
    units: usize,
    last: Option<Instant>,
}

impl Burst {
    /// Lets the thread do other work first, if the burst is long.
    pub(super) async fn pace(&mut self, request_bytes: usize) {
        if self.last.is_none_or(|last| last.elapsed() >= BURST_GAP) {
            self.units = 0;
        } else if self.units >= BURST_UNITS {
            tokio::task::yield_now().await;
            self.units = 0;
        }
        self.units += 1 + (request_bytes >> 10);
        self.last = Some(Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;
    use std::sync::atomic::Ordering::Relaxed;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn other_work_runs_after_a_burst_and_not_after_all_requests() {
        let (queues, served) = (Arc::new(Queues::<(), Burst>::new()), Arc::new(AtomicUsize::new(0)));
        for _ in 0..1000 {
            let (queues, served) = (Arc::clone(&queues), Arc::clone(&served));
            tokio::spawn(async move {
                queues.head(&Account::GLOBAL, ()).await.pace(100).await;
                served.fetch_add(1, Relaxed);
            });
        }
        let served_before = tokio::spawn(async move { served.load(Relaxed) }).await.unwrap();
        assert!((BURST_UNITS..=2 * BURST_UNITS).contains(&served_before), "{served_before}");
    }
}
