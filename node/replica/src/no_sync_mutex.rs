//! A mutex for state that a data thread locks. Holding it across a blocking disk call would stall every stream on that
//! thread.

use std::ops::{Deref, DerefMut};

use headwater_storage::disk::NonBlocking;
use parking_lot::{Mutex, MutexGuard};

/// A mutex that must not be held during a blocking disk call. A debug build panics if it is.
#[derive(Default)]
pub struct NoSyncMutex<T>(Mutex<T>);

pub struct NoSyncGuard<'a, T> {
    held: MutexGuard<'a, T>,
    _non_blocking: NonBlocking,
}

impl<T> NoSyncMutex<T> {
    pub fn new(value: T) -> Self {
        Self(Mutex::new(value))
    }

    pub fn lock(&self) -> NoSyncGuard<'_, T> {
        NoSyncGuard { held: self.0.lock(), _non_blocking: NonBlocking::begin() }
    }
}

impl<T> Deref for NoSyncGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.held
    }
}

impl<T> DerefMut for NoSyncGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.held
    }
}
