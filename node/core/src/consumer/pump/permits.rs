//! Reserves memory for deliveries before they are assigned, so that a consumer waits for a slow receiver (ADR 84).

use std::collections::VecDeque;

use super::super::op::ConsumerId;
use super::requests::Waiting;
use super::{Listeners, Token};
use crate::ids::Timestamp;
use crate::memory::{Capacity, trim};

/// The bytes that one consumer assigns in a turn, besides its last message.
pub(super) const TURN_BYTES: usize = 1 << 20;
/// The bytes that a delivery takes besides its content: roughly its control line, with the ack subject.
pub(super) const FRAMING_BYTES: usize = 128;
/// Deliveries give up their permits if their entry takes this long, so a stream without a quorum blocks no other.
const HOLD_MAX_NS: u64 = 1_000_000_000;

/// What one request has been granted in a turn.
#[derive(Debug)]
struct Grant {
    request: u64,
    capacity: Capacity,
    unused_bytes: usize,
}

/// The permits of one turn of a pump.
#[derive(Debug, Default)]
pub(super) struct TurnPermits {
    grants: Vec<Grant>,
    /// The bytes of the messages that were assigned.
    pub(super) used_bytes: usize,
}

impl TurnPermits {
    /// What a request can be sent without another [`reserve`](Self::reserve).
    pub(super) fn unused_bytes(&self, request: u64, waiting: &Waiting) -> usize {
        self.grants.get(waiting.grant).filter(|grant| grant.request == request).map_or(0, |grant| grant.unused_bytes)
    }

    /// Whether there is capacity to send `bytes` to a request. `expected` counts the messages that may follow in this
    /// turn.
    pub(super) fn reserve(
        &mut self,
        (request, waiting): (u64, &mut Waiting),
        bytes: usize,
        expected: impl FnOnce(&Waiting) -> usize,
        listeners: &dyn Listeners,
    ) -> bool {
        match self.grants.get(waiting.grant).filter(|grant| grant.request == request) {
            Some(Grant { capacity: Capacity::Full, .. }) => return false,
            Some(grant) if bytes <= grant.unused_bytes => return true,
            _ => {}
        }
        let wanted = bytes.saturating_mul(expected(waiting)).min(TURN_BYTES).max(bytes);
        let capacity = listeners.reserve(&waiting.reply, bytes, wanted);
        let unused_bytes = match &capacity {
            Capacity::Reserved(permit) => permit.bytes(),
            Capacity::Unneeded => usize::MAX,
            Capacity::Full => 0,
        };
        waiting.grant = self.grants.len();
        self.grants.push(Grant { request, capacity, unused_bytes });
        unused_bytes > 0
    }

    /// Uses bytes that [`reserve`](Self::reserve) has just found for this request.
    pub(super) fn spend(&mut self, waiting: &Waiting, bytes: usize) {
        self.grants[waiting.grant].unused_bytes -= bytes;
        self.used_bytes += bytes;
    }

    /// Returns what was not used.
    pub(super) fn trim(&mut self) {
        self.grants.retain_mut(|grant| {
            let Capacity::Reserved(permit) = &mut grant.capacity else { return false };
            permit.shrink_to(permit.bytes() - std::mem::take(&mut grant.unused_bytes));
            permit.bytes() > 0
        });
    }
}

/// The permits for all of a stream's deliveries that are assigned and not yet sent.
#[derive(Debug, Default)]
pub(super) struct HeldPermits {
    /// For deliveries among the actions of the last poll.
    sending: Vec<TurnPermits>,
    /// For deliveries that wait for their entries, in the order of the log, with the time at which they expire.
    logging: VecDeque<(ConsumerId, Token, Timestamp, TurnPermits)>,
}

impl HeldPermits {
    /// `proposal` is the one that the deliveries wait for.
    pub(super) fn keep(&mut self, id: ConsumerId, proposal: Option<Token>, permits: TurnPermits, now: Timestamp) {
        match proposal {
            _ if permits.grants.is_empty() => {}
            Some(token) => self.logging.push_back((id, token, now.plus_ns(HOLD_MAX_NS), permits)),
            None => self.sending.push(permits),
        }
    }

    pub(super) fn release(&mut self, now: Timestamp, is_in_flight: impl Fn(ConsumerId, Token) -> bool) {
        self.sending.clear();
        while self
            .logging
            .pop_front_if(|(id, token, expires, _)| *expires <= now || !is_in_flight(*id, *token))
            .is_some()
        {}
    }

    pub(super) fn trim(&mut self) {
        trim!(self.sending, self.logging);
    }

    pub(super) fn next_expiry(&self) -> Option<Timestamp> {
        self.logging.front().map(|(_, _, expires, _)| *expires)
    }
}
