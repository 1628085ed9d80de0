//! Payloads that several outboxes refer to, so that the receivers of one message share its bytes.
//!
//! They are recognized by their content. That covers a fan-out, and also consumers and gets that read the same stored
//! message, here or on another node. Comparing a payload costs no more than copying it.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::memory::{AccountOutput, Held, Memory, Use};

/// A smaller payload is always copied.
pub(crate) const SHARED_BYTES_MIN: usize = 32 << 10;
/// A larger payload is always shared. Below this, that would cost a system call, so it is done only to save memory.
const COPIED_BYTES_MAX: usize = 1 << 20;
/// How many payloads can be recognized.
const RECENT_MAX: usize = 8;
/// Payloads that begin alike often differ in this many last bytes.
const END_BYTES: usize = 64;

#[cfg(test)]
thread_local! {
    /// How often a payload was looked up by its content, which compares or copies all of it.
    pub(crate) static SEARCHES: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

#[derive(Debug)]
pub(crate) struct Payload {
    bytes: Box<[u8]>,
    held: Held,
}

impl Payload {
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    fn is_large(&self) -> bool {
        self.bytes.len() > COPIED_BYTES_MAX
    }

    fn equals(&self, other: &[u8]) -> bool {
        self.bytes.last_chunk::<END_BYTES>() == other.last_chunk() && *self.bytes == *other
    }
}

impl Drop for Payload {
    fn drop(&mut self) {
        if self.is_large() {
            self.held.set(0);
            self.held.memory().large_payload_changed(self.bytes.len(), false);
        }
    }
}

/// The latest shared payloads of one account, with their lengths. No other lock is taken while this one is held.
#[derive(Debug, Default)]
pub(crate) struct Payloads(Mutex<VecDeque<(usize, Weak<Payload>)>>);

impl Payloads {
    /// A shared payload with these bytes. `None` if copying them is better.
    pub(crate) fn share(
        &self,
        bytes: &[u8],
        memory: &Arc<Memory>,
        account: &Arc<AccountOutput>,
    ) -> Option<Arc<Payload>> {
        let is_worth_it = bytes.len() >= SHARED_BYTES_MIN && (bytes.len() > COPIED_BYTES_MAX || memory.is_busy());
        is_worth_it.then(|| self.find(bytes).unwrap_or_else(|| self.add(bytes, memory, account)))
    }

    fn find(&self, bytes: &[u8]) -> Option<Arc<Payload>> {
        let as_long = |(len, payload): &(usize, Weak<Payload>)| payload.upgrade().filter(|_| *len == bytes.len());
        let recent = self.0.lock().clone();
        let mut candidates = recent.iter().filter_map(as_long);
        candidates.clone().find(|payload| std::ptr::eq(payload.bytes(), bytes)).or_else(|| {
            #[cfg(test)]
            SEARCHES.set(SEARCHES.get() + 1);
            candidates.find(|payload| payload.equals(bytes))
        })
    }

    fn add(&self, bytes: &[u8], memory: &Arc<Memory>, account: &Arc<AccountOutput>) -> Arc<Payload> {
        let mut payload = Payload { bytes: bytes.into(), held: memory.hold(Use::Output, 0) };
        if payload.is_large() {
            memory.large_payload_changed(bytes.len(), true);
        }
        payload.held.count_for(account);
        payload.held.set(bytes.len());
        let (payload, mut recent) = (Arc::new(payload), self.0.lock());
        recent.truncate(RECENT_MAX - 1);
        recent.push_front((bytes.len(), Arc::downgrade(&payload)));
        payload
    }
}
