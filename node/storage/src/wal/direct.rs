//! Lets a data thread, which runs streams on an async runtime, write a few small records itself. That costs less than
//! waking the WAL's writer thread and being woken by it.
//!
//! Any write can hang, so it never happens inside a task. Instead the WAL signals the thread's [`DirectWriter`], and
//! the thread leaves the async runtime for the write. If the write hangs, a standby thread can take over the runtime.

use std::cell::RefCell;
use std::marker::PhantomData;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::MutexGuard;

use super::shared::Shared;
use super::state::Ready;
use crate::disk::allow_blocking;

thread_local! {
    static REQUEST: RefCell<Request> = RefCell::default();
}

#[derive(Default)]
struct Request {
    writer: Option<Waker>,
    wal: Option<Arc<Shared>>,
}

/// Asks this thread's [`DirectWriter`] for a write. Returns false if the thread has none, or if another WAL's request
/// is pending.
pub(super) fn request(shared: &Arc<Shared>) -> bool {
    REQUEST.with_borrow_mut(|Request { writer, wal }| {
        let Some(writer) = writer else { return false };
        writer.wake_by_ref();
        Arc::ptr_eq(wal.get_or_insert_with(|| Arc::clone(shared)), shared)
    })
}

/// Receives the small writes that are requested on this thread while it must not block.
#[derive(Debug, Default)]
pub struct DirectWriter(PhantomData<*const ()>);

impl DirectWriter {
    /// The next write to perform.
    pub fn poll(&self, context: &Context<'_>) -> Poll<DirectWrite> {
        REQUEST.with_borrow_mut(|Request { writer, wal }| {
            writer.get_or_insert_with(|| context.waker().clone()).clone_from(context.waker());
            wal.take().map_or(Poll::Pending, |shared| Poll::Ready(DirectWrite(shared)))
        })
    }
}

impl Drop for DirectWriter {
    fn drop(&mut self) {
        if let Some(shared) = REQUEST.take().wal {
            shared.work.notify_one();
        }
    }
}

/// A requested write.
#[must_use = "the WAL writer was not woken"]
pub struct DirectWrite(Arc<Shared>);

impl DirectWrite {
    /// Writes what is queued, or wakes the writer if that is no longer expected to be quick. May block.
    pub fn perform(&self) -> Written<'_> {
        // The caller is outside the runtime.
        allow_blocking(|| self.0.write_if_quick())
    }
}

/// A write whose callbacks have not run. It keeps the writer's lock, so that they run before those of later records.
#[derive(Default)]
#[must_use = "the callbacks have to run"]
pub struct Written<'a>(pub(super) Option<(MutexGuard<'a, Vec<u8>>, Ready)>);

impl Written<'_> {
    /// Runs the callbacks. Inside the runtime they wake tasks without a system call.
    pub fn report(self) {
        if let Some((_writer, ready)) = self.0 {
            ready.run();
        }
    }
}
