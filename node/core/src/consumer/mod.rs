//! Consumers: the state every replica keeps, and the pump that the leader alone runs.
//!
//! ```text
//!  pull, acks ─▶ ConsumerPump (leader) ─ Propose(ops) ─▶ group's log ─▶ ConsumerSet::apply (all replicas)
//!                     │    ▲                                                   │
//!   messages, status ◀┘    └──────────────── applied(token) ◀──────────────────┘
//! ```
//!
//! Only [`ConsumerOp`]s from the log change a [`ConsumerSet`], so replicas agree. A [`ConsumerPump`] drives one
//! consumer's deliveries, and owns the state that may be lost with a leader: waiting requests, timers, and deliveries
//! whose entry is not applied yet.
//!
//! A message is *pending* from its delivery until it is *settled* by an ack or a term, or *exhausted* by reaching
//! `max_deliver`. A *backfill* is the set of messages behind a work queue consumer's position that it must still
//! deliver, because an update added their subject to its filters. A consumer that keeps the order per key has one too:
//! the messages that it has *deferred*, because an earlier message of their key was outstanding.

mod codec;
mod config;
mod from_api;
mod image;
pub(crate) mod letters;
mod lookup;
mod nats;
mod nats_replays;
mod nats_starts;
mod op;
mod open_pulls;
mod options;
mod position;
mod pump;
mod rules;
mod set;
mod state;
mod status;
mod unmatched;
mod view;
mod window;

pub use codec::Malformed;
pub use config::{AckPolicy, ConsumerConfig, DeliverPolicy, Filters, UpdateRefusal};
pub use from_api::Unsupported;
#[doc(hidden)]
pub use headwater_protocol::api::consumer_settings::KeyOrder;
#[doc(hidden)]
pub use letters::{HeldLetters, LetterQueue};
pub(crate) use nats_replays::replay_warnings;
#[doc(hidden)]
pub use nats_starts::NatsStarts;
#[doc(hidden)]
pub use op::encode_forwarded;
#[cfg(test)]
pub(crate) use op::encode_reason;
pub(crate) use op::{ConsumerEntry, decode_changes};
pub use op::{
    ConsumerId, ConsumerOp, CreateConsumer, DeliveredRun, SeqRun, StartAt, UpdateConsumer, decode_ops, encode_ops,
};
#[doc(hidden)]
pub use open_pulls::{OpenPulls, Renewal};
pub use position::CheckedPosition;
pub use pump::{
    Ack, AckVerb, ConsumerEvent, ConsumerInfo, ConsumerPump, Delivery, EndReason, GroupRequest, Listeners, Notice, Pin,
    PullRequest, PumpAction, PumpSet, StreamTraits, Token, Tracking, Turn,
};
#[doc(hidden)]
pub use pump::{CarriedPull, Dispatch, OldestMessages, Ticket, Withdrawal};
pub(crate) use set::Rules;
pub use set::{ConsumerEffects, ConsumerSet, CreateOutcome};
pub use state::{ConsumerState, SequencePair};
pub use status::Status;
#[doc(hidden)]
pub use status::Unserved;
#[doc(hidden)]
pub use unmatched::UnmatchedPending;
pub use view::{LiveMessages, MessageView, Readable};
pub use window::Pending;

#[cfg(test)]
mod tests;
