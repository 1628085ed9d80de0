//! Keeps blocking disk calls off the data thread.

use std::cell::Cell;
use std::fs::File;
use std::marker::PhantomData;
use std::sync::LazyLock;
use std::sync::mpsc::{Sender, channel};
use std::thread;

thread_local! {
    static IS_FORBIDDEN: Cell<bool> = const { Cell::new(false) };
}

/// Marks code that must not wait for the disk: the data thread, and any thread while it holds a lock that the data
/// thread takes. Files dropped meanwhile are closed on another thread, and a debug build panics on a blocking disk
/// call.
#[derive(Debug)]
pub struct NonBlocking {
    was_forbidden: bool,
    _thread: PhantomData<*const ()>,
}

impl NonBlocking {
    /// Applies to the calling thread until the guard is dropped.
    #[must_use]
    pub fn begin() -> Self {
        Self::set(true)
    }

    /// Applies to the calling thread until it ends.
    pub fn for_this_thread() {
        IS_FORBIDDEN.set(true);
    }

    fn set(is_forbidden: bool) -> Self {
        Self { was_forbidden: IS_FORBIDDEN.replace(is_forbidden), _thread: PhantomData }
    }
}

impl Drop for NonBlocking {
    fn drop(&mut self) {
        IS_FORBIDDEN.set(self.was_forbidden);
    }
}

/// Whether the calling thread may wait for the disk.
#[must_use]
pub fn may_block() -> bool {
    !IS_FORBIDDEN.get()
}

/// Lifts the guard for `call`. Each caller explains in a comment why blocking is acceptable there.
pub(crate) fn allow_blocking<T>(call: impl FnOnce() -> T) -> T {
    let _lifted = NonBlocking::set(false);
    call()
}

pub(super) fn check(call: &str) {
    debug_assert!(may_block(), "blocking disk call `{call}` on the data thread or under one of its locks");
}

/// Closes a file, on another thread if this one must not block. Closing the last descriptor of a deleted file frees its
/// blocks, and closing any file can flush it on a network volume.
pub(super) fn close(file: File) {
    // The limit of open files bounds this queue.
    static CLOSER: LazyLock<Option<Sender<File>>> = LazyLock::new(|| {
        let (sender, files) = channel();
        thread::Builder::new().name("disk-close".into()).spawn(move || files.iter().for_each(drop)).ok()?;
        Some(sender)
    });
    if !may_block()
        && let Some(closer) = &*CLOSER
    {
        let _closed_here_if_it_ended = closer.send(file);
    }
}

#[cfg(all(test, debug_assertions))]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use super::*;
    use crate::disk::{Disk, RealDisk};

    #[test]
    fn blocking_calls_panic_under_the_guard_only() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let file = RealDisk.create(&path).unwrap();
        let calls: [&dyn Fn() -> bool; 8] = [
            &|| file.write_at(0, b"x").is_ok(),
            &|| file.read_at(0, &mut [0]).is_ok(),
            &|| file.sync_data().is_ok(),
            &|| file.len().is_ok(),
            &|| RealDisk.open_read(&path).is_ok(),
            &|| RealDisk.list(dir.path()).is_ok(),
            &|| RealDisk.available_bytes(dir.path()).is_ok(),
            &|| RealDisk.remove(&path).is_ok(),
        ];
        for (nth, call) in calls.into_iter().enumerate() {
            let guard = NonBlocking::begin();
            assert!(catch_unwind(AssertUnwindSafe(call)).is_err(), "call {nth}");
            drop(guard);
            assert!(call(), "call {nth}");
        }
    }
}
