//! Admits publishes at the leader.
//!
//! An answer must not reveal state that can still be lost (I-5). One that depends on a frame in flight waits for that
//! frame. One that shows applied state waits until the store has made that durable enough.
//!
//! A rejection by admission needs the leader lease, as does a duplicate of an applied message. Waiting for a frame does
//! not replace the lease, because that frame may have been committed long before the publish arrived.

use bytes::Bytes;
use headwater_core::ids::Timestamp;
use headwater_core::memory::Pressure;
use headwater_core::replica::overload::{self, Load};
use headwater_core::stream::{Admission, BatchPart, Publish, StorageKind};
use headwater_protocol::api::error;
use headwater_protocol::fast_ingest::FastReply;
use headwater_protocol::headers::HeaderBlock;
use headwater_protocol::json;
use headwater_storage::blocks::StreamStore;

use super::{Effect, Effects, Leader, Machine};
use crate::acks::{PendingAck, Recipient};
use crate::{AckTo, PublishOutcome};

/// Load outside the replica, sampled on each tick. A stream without traffic skips ticks.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Capacity {
    pub(crate) is_wal_stalled: bool,
    pub(crate) quorum_lacks_space: bool,
    /// The highest memory pressure among the other members, learners included.
    pub(crate) peer_pressure: Pressure,
}

/// What admission needs to know about the node.
#[derive(Clone, Copy)]
pub(crate) struct PublishFacts<'a> {
    pub(crate) is_low_on_space: bool,
    pub(crate) may_compress: bool,
    /// Whether no other leader can have been elected. Costs a clock read, so it is asked only for rejections and
    /// duplicates.
    pub(crate) has_lease: &'a dyn Fn() -> bool,
    /// See [`Host::account_room`](crate::ports::Host::account_room).
    pub(crate) account_space: &'a dyn Fn(StorageKind) -> Option<u64>,
}

impl Leader {
    pub(super) fn load(&self, store: &StreamStore, is_low_on_space: bool) -> Load {
        Load {
            in_flight_bytes: self.admission.counted_in_flight_bytes(),
            dirty_bytes: store.dirty_bytes(),
            is_wal_stalled: self.capacity.is_wal_stalled,
            is_out_of_space: is_low_on_space || self.capacity.quorum_lacks_space,
        }
    }
}

/// Builds the ack of a rejection. A fast-ingest batch records the rejection at once, even if the ack is sent later.
fn rejection(to: Recipient, outcome: PublishOutcome) -> PendingAck {
    if let Recipient::Batch(message) = &to {
        message.refused();
    }
    PendingAck { to, outcome }
}

impl Machine {
    /// The bytes that the account leaves for each replica.
    pub(super) fn account_space(&self, facts: PublishFacts<'_>) -> Option<u64> {
        (facts.account_space)(self.state.settings().storage).map(|all| all / self.members.voters().len().max(1) as u64)
    }

    /// Admits or rejects one message. False if this replica does not lead.
    pub(crate) fn publish(
        &mut self,
        message: Publish<'_>,
        to: Option<Recipient>,
        facts: PublishFacts<'_>,
        fx: &mut Effects,
    ) -> bool {
        let space = self.account_space(facts);
        let Self { state, store, leader: Some(leader), .. } = self else { return false };
        let is_untold = state.settings().no_ack && to.is_some();
        // A batch counts its messages even if nobody is answered.
        let to = to.filter(|to| !state.settings().no_ack || matches!(to, Recipient::Batch(_)));
        let mut load = leader.load(store, facts.is_low_on_space);
        if message.payload.len() > headwater_core::message_size::LARGE_BYTES {
            // Only small messages get the discount, or several large ones could be in flight for each stream.
            load.in_flight_bytes = leader.admission.in_flight_bytes();
        }
        if let Some(why) = load.rejection() {
            if let Some(to) = to {
                fx.push(Effect::Ack(rejection(to, PublishOutcome::rejected(&why))));
            }
            return true;
        }
        leader.admission.set_compressing(facts.may_compress);
        leader.admission.set_account_room(space);
        let headers = message.headers;
        let admitted = match leader.admission.admit(state, store, message) {
            Ok(admitted) => admitted,
            Err(refused) => {
                let Some(to) = to else { return true };
                let ack = rejection(to, PublishOutcome::rejected(&refused.why));
                if refused.after.is_some() {
                    // Admission may just have opened that entry, to set the stream's time back.
                    fx.push(Effect::WakeLog);
                }
                match refused.after {
                    // Without a lease, the state that the rejection rests on may be out of date.
                    _ if !(facts.has_lease)() => {
                        fx.push(Effect::Ack(PendingAck { outcome: PublishOutcome::not_ready(), ..ack }))
                    }
                    Some(ordinal) => leader.waiters(ordinal).acks.push(ack),
                    None if Admission::reveals_state(&refused.why) => self.answer_when_settled(ack, fx),
                    None => fx.push(Effect::Ack(ack)),
                }
                return true;
            }
        };
        leader.queue_republished();
        if let Some(ordinal) = admitted.ordinal.filter(|_| is_untold) {
            leader.untagged_through = leader.untagged_through.max(ordinal);
        }
        let seq = admitted.seq.get();
        let outcome = match admitted.batch {
            Some(BatchPart::Kept) => {
                if let Some(to) = to {
                    fx.push(Effect::Ack(PendingAck { to, outcome: PublishOutcome::Kept }));
                }
                return true;
            }
            Some(BatchPart::Committed { count }) => {
                let batch = HeaderBlock(headers).get("Nats-Batch-Id").unwrap_or_default();
                PublishOutcome::Batch { seq, count, batch: Bytes::copy_from_slice(batch) }
            }
            None if admitted.duplicate_of.is_some() => PublishOutcome::Duplicate { seq },
            None => match leader.admission.last_counter_value() {
                Some(value) => PublishOutcome::Counted { seq, value: value.into() },
                None => PublishOutcome::Stored { seq },
            },
        };
        match (to, admitted.ordinal) {
            (Some(to), Some(ordinal)) => leader.waiters(ordinal).acks.push(PendingAck { to, outcome }),
            (Some(to), None) if !(facts.has_lease)() => {
                fx.push(Effect::Ack(rejection(to, PublishOutcome::not_ready())))
            }
            // It duplicates a message that is applied, but may not be durable yet.
            (Some(to), None) => self.answer_when_settled(PendingAck { to, outcome }, fx),
            (None, _) => {}
        }
        fx.push(Effect::WakeLog);
        true
    }

    /// As [`publish`](Self::publish), for a message of a fast-ingest batch: a numbered series of publishes that share
    /// periodic acks.
    pub(crate) fn publish_fast(
        &mut self,
        message: Publish<'_>,
        reply: &[u8],
        facts: PublishFacts<'_>,
        fx: &mut Effects,
    ) -> bool {
        let Self { state, leader: Some(leader), .. } = self else { return false };
        let settings = state.settings();
        let found = match FastReply::parse(reply) {
            _ if !settings.allow_batched => Err(error::BATCH_PUBLISH_DISABLED),
            // It cannot belong to an atomic batch as well.
            Some(reply) if HeaderBlock(message.headers).get("Nats-Batch-Id").is_none() => {
                leader.fast_batches.message(settings, &reply, message.now)
            }
            _ => Err(error::BATCH_PUBLISH_INVALID_PATTERN),
        };
        let part = match found {
            Ok(part) => part,
            Err(_) if settings.no_ack => return true,
            Err(error) => {
                let to = Recipient::Publisher(AckTo::Reply { conn: None, reply: Bytes::copy_from_slice(reply) });
                let error = if (facts.has_lease)() { error } else { error::CLUSTER_NOT_AVAILABLE };
                fx.push(Effect::Ack(PendingAck {
                    to,
                    outcome: PublishOutcome::Refused(json::to_string(&error).into()),
                }));
                return true;
            }
        };
        let (stores, progress) = part.receive(message.now);
        if !progress.is_empty() {
            fx.push(Effect::BatchProgress(part.clone(), progress));
        }
        !stores || self.publish(message, Some(Recipient::Batch(part)), facts, fx)
    }

    /// Continues a fast-ingest batch that the previous leader exported.
    pub(crate) fn import_fast_batch(&mut self, [name, stem, progress]: [&[u8]; 3], now: Timestamp) -> bool {
        let answers = !self.state.settings().no_ack;
        self.leader.as_mut().is_some_and(|leader| leader.fast_batches.import(name, stem, progress, answers, now))
    }

    /// Whether publishers must wait.
    pub(crate) fn is_full(&self) -> bool {
        self.leader.as_ref().is_some_and(|Leader { admission, .. }| {
            self.cold_reads.is_full()
                || self.waits_for_letters()
                || self.flush.is_over_budget()
                || overload::needs_backpressure(!admission.has_room(), admission.is_halted(), self.store.dirty_bytes())
        })
    }

    pub(crate) fn set_capacity(&mut self, capacity: Capacity) {
        self.budget.set_peer_pressure(capacity.peer_pressure);
        if let Some(leader) = &mut self.leader {
            leader.capacity = capacity;
        }
    }
}
