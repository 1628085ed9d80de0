//! Limits the time that a data thread spends on direct gets before it runs its other tasks.
//!
//! A batch or a search can take a whole slice, and one turn of a client, a link or a held queue can have hundreds of
//! them. So they share a time for each round of the thread's tasks, and those that come later wait in a queue.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use tokio::sync::Mutex;

use crate::runtime::spawn;

const ROUND_MICROS: u64 = 2000;

#[derive(Default)]
pub(crate) struct Turns {
    spent_micros: AtomicU64,
    queue: Mutex<()>,
}

impl Turns {
    pub(super) fn has_time(&self) -> bool {
        self.spent_micros.load(Relaxed) < ROUND_MICROS
    }

    /// Counts the time of `slice` towards this round.
    pub(super) fn run<T>(self: &Arc<Self>, slice: impl FnOnce() -> T) -> T {
        let started = Instant::now();
        let result = slice();
        if self.spent_micros.fetch_add(1 + started.elapsed().as_micros() as u64, Relaxed) == 0 {
            let this = Arc::clone(self);
            spawn(async move {
                tokio::task::yield_now().await;
                this.spent_micros.store(0, Relaxed);
            });
        }
        result
    }

    /// Waits in order of arrival. One get passes in each round, and more while it has time, unless they are long.
    pub(super) async fn wait(&self, is_long: bool) {
        let _is_first = self.queue.lock().await;
        if is_long || !self.has_time() {
            tokio::task::yield_now().await;
        }
    }
}
