//! A limit on stored bytes that a reload can change.

use std::sync::Arc;

use parking_lot::Mutex;

/// Clones share the value. `None` is no limit.
#[derive(Clone, Debug, Default)]
pub(crate) struct StoreLimit(Arc<Mutex<Option<u64>>>);

impl StoreLimit {
    pub(crate) fn new(bytes: Option<u64>) -> Self {
        Self(Arc::new(Mutex::new(bytes)))
    }

    pub(crate) fn get(&self) -> Option<u64> {
        *self.0.lock()
    }

    pub(super) fn set(&self, bytes: Option<u64>) {
        *self.0.lock() = bytes;
    }
}
