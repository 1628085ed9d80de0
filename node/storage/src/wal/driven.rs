//! Lets a single-threaded simulation run code that blocks until the WAL has written or synced, and write during a sync.

use std::cell::Cell;

use super::Wal;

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

impl Wal {
    /// For an inline WAL: begins a sync if one is due, or if `force` is set and anything is unsynced. Returns whether
    /// one is under way. It lasts until [`end_sync`](Self::end_sync), or until a step has to wait for it.
    #[doc(hidden)]
    pub fn begin_sync(&self, force: bool) -> bool {
        let mut begun = self.shared.begun_sync.lock();
        *begun = begun.take().or_else(|| self.shared.begin_sync(force));
        begun.is_some()
    }

    /// For an inline WAL: makes the fsync calls of the sync that is under way, if any, and reports it.
    #[doc(hidden)]
    pub fn end_sync(&self) {
        let begun = self.shared.begun_sync.lock().take();
        begun.into_iter().for_each(|sync| self.shared.end_sync(sync));
    }

    /// For an inline WAL: does housekeeping until none is left, or until it needs an fsync for a segment's file. Returns
    /// whether it does. That lasts until [`end_keeper_sync`](Self::end_keeper_sync), or until a step has to wait for it.
    #[doc(hidden)]
    pub fn begin_keeper_sync(&self) -> bool {
        while !self.shared.awaits_keeper_sync() && self.shared.begin_keep_step() {}
        self.shared.awaits_keeper_sync()
    }

    /// For an inline WAL: makes the keeper's fsync that is under way, if any.
    #[doc(hidden)]
    pub fn end_keeper_sync(&self) {
        self.shared.end_keeper_sync();
    }
}
