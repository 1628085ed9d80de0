//! Publishes at the stream's leader.

use std::sync::Arc;

use bytes::Bytes;
use headwater_core::format_level::FormatLevel;
use headwater_core::frame::FrameKind;
use headwater_core::stream::{BatchPart, IN_FLIGHT_BYTES_MAX, PubRefusal, Publish};
use headwater_protocol::headers::HeaderBlock;

use super::acks::{AckTo, PendingAck};
use super::drive::{not_ready, refusal_json};
use super::forward::Fate;
use super::gate::Answers;
use super::leading::Leading;
use super::replica::{DIRTY_BYTES_MAX, Inner, StreamReplica};

/// Makes the copies of messages that were just admitted wait like their acknowledgements.
pub(super) fn queue_republished(leading: &mut Leading) {
    while let Some((ordinal, copy)) = leading.admission.next_republished() {
        let fate = Fate::Stored { seq: copy.seq.get() };
        leading.waiters(ordinal).acks.push(PendingAck { to: AckTo::Republish(Box::new(copy)), fate });
    }
}

impl StreamReplica {
    /// Admits one message, or refuses it. `to` is answered when that may be known; `None` wants no answer.
    /// Returns false if this replica does not lead.
    pub(crate) fn publish(self: &Arc<Self>, subject: &[u8], headers: &[u8], payload: &[u8], to: Option<AckTo>) -> bool {
        let mut guard = self.lock();
        let inner = &mut *guard;
        let Inner { state, store, leading: Some(leading), gate, .. } = inner else { return false };
        // A batch keeps count of its messages also where nobody is answered.
        let to = to.filter(|to| !state.settings().no_ack || matches!(to, AckTo::Batch(_)));
        let refuse = |to: Option<AckTo>, fate: Fate| {
            if let Some(to) = to {
                to.refused();
                self.acks.answer(&to, &fate);
            }
            true
        };
        if leading.admission.in_flight_bytes() >= 2 * IN_FLIGHT_BYTES_MAX
            || store.dirty_bytes() >= 2 * DIRTY_BYTES_MAX
            || self.log_is_stuck()
        {
            // Publishers were asked to wait and could not any longer: nothing commits, or nothing gets to the disk.
            return refuse(to, not_ready());
        }
        if self.lacks_room() {
            return refuse(to, Fate::Refused(refusal_json(&PubRefusal::NoRoom)));
        }
        leading.admission.set_compressing(self.context.format_level.allows(FormatLevel::COMPRESSED_PAYLOADS));
        let now = headwater_host::clock::now();
        let admitted = match leading.admission.admit(state, store, Publish { subject, headers, payload, now }) {
            Ok(admitted) => admitted,
            Err(refused) => {
                let fate = match refused.why {
                    PubRefusal::NotReady => not_ready(),
                    why => Fate::Refused(refusal_json(&why)),
                };
                return match (to, refused.after) {
                    (Some(to), Some(ordinal)) => {
                        to.refused();
                        leading.waiters(ordinal).acks.push(PendingAck { to, fate });
                        true
                    }
                    // Without a lease, the state that the rejection rests on may be out of date.
                    (to, _) if !self.leads_alone() => refuse(to, not_ready()),
                    (to, _) => refuse(to, fate),
                };
            }
        };
        queue_republished(leading);
        let seq = admitted.seq.get();
        let fate = match admitted.batch {
            Some(BatchPart::Kept) => {
                if let Some(to) = to {
                    self.acks.answer(&to, &Fate::Kept);
                }
                return true;
            }
            Some(BatchPart::Committed { count }) => {
                let batch = HeaderBlock(headers).get("Nats-Batch-Id").unwrap_or_default();
                Fate::Batch { seq, count, batch: Bytes::copy_from_slice(batch) }
            }
            None if admitted.duplicate_of.is_some() => Fate::Duplicate { seq },
            None => match leading.admission.last_counter_value() {
                Some(value) => Fate::Counted { seq, value: value.into() },
                None => Fate::Stored { seq },
            },
        };
        match (to, admitted.ordinal) {
            (Some(to), Some(ordinal)) => leading.waiters(ordinal).acks.push(PendingAck { to, fate }),
            (Some(to), None) if !self.leads_alone() => return refuse(Some(to), not_ready()),
            // The message it repeats is applied, and may still wait to be as safe as the stream promises.
            (Some(to), None) if gate.is_shut() => {
                let need = self.answer_need(inner, FrameKind::Messages);
                let answers = Answers { acks: vec![PendingAck { to, fate }], ..Answers::default() };
                inner.gate.push(inner.state.applied().index, need, answers);
            }
            (Some(to), None) => self.acks.answer(&to, &fate),
            (None, _) => {}
        }
        drop(guard);
        self.wake.notify_one();
        true
    }

    /// Whether publishers must wait: too much is in flight here.
    pub(crate) fn is_full(&self) -> bool {
        let inner = self.lock();
        let waits = |l: &Leading| {
            !l.admission.has_room() && !l.admission.is_halted() || inner.store.dirty_bytes() >= DIRTY_BYTES_MAX
        };
        inner.leading.as_ref().is_some_and(waits)
    }
}
