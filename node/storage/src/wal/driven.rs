//! Lets a single-threaded simulation run code that blocks until the WAL has written or synced.

use std::cell::Cell;

thread_local! {
    static DRIVEN: Cell<bool> = const { Cell::new(false) };
}

/// Runs `job`. Meanwhile an inline WAL completes each request of this thread before it returns.
pub fn drive_during<T>(job: impl FnOnce() -> T) -> T {
    let before = DRIVEN.replace(true);
    let output = job();
    DRIVEN.set(before);
    output
}

pub(super) fn is_driven() -> bool {
    DRIVEN.get()
}
