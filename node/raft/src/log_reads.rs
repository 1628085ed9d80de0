//! Bounds the memory of log entries that are read from disk, however many groups read at once (I-14). Entries in the
//! WAL's cache are not counted.
//!
//! **To apply.** openraft collects all entries of a batch before it applies the first, so a read that waited for
//! earlier entries to be applied would never end. It is therefore given placeholders, and the state machine reads the
//! commands one chunk at a time. Each chunk needs a [`Reservation`]. A group has at most one, and holds none while it
//! waits for the next.
//!
//! **To replicate.** The read counts towards the follower's window (see `window`) as if it had been sent already. So a
//! slow follower delays no read for another one, and none for applying.

use std::cell::Cell;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use headwater_core::memory::{MemoryBudget, Permit, Purpose};
use tokio::sync::{Mutex, Notify};
use tokio::time::{Instant, timeout};

/// A group that is stalled for this long gives up its reservation, so that the others can go on.
pub(super) const STALL_MAX: Duration = Duration::from_secs(5);

/// A chunk up to this size takes less than its group does, so it does not wait behind the groups that catch up.
pub(super) const FREE_BYTES_MAX: usize = 32 << 10;

/// The node's queue of groups that wait to read entries for applying. They are served in order.
#[derive(Default)]
pub(super) struct LogReads {
    /// Held by the first in the queue.
    first: Mutex<()>,
    freed: Notify,
}

impl LogReads {
    pub(super) async fn reserve(self: &Arc<Self>, budget: &Arc<MemoryBudget>, bytes: usize) -> Reservation {
        let _first = self.first.lock().await;
        let mut permit = Permit::new(budget, Purpose::LogReads);
        while !permit.try_grow_to(bytes) {
            self.freed.notified().await;
        }
        Reservation(Some(Held { permit, reads: Arc::clone(self), since: Instant::now() }))
    }
}

/// The memory for one chunk of entries. The default is none.
#[derive(Default)]
pub(super) struct Reservation(Option<Held>);

struct Held {
    permit: Permit,
    reads: Arc<LogReads>,
    since: Instant,
}

impl Drop for Held {
    fn drop(&mut self) {
        self.permit.shrink_to(0);
        self.reads.freed.notify_one();
    }
}

impl Reservation {
    /// Waits for `work`. Gives up the reservation meanwhile if it gets older than [`STALL_MAX`].
    pub(super) async fn during(&mut self, work: impl Future<Output = ()>) {
        let mut work = pin!(work);
        if self.0.is_none() || !Box::pin(self.outlasts(&mut work)).await {
            self.0 = None;
            work.await;
        }
    }

    /// Waits for `work` until the reservation is [`STALL_MAX`] old. Returns whether it has finished.
    pub(super) async fn outlasts(&self, work: impl Future<Output = ()>) -> bool {
        let age = self.0.as_ref().map_or(Duration::ZERO, |held| held.since.elapsed());
        timeout(STALL_MAX.saturating_sub(age), work).await.is_ok()
    }
}

thread_local! {
    /// Passes a size from the log reader to the replication stream that polls it, because openraft is between them.
    static READ_TO_SEND: Cell<usize> = const { Cell::new(0) };
}

/// Reports that a read of `bytes` from disk starts, for the replication stream that is being polled.
pub(super) fn note_read_to_send(bytes: usize) {
    READ_TO_SEND.set(bytes);
}

/// Calls `poll`, and also returns the bytes that it has started to read from disk.
pub(super) fn measure_read_to_send<T>(poll: impl FnOnce() -> T) -> (T, usize) {
    READ_TO_SEND.set(0);
    (poll(), READ_TO_SEND.get())
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use headwater_core::memory::Limits;

    use super::*;

    /// The share is 100 bytes.
    fn node() -> (Arc<LogReads>, Arc<MemoryBudget>) {
        (Arc::default(), MemoryBudget::new(1600, Limits::default()))
    }

    #[tokio::test]
    async fn groups_read_in_order_and_a_cancelled_one_leaves_the_queue() {
        let (reads, budget) = node();
        let held = reads.reserve(&budget, 100).await;
        let [mut cancelled, mut large, mut small] = [1, 500, 1].map(|bytes| Box::pin(reads.reserve(&budget, bytes)));
        for waiting in [&mut cancelled, &mut large, &mut small] {
            assert!(waiting.now_or_never().is_none());
        }
        drop(held);
        drop(cancelled);
        assert!((&mut small).now_or_never().is_none(), "it does not overtake");
        drop(large.await);
        drop(small.await);
        assert_eq!(budget.reserved(Purpose::LogReads), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_group_blocks_the_others_for_a_limited_time() {
        let (reads, budget) = node();
        let (mut stalled, began) = (reads.reserve(&budget, 100).await, Instant::now());
        // The first group cannot go on until the second has read.
        stalled.during(reads.reserve(&budget, 1).map(drop)).await;
        assert!((STALL_MAX..2 * STALL_MAX).contains(&began.elapsed()));
    }
}
