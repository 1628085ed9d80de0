//! The requests that one connection may still answer under `allow_responses`.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// Above this, the oldest unanswered requests of a connection are forgotten.
const BYTES_MAX: usize = 8 << 20;
/// What a request takes besides its reply subject.
const ENTRY_BYTES: usize = 128;

/// How often, and for how long, a request may be answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResponseLimit {
    /// Replies to one request.
    pub messages: u64,
    /// Counted from its delivery.
    pub expires_ms: u64,
}

#[derive(Debug)]
struct Grant {
    serial: u64,
    left: u64,
    until_ms: u64,
}

/// Reply subjects that were delivered. Times are monotonic.
#[derive(Debug, Default)]
pub struct Responses {
    by_subject: HashMap<Arc<[u8]>, Grant>,
    by_age: BTreeMap<u64, Arc<[u8]>>,
    serial: u64,
    bytes: usize,
}

impl Responses {
    /// A request was delivered.
    pub fn grant(&mut self, reply: &[u8], limit: ResponseLimit, now_ms: u64) {
        self.remove(reply);
        while let Some((_, oldest)) = self.by_age.first_key_value()
            && (self.bytes >= BYTES_MAX || self.by_subject[oldest].until_ms < now_ms)
        {
            self.remove(&Arc::clone(oldest));
        }
        self.serial += 1;
        self.bytes += ENTRY_BYTES + reply.len();
        let grant =
            Grant { serial: self.serial, left: limit.messages, until_ms: now_ms.saturating_add(limit.expires_ms) };
        let reply = Arc::<[u8]>::from(reply);
        self.by_age.insert(self.serial, Arc::clone(&reply));
        self.by_subject.insert(reply, grant);
    }

    /// Whether `subject` may be published to, which uses up one reply.
    pub fn take(&mut self, subject: &[u8], now_ms: u64) -> bool {
        let Some(grant) = self.by_subject.get_mut(subject) else { return false };
        let is_allowed = now_ms <= grant.until_ms;
        grant.left = grant.left.saturating_sub(1);
        if !is_allowed || grant.left == 0 {
            self.remove(subject);
        }
        is_allowed
    }

    fn remove(&mut self, subject: &[u8]) {
        if let Some(grant) = self.by_subject.remove(subject) {
            self.by_age.remove(&grant.serial);
            self.bytes -= ENTRY_BYTES + subject.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TWICE: ResponseLimit = ResponseLimit { messages: 2, expires_ms: 100 };

    #[test]
    fn a_request_is_answered_as_often_and_as_long_as_allowed() {
        let mut responses = Responses::default();
        responses.grant(b"a", TWICE, 0);
        responses.grant(b"b", TWICE, 0);
        assert_eq!([1, 2, 3].map(|now| responses.take(b"a", now)), [true, true, false]);
        assert!(!responses.take(b"b", 101) && !responses.take(b"never", 0));
        assert_eq!(responses.bytes, 0);
    }

    #[test]
    fn unanswered_requests_take_bounded_memory() {
        let mut responses = Responses::default();
        let reply = |n: usize| format!("{n:01000}").into_bytes();
        (0..20_000).for_each(|n| responses.grant(&reply(n), TWICE, 0));
        assert!(responses.bytes < BYTES_MAX + 2000);
        assert!(!responses.take(&reply(0), 0) && responses.take(&reply(19_000), 0));
        responses.grant(b"later", TWICE, 101);
        assert_eq!(responses.by_subject.len(), 1);
    }
}
