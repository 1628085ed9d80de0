//! What a pump asks about subscribers, and what it tells them besides messages.

use bytes::Bytes;

use super::ConsumerEvent;
use crate::ids::{ConsumerSeq, StreamSeq, Timestamp};
use crate::memory::Capacity;

/// The subscriptions on all nodes of the cluster.
pub trait Listeners {
    /// Changes whenever a subscription begins or ends.
    fn generation(&self) -> u64;
    /// Whether a message to the inbox of a pull request reaches a subscriber.
    fn has_subscriber(&self, inbox: &[u8]) -> bool;
    /// Whether a push consumer's subject has a member of `group` or, without one, a plain subscriber.
    fn is_bound(&self, subject: &[u8], group: Option<&[u8]>) -> bool;
    /// Whether a stream captures this consumer's advisory for the event.
    fn is_captured(&self, consumer: &str, event: &ConsumerEvent) -> bool;
    /// Reserves memory for a message of `bytes` to the subject `to`, and for further ones up to `wanted` bytes in all.
    #[doc(hidden)]
    fn reserve(&self, _to: &[u8], _bytes: usize, _wanted: usize) -> Capacity {
        Capacity::Unneeded
    }
}

/// Every subject has a subscriber, and no stream captures advisories.
pub(super) struct Everyone;

impl Listeners for Everyone {
    fn generation(&self) -> u64 {
        0
    }

    fn has_subscriber(&self, _: &[u8]) -> bool {
        true
    }

    fn is_bound(&self, _: &[u8], _: Option<&[u8]>) -> bool {
        true
    }

    fn is_captured(&self, _: &str, _: &ConsumerEvent) -> bool {
        false
    }
}

/// Something to send after the [`PumpAction`](super::PumpAction)s of the same call.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Notice {
    /// A push consumer is idle. `stalled` is the flow control request that has no response yet.
    Heartbeat { to: Bytes, last_consumer: ConsumerSeq, last_stream: StreamSeq, stalled: Option<u64> },
    /// Asks the subscriber to respond once it has processed everything before this.
    FlowControl { to: Bytes, id: u64 },
    /// A pull request names a pin that is not current. `unserved` is messages and bytes, if it was already waiting.
    WrongPin { to: Bytes, unserved: Option<(u32, u64)> },
    /// `pause_until` has passed.
    PauseEnded,
    /// A client was pinned.
    Pinned { group: String, id: String },
    /// A client lost its pin.
    Unpinned { group: String, reason: &'static str },
    /// An acknowledgement chosen by `sample_freq`.
    AckSample { seq: StreamSeq, cseq: ConsumerSeq, deliveries: u32, delay_ns: u64 },
    /// Store this advisory in the stream that captures it, then call
    /// [`ConsumerPump::dead_letter_stored`](super::ConsumerPump::dead_letter_stored). Together with the sequence,
    /// `delivered_at` identifies it across leader changes.
    DeadLetter { seq: StreamSeq, delivered_at: Timestamp, event: ConsumerEvent },
}
