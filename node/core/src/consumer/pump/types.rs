//! What goes into a pump and what comes out of it.

use bytes::Bytes;

use super::super::config::ConsumerConfig;
use super::super::op::ConsumerOp;
use super::super::state::SequencePair;
use super::super::status::Status;
use crate::ids::{ConsumerSeq, StreamSeq, Timestamp};

/// How deliveries and acks relate to the log.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Tracking {
    /// A message is sent only after the entry that records its delivery is applied.
    LoggedFirst,
    /// Messages are sent at once; the entry follows. After a failover some may be delivered again.
    LoggedAfter,
    /// The leader keeps the state in memory; another leader starts at the consumer's beginning.
    Local,
}

/// The properties of a stream that [`Tracking::of`] depends on.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct StreamTraits {
    /// More than one replica.
    pub replicated: bool,
    /// Messages stay until a limit removes them, whatever consumers do.
    pub limits_retention: bool,
}

impl Tracking {
    /// Chooses a consumer's tracking. In interest and work queue streams, consumers decide which messages are removed,
    /// so everything is logged. Elsewhere an ephemeral consumer without acks, such as an ordered one, is local if it
    /// asked for memory storage or for one replica of a replicated stream. No storage setting makes a consumer forget
    /// an ack.
    pub fn of(config: &ConsumerConfig, stream: StreamTraits) -> Self {
        let wants_light_state = config.mem_storage || (stream.replicated && config.replicas == 1);
        if stream.limits_retention && wants_light_state && !config.durable && !config.tracks_acks() {
            return Self::Local;
        }
        if stream.replicated && config.tracks_acks() {
            return Self::LoggedFirst;
        }
        Self::LoggedAfter
    }
}

/// Names one proposal of one pump.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct Token(pub(super) u64);

/// A pull request, parsed.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct PullRequest {
    /// Where messages and status go.
    pub reply: Bytes,
    /// Messages wanted; 0 counts as 1.
    pub batch: u32,
    /// Do not wait for messages that are not there yet.
    pub no_wait: bool,
    /// How long the request stays open; `None` is until it is served.
    pub expires_ns: Option<u64>,
    /// Bytes at most.
    pub max_bytes: Option<u64>,
    /// Send a heartbeat after this much silence.
    pub heartbeat_ns: Option<u64>,
}

/// A client's response to a delivery.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum AckVerb {
    /// `+ACK`: the message was processed.
    Ack,
    /// `-NAK`: redeliver the message, now or after this many nanoseconds.
    Nak { delay_ns: Option<u64> },
    /// `+WPI`: the message is still being processed, so its ack wait restarts.
    Progress,
    /// `+TERM`: never redeliver the message.
    Term { reason: Option<String> },
    /// `+NXT`: an ack and a pull request, whose `reply` is the ack's reply subject.
    Next(PullRequest),
}

/// An acknowledgement as it came in.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Ack {
    /// The message.
    pub seq: StreamSeq,
    /// The delivery.
    pub cseq: ConsumerSeq,
    /// The kind of acknowledgement.
    pub verb: AckVerb,
    /// The subject for the server's reply. Not used by [`AckVerb::Next`].
    pub reply: Option<Bytes>,
}

/// A message to send now. The ack subject is made of these numbers and the message's stored time.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Delivery {
    /// The inbox of the request that it serves.
    pub to: Bytes,
    /// The message.
    pub seq: StreamSeq,
    /// Its consumer sequence.
    pub cseq: ConsumerSeq,
    /// The delivery count of this message, starting at 1.
    pub deliveries: u32,
    /// Matching messages after this one that were never delivered.
    pub pending: u64,
}

/// An event that is published as an advisory.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum ConsumerEvent {
    /// A message reached `max_deliver` unacknowledged.
    MaxDeliveries { seq: StreamSeq, deliveries: u32 },
    /// A client sent a nak.
    Naked { seq: StreamSeq, cseq: ConsumerSeq, deliveries: u32 },
    /// A client terminated a message, or the message was deleted or is unreadable.
    Terminated { seq: StreamSeq, cseq: ConsumerSeq, deliveries: u32, reason: Option<String> },
}

/// An action that the pump's caller must perform.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum PumpAction {
    /// Put these operations into the log, in order, as one proposal.
    Propose { token: Token, ops: Vec<ConsumerOp> },
    /// Send a message.
    Deliver(Delivery),
    /// Send a status message.
    Status { to: Bytes, status: Status },
    /// Send an empty message: the ack took effect.
    AckReply { to: Bytes },
    /// Publish an advisory.
    Event(ConsumerEvent),
}

/// Why a pump ends.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum EndReason {
    /// The consumer (or its stream) is gone.
    ConsumerDeleted,
    /// This node does not lead the group any more.
    LeadershipChange,
    /// This node stops.
    ServerShutdown,
}

/// The consumer as ConsumerInfo shows it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct ConsumerInfo {
    /// The last delivery.
    pub delivered: SequencePair,
    /// When that was.
    pub last_delivered_at: Option<Timestamp>,
    /// Everything up to here is settled.
    pub ack_floor: SequencePair,
    /// When this leader last saw an ack.
    pub last_ack_at: Option<Timestamp>,
    /// Delivered and not settled.
    pub num_ack_pending: u64,
    /// Delivered more than once and not settled.
    pub num_redelivered: u64,
    /// Open pull requests.
    pub num_waiting: u64,
    /// Matching messages never delivered.
    pub num_pending: u64,
    /// The pause's end, if deliveries are paused.
    pub paused_until: Option<Timestamp>,
}
