//! Locks that the thread which serves everybody waits for.

use std::ops::{Deref, DerefMut};

use headwater_storage::disk::NonBlocking;
use parking_lot::{Mutex, MutexGuard};

/// A mutex that nobody may hold during a blocking disk call: in a debug build that panics.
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
