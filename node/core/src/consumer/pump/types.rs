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
    /// A message is sent only when the entry that says so is applied.
    LoggedFirst,
    /// Messages are sent at once; the entry follows. After a failover some may be delivered again.
    LoggedAfter,
    /// The leader keeps the state in memory; another leader starts at the consumer's beginning.
    Local,
}

/// What matters of the stream for [`Tracking::of`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct StreamTraits {
    /// More than one replica.
    pub replicated: bool,
    /// Messages stay until a limit removes them, whatever consumers do.
    pub limits_retention: bool,
}

impl Tracking {
    /// The rule: consumers decide about removal in interest and work-queue streams, so there everything is logged.
    /// Elsewhere an ephemeral consumer without acks, such as an ordered one, is local if it asked for memory or for
    /// one replica of a replicated stream. No storage hint makes a consumer forget an acknowledgement.
    pub fn of(config: &ConsumerConfig, stream: StreamTraits) -> Self {
        let modest = config.mem_storage || (stream.replicated && config.replicas == 1);
        if stream.limits_retention && modest && !config.durable && !config.tracks_acks() {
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

/// What a client says of a delivery.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum AckVerb {
    /// Done.
    Ack,
    /// Again, now or after this many nanoseconds.
    Nak { delay_ns: Option<u64> },
    /// Being worked on.
    Progress,
    /// Never again.
    Term { reason: Option<String> },
    /// Done, and a pull request (its `reply` is the ack's reply subject).
    Next(PullRequest),
}

/// An acknowledgement as it came in.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Ack {
    /// The message.
    pub seq: StreamSeq,
    /// The delivery.
    pub cseq: ConsumerSeq,
    /// What it says.
    pub verb: AckVerb,
    /// Where the confirmation goes; not used by [`AckVerb::Next`].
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
    /// The how manieth delivery of this message, from 1.
    pub deliveries: u32,
    /// Matching messages behind this one that were never delivered.
    pub pending: u64,
}

/// Something others may want to know (advisories).
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum ConsumerEvent {
    /// A message reached `max_deliver` unacknowledged.
    MaxDeliveries { seq: StreamSeq, deliveries: u32 },
    /// A client refused a message for now.
    Naked { seq: StreamSeq, cseq: ConsumerSeq, deliveries: u32 },
    /// A client refused a message for good.
    Terminated { seq: StreamSeq, cseq: ConsumerSeq, deliveries: u32, reason: Option<String> },
}

/// What the shell has to do.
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
