//! Bounds the API requests that are in progress.

use std::collections::BTreeMap;
use std::sync::Arc;

use headwater_core::ids::Account;
use headwater_core::memory::{MemoryBudget, RequestBytes};
use headwater_protocol::api::error::ApiError;
use parking_lot::Mutex;

use super::copy::requests::imported_stream;

/// The memory of a request's task, without its message.
const TASK_BYTES: usize = 4096;
/// A request's JSON is held about this many times: as it came, on its way to another thread or node, and parsed.
const JSON_COPIES: usize = 4;
/// What an account may have in progress, however much the others have.
const ACCOUNT_RESERVE_BYTES: usize = 128 << 10;
/// The answer to a request that gets no slot.
pub(super) const OVERLOADED: ApiError = ApiError::new(
    503,
    10_008,
    "JetStream system temporarily unavailable: too many requests for the node's memory limit",
);

pub(crate) struct ApiSlots {
    all: RequestBytes,
    by_account: Mutex<BTreeMap<Account, usize>>,
}

/// Counts a request until it is dropped.
pub(super) struct ApiSlot {
    slots: Arc<ApiSlots>,
    account: Account,
    bytes: usize,
}

impl ApiSlots {
    pub(crate) fn new(budget: &Arc<MemoryBudget>) -> Arc<Self> {
        Arc::new(Self { all: RequestBytes::new(budget), by_account: Mutex::default() })
    }

    pub(super) fn is_any_taken(&self) -> bool {
        self.all.get() > 0
    }

    /// `None` if too many requests are in progress.
    pub(super) fn take(
        self: &Arc<Self>,
        account: &Account,
        [subject, headers, payload]: [&[u8]; 3],
    ) -> Option<ApiSlot> {
        let copies = if imported_stream(subject).is_some() { 1 } else { JSON_COPIES };
        let bytes = TASK_BYTES + subject.len() + headers.len() + copies * payload.len();
        let mut by_account = self.by_account.lock();
        let own = by_account.entry(account.clone()).or_default();
        if *own + bytes > ACCOUNT_RESERVE_BYTES && !self.all.admit(usize::MAX) {
            return None;
        }
        *own += bytes;
        self.all.add(bytes);
        Some(ApiSlot { slots: Arc::clone(self), account: account.clone(), bytes })
    }
}

impl Drop for ApiSlot {
    fn drop(&mut self) {
        self.slots.all.remove(self.bytes);
        if let Some(own) = self.slots.by_account.lock().get_mut(&self.account) {
            *own -= self.bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use headwater_core::memory::Limits;

    use super::*;

    #[test]
    fn an_account_that_takes_all_slots_leaves_some_for_another() {
        let slots = ApiSlots::new(&MemoryBudget::new(256 << 20, Limits::default()));
        let (greedy, other) = (Account::new("greedy"), Account::new("other"));
        let take = |account, bytes| slots.take(account, [b"$JS.API.INFO", b"", &vec![0; bytes]]);
        let taken: Vec<_> = std::iter::from_fn(|| take(&greedy, 1 << 20)).collect();
        assert_eq!(taken.len(), 4);
        assert!(take(&greedy, 100).is_none());
        assert!(take(&other, 100).is_some() && take(&other, 1 << 20).is_none());
        drop(taken);
        assert!(!slots.is_any_taken() && take(&greedy, 1 << 20).is_some());
    }
}
