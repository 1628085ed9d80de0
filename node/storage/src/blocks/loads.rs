//! The reads of one store that are on the pool, and the tasks that wait for them.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;

use super::FramePlace;
use crate::envelope::FileError;
use crate::resources::ReadPool;

/// One stream cannot occupy the whole pool.
const RUNNING_MAX: usize = ReadPool::THREADS / 2;
/// Enough for several searches by time, each of which needs up to 64 records at once.
const FINISHED_MAX: usize = 256;

/// A frame, or its nth record.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) place: FramePlace,
    pub(super) nth: Option<u32>,
}

impl Target {
    fn covers(self, place: FramePlace, nth: u32) -> bool {
        self.place == place && self.nth.is_none_or(|own| own == nth)
    }
}

struct Finished {
    target: Target,
    tick: u64,
    error: Option<Box<FileError>>,
}

#[derive(Default)]
pub(super) struct Loads {
    running: Vec<Target>,
    /// Recently finished reads. They count as ready even if the cache did not keep their data, so that a reader
    /// advances however small the cache is.
    finished: VecDeque<Finished>,
    finished_count: u64,
    has_failed: bool,
    waiting: Vec<Waker>,
}

impl Loads {
    pub(super) fn finished_count(&self) -> u64 {
        self.finished_count
    }

    pub(super) fn has_failed(&self) -> bool {
        self.has_failed
    }

    pub(super) fn is_running(&self, place: FramePlace, nth: u32) -> bool {
        self.running.iter().any(|target| target.covers(place, nth))
    }

    pub(super) fn has_just_finished(&self, place: FramePlace, nth: u32) -> bool {
        self.finished.iter().any(|finished| finished.target.covers(place, nth))
    }

    /// Returns false if the store has to wait for another of its reads first.
    pub(super) fn start(&mut self, target: Target) -> bool {
        let has_capacity = self.running.len() < RUNNING_MAX;
        self.running.extend(has_capacity.then_some(target));
        has_capacity
    }

    /// Returns the tasks to wake.
    pub(super) fn finish(&mut self, target: Target, error: Option<FileError>, tick: u64) -> Vec<Waker> {
        self.running.retain(|running| *running != target);
        self.has_failed |= error.is_some();
        self.finished.truncate(FINISHED_MAX - 1);
        self.finished.push_front(Finished { target, tick, error: error.map(Box::new) });
        self.interrupt()
    }

    /// Ends every [`PendingRead`]. Returns the tasks to wake.
    pub(super) fn interrupt(&mut self) -> Vec<Waker> {
        self.finished_count += 1;
        std::mem::take(&mut self.waiting)
    }

    /// Why the pool could not read a frame. The next attempt reads it again.
    pub(super) fn take_error(&mut self, place: FramePlace) -> Option<FileError> {
        let nth = self.finished.iter().position(|read| read.error.is_some() && read.target.place == place)?;
        self.finished.remove(nth)?.error.map(|error| *error)
    }

    /// Forgets reads that are more than a tick old, which the page cache may have dropped too.
    pub(super) fn expire(&mut self, now: u64) {
        self.finished.retain(|finished| finished.tick + 1 >= now);
        self.finished.shrink_to_fit();
    }
}

/// Resolves when a read of the store has finished. The caller then asks again for what it needs.
#[must_use = "the caller has to wait for the read"]
pub struct PendingRead {
    pub(super) loads: Arc<Mutex<Loads>>,
    /// The number of finished reads before the miss.
    pub(super) after: u64,
}

impl Future for PendingRead {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let mut loads = self.loads.lock();
        if loads.finished_count > self.after {
            return Poll::Ready(());
        }
        if !loads.waiting.iter().any(|waker| waker.will_wake(context.waker())) {
            loads.waiting.push(context.waker().clone());
        }
        Poll::Pending
    }
}
