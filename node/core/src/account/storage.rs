//! The bytes that each account stores, from what the leaders of its streams report.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};

use crate::ids::StreamId;

/// One stream's size.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamSize {
    /// The stream.
    pub stream: StreamId,
    /// Its account.
    pub account: String,
    /// It counts against the limit on memory, not that on file storage.
    pub in_memory: bool,
    /// Bytes of messages, times the number of replicas.
    pub bytes: u64,
}

/// The last reported size of each stream. A stream without a leader keeps its size, and one with two counts once.
#[derive(Debug, Default)]
pub struct Ledger {
    streams: HashMap<StreamId, StreamSize>,
    /// By account: file storage and memory.
    totals: HashMap<String, [u128; 2]>,
}

impl Ledger {
    /// Records a stream's size. False if it has not changed.
    pub fn record(&mut self, size: &StreamSize) -> bool {
        if self.streams.get(&size.stream) == Some(size) {
            return false;
        }
        self.forget(size.stream);
        self.totals.entry(size.account.clone()).or_default()[usize::from(size.in_memory)] += u128::from(size.bytes);
        self.streams.insert(size.stream, size.clone());
        true
    }

    /// The stream was deleted.
    pub fn forget(&mut self, stream: StreamId) {
        if let Some(old) = self.streams.remove(&stream)
            && let Some(totals) = self.totals.get_mut(&old.account)
        {
            totals[usize::from(old.in_memory)] -= u128::from(old.bytes);
        }
    }

    /// The streams that have a size.
    pub fn streams(&self) -> impl Iterator<Item = StreamId> {
        self.streams.keys().copied()
    }

    /// How much of its account's `limit` the other streams leave for `stream`. Its own size is left out because its
    /// leader knows that exactly.
    pub fn room(&self, account: &str, in_memory: bool, stream: StreamId, limit: u64) -> u64 {
        let total = self.totals.get(account).map_or(0, |totals| totals[usize::from(in_memory)]);
        let own = self.streams.get(&stream).filter(|own| own.in_memory == in_memory).map_or(0, |own| own.bytes);
        limit.saturating_sub(u64::try_from(total.saturating_sub(own.into())).unwrap_or(u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_gets_what_the_others_of_its_account_and_kind_leave() {
        let mut ledger = Ledger::default();
        let size = |id, account: &str, in_memory, bytes| StreamSize {
            stream: StreamId::new(id),
            account: account.to_owned(),
            in_memory,
            bytes,
        };
        for size in [size(1, "A", false, 10), size(2, "A", false, 30), size(3, "A", true, 7), size(4, "B", false, 99)] {
            assert!(ledger.record(&size) && !ledger.record(&size));
        }
        let available = |ledger: &Ledger, id| ledger.room("A", false, StreamId::new(id), 100);
        assert_eq!([1, 2, 5].map(|id| available(&ledger, id)), [70, 90, 60]);
        ledger.record(&size(2, "A", false, 500));
        assert_eq!([1, 2].map(|id| available(&ledger, id)), [0, 90]);
        ledger.forget(StreamId::new(2));
        assert_eq!((available(&ledger, 1), ledger.room("A", true, StreamId::new(5), 10)), (100, 3));
    }
}
