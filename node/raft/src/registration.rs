//! Lets a channel's receiver see, without a lock, that its task is still registered for the next wakeup.
//!
//! Each of openraft's tasks waits on several channels and polls them all whenever one is ready, so most polls find
//! nothing new.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::task::Waker;

/// Counts how often a channel has removed its wakers to wake them.
#[derive(Default)]
pub(super) struct WakeCount(AtomicU64);

/// A waker's identity and the count at which it was registered. The channel holds a clone until the count changes, so
/// no other task can have that identity meanwhile.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Registration {
    count: u64,
    data: usize,
    vtable: usize,
}

impl WakeCount {
    /// The caller must hold the lock that guards the wakers.
    pub(super) fn increment(&self) {
        self.0.store(self.0.load(Relaxed) + 1, Release);
    }

    /// The registration that `waker` would have now. It equals one taken earlier under the lock only while `waker` is
    /// still registered.
    pub(super) fn registration(&self, waker: &Waker) -> Registration {
        let (data, vtable) = (waker.data().addr(), std::ptr::from_ref(waker.vtable()).addr());
        Registration { count: self.0.load(Acquire), data, vtable }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::Arc;
    use std::task::{Context, Wake};

    use openraft::rt::mpsc::{Mpsc as _, MpscReceiver as _};
    use openraft::rt::watch::{Watch as _, WatchReceiver as _, WatchSender as _};

    use super::*;

    #[derive(Default)]
    struct Task(AtomicU64);

    impl Wake for Task {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Relaxed);
        }
    }

    fn is_ready(future: impl Future, task: &Arc<Task>) -> bool {
        pin!(future).poll(&mut Context::from_waker(&Waker::from(Arc::clone(task)))).is_ready()
    }

    #[test]
    fn each_event_wakes_the_task_that_polled_last() {
        let (to_queue, mut queue) = crate::mpsc::Mpsc::channel(1);
        let (to_watch, mut watch) = crate::watch::Watch::channel(0);
        let tasks: [Arc<Task>; 2] = Default::default();
        for polls in [&[0, 0][..], &[0], &[0, 1, 1], &[1, 0, 1, 0]] {
            for task in polls {
                assert!(!is_ready(queue.recv(), &tasks[*task]) && !is_ready(watch.changed(), &tasks[*task]));
            }
            to_queue.push(()).unwrap();
            to_watch.send(1).unwrap();
            let last = &tasks[polls[polls.len() - 1]];
            assert_eq!(last.0.swap(0, Relaxed), 2, "{polls:?}");
            assert!(is_ready(queue.recv(), last) && is_ready(watch.changed(), last));
        }
        assert!(!is_ready(queue.recv(), &tasks[0]) && !is_ready(watch.changed(), &tasks[0]));
        drop((to_queue, to_watch));
        assert!(is_ready(queue.recv(), &tasks[0]) && is_ready(watch.changed(), &tasks[0]));
    }
}
