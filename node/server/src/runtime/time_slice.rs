//! Keeps a pass over thousands of streams or consumers from holding the data thread.

use std::time::{Duration, Instant};

use futures::future::join_all;

const SLICE: Duration = Duration::from_millis(1);

/// The time since a loop last let other tasks run.
pub(crate) struct TimeSlice(Instant);

impl TimeSlice {
    pub(crate) fn start() -> Self {
        Self(Instant::now())
    }

    pub(crate) async fn yield_if_spent(&mut self) {
        if self.0.elapsed() >= SLICE {
            tokio::task::yield_now().await;
            self.0 = Instant::now();
        }
    }
}

/// As [`join_all`], but yields between futures. `join_all` would poll all of them for the first time without yielding.
pub(crate) async fn join_sliced<F: Future>(futures: Vec<F>) -> Vec<F::Output> {
    let slice = &tokio::sync::Mutex::new(TimeSlice::start());
    let mut gated = Vec::with_capacity(futures.len());
    for future in futures {
        let future = Box::pin(future);
        gated.push(async move {
            slice.lock().await.yield_if_spent().await;
            future.await
        });
    }
    join_all(gated).await
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test]
    async fn other_tasks_run_between_futures_that_never_wait() {
        let turns = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&turns);
        tokio::spawn(async move {
            loop {
                counted.fetch_add(1, Ordering::Relaxed);
                tokio::task::yield_now().await;
            }
        });
        let busy = |_| async {
            std::thread::sleep(SLICE);
            turns.load(Ordering::Relaxed)
        };
        let seen = join_sliced((0..64).map(busy).collect()).await;
        assert!(seen.windows(4).all(|run| run[0] < run[3]), "{seen:?}");
    }
}
