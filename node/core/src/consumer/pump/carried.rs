//! Waiting pulls that a planned leadership transfer carries from one leader's pump to the next.
//!
//! Only consumers without acks and without a priority policy take part, which includes the SDKs' ordered consumers.
//! Their pulls depend on nothing else that the leader keeps in memory, such as a pin or a delivery that awaits its
//! entry. A pull with a [ticket](super::tickets) is not carried, because its client's node renews it.

use bytes::Bytes;
use headwater_protocol::api::consumer_config::PriorityPolicy;

use super::super::codec::{Malformed, Reader, put_bytes, put_u64};
use super::super::op::ConsumerId;
use super::super::state::ConsumerState;
use super::super::status::Status;
use super::requests::Waiting;
use super::{ConsumerPump, GroupRequest, PullRequest};
use crate::ids::Timestamp;

const NO_WAIT: u8 = 1;
const SENT_ANY: u8 = 2;

/// What is left of a pull that waits in no pump. Its holder must put it into one, or end it.
#[doc(hidden)]
#[derive(Debug)]
pub struct CarriedPull {
    consumer: ConsumerId,
    waiting: Waiting,
}

impl CarriedPull {
    /// The consumer that it pulls from.
    pub fn consumer(&self) -> ConsumerId {
        self.consumer
    }

    /// Where its messages go.
    pub fn inbox(&self) -> &[u8] {
        &self.waiting.reply
    }

    /// An upper bound of its encoded size.
    pub fn bytes_max(&self) -> usize {
        // The flags, and seven varints.
        self.inbox().len() + 1 + 7 * 10
    }

    /// The inbox and the status that make its client pull again.
    pub fn end(self) -> (Bytes, Status) {
        let status = Status::LeadershipChange(self.waiting.unserved());
        (self.waiting.reply, status)
    }

    /// Times are relative to `now`, because the reader has another clock.
    pub fn encode_all(pulls: &[Self], now: Timestamp) -> Vec<u8> {
        let flag = |is_set: bool, bit: u8| if is_set { bit } else { 0 };
        let mut out = Vec::new();
        for Self { consumer, waiting } in pulls {
            put_u64(&mut out, consumer.get());
            put_bytes(&mut out, &waiting.reply);
            out.push(flag(waiting.no_wait, NO_WAIT) | flag(waiting.sent_any, SENT_ANY));
            put_u64(&mut out, waiting.remaining.into());
            put_u64(&mut out, waiting.bytes_left.unwrap_or(0));
            // Zero would mean that it never expires.
            put_u64(&mut out, waiting.expires.map_or(0, |at| at.since_ns(now).max(1)));
            put_u64(&mut out, waiting.heartbeat_ns.unwrap_or(0));
            put_u64(&mut out, now.since_ns(waiting.last_sent));
        }
        out
    }

    /// Reads what [`Self::encode_all`] wrote.
    pub fn decode_all(body: &[u8], now: Timestamp) -> Result<Vec<Self>, Malformed> {
        let (mut from, mut pulls) = (Reader::new(body), Vec::new());
        while !from.is_empty() {
            let consumer = ConsumerId::new(from.u64("id")?);
            let reply = Bytes::copy_from_slice(from.bytes("inbox")?);
            let flags = from.u8("pull flags")?;
            let request = PullRequest {
                reply,
                no_wait: flags & NO_WAIT != 0,
                batch: from.u32("batch")?,
                max_bytes: Some(from.u64("byte limit")?),
                expires_ns: Some(from.u64("expiry")?),
                heartbeat_ns: Some(from.u64("heartbeat")?),
            };
            let mut waiting = Waiting::new(request, GroupRequest::default(), now);
            waiting.sent_any = flags & SENT_ANY != 0;
            waiting.last_sent = Timestamp::new(now.get().saturating_sub(from.u64("idle time")?));
            pulls.push(Self { consumer, waiting });
        }
        Ok(pulls)
    }
}

impl ConsumerPump {
    /// Takes out the pull whose turn it is, if the next leader can continue it. `logged` is the replicated state.
    #[doc(hidden)]
    pub fn take_pull(&mut self, logged: &ConsumerState, now: Timestamp) -> Option<CarriedPull> {
        let takes_part = self.options.push.is_none()
            && self.options.priority_policy == PriorityPolicy::None
            && !logged.config().tracks_acks();
        // The next leader starts at the logged position, and would repeat any later delivery.
        if !takes_part || logged.delivered().consumer.next() != self.next_cseq {
            return None;
        }
        let waiting = self.requests.pop_without_ticket()?;
        self.last_activity = now;
        Some(CarriedPull { consumer: self.id, waiting })
    }

    /// Puts a pull ahead of those that wait. It was admitted once, so `max_waiting` does not apply.
    #[doc(hidden)]
    pub fn put_pull(&mut self, pull: CarriedPull) {
        self.requests.push_front(pull.waiting);
    }
}
