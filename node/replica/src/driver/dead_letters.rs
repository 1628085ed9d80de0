//! Stores *dead letters*: advisories about messages that a consumer will never deliver again.
//!
//! If a stream captures the advisory, it is stored there before the consumer gives the message up. For a message that
//! its stream removed while it was unacknowledged, the advisory is stored afterwards.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use headwater_core::consumer::{ConsumerEvent, ConsumerId, Pending};
use headwater_core::ids::{StreamSeq, Term, Timestamp};
use headwater_core::stream::PubRefusal;
use headwater_protocol::headers::HeaderBuilder;
use serde_json::Value;

use super::Driver;
use super::advisories::names;
use super::consumers::DEAD_LETTERS_MAX;
use crate::Replica;
use crate::machine::Machine;
use crate::ports::Message;

/// The pause between attempts to store an advisory in a stream that is unavailable.
const STORE_RETRY: Duration = Duration::from_millis(250);

pub(super) struct DeadLetter {
    pub(super) term: Term,
    pub(super) consumer: ConsumerId,
    pub(super) name: String,
    pub(super) seq: StreamSeq,
    pub(super) delivered_at: Timestamp,
    pub(super) event: ConsumerEvent,
}

impl Driver {
    /// Retries while the term lasts and the message exists.
    pub(super) async fn store_dead_letter(self: Arc<Self>, letter: DeadLetter) {
        let DeadLetter { term, consumer, name, seq, delivered_at, event } = letter;
        let (subject, body) = (self.event_subject(&name, &event), self.event_body(&name, &event));
        let headers = self.dead_letter_headers(&event, consumer, seq, delivered_at);
        let msg = Message { subject: subject.as_bytes(), reply: None, headers: &headers, payload: body.as_bytes() };
        let is_awaited = |machine: &Machine| {
            machine.leader().is_some_and(|leader| leader.term == term) && machine.consumer(consumer).is_some()
        };
        loop {
            let _permit = self.consumers.dead_letters.acquire().await;
            if !self.read(is_awaited) {
                return;
            }
            if self.try_store(msg).await || !self.read(|machine| machine.state().is_live(seq)) {
                return self.turn(|machine, fx| {
                    if is_awaited(machine) {
                        machine.dead_letter_stored(consumer, seq, fx);
                    }
                });
            }
            tokio::time::sleep(STORE_RETRY).await;
        }
    }

    /// Publishes an advisory for each message that left the stream unacknowledged, a slice at a time.
    pub(super) fn advise_abandoned(
        self: &Arc<Self>,
        machine: &Machine,
        messages: &[(ConsumerId, Pending)],
        unlisted: usize,
    ) {
        let mut wanted: BTreeMap<ConsumerId, Option<Arc<str>>> = BTreeMap::new();
        let (mut letters, mut dropped) = (Vec::new(), unlisted);
        for (id, entry) in messages {
            let name = wanted.entry(*id).or_insert_with(|| {
                let name = machine.state().consumers().get(*id)?.config().name.as_str();
                self.is_wanted(&self.event_subject(name, &ConsumerEvent::abandoned(entry))).then(|| name.into())
            });
            let Some(name) = name else { continue };
            match Arc::clone(&self.consumers.abandoned).try_acquire_owned() {
                Ok(permit) => letters.push((Arc::clone(name), *id, *entry, permit)),
                Err(_) => dropped += 1,
            }
        }
        if dropped > 0 {
            tracing::warn!(
                stream = self.spec.name,
                dropped,
                "too many unacknowledged messages were removed: advisories dropped"
            );
        }
        if letters.is_empty() {
            return;
        }
        let this = Arc::clone(self);
        self.spawn(async move {
            // An R1 stream applies a removal before it is durable, and must not reveal it until then (I-5).
            if !Replica(Arc::clone(&this)).settled().await {
                return;
            }
            for slice in letters.chunks(DEAD_LETTERS_MAX) {
                let sends: Vec<_> =
                    slice.iter().map(|(name, id, entry, _)| this.send_abandoned(name, *id, entry)).collect();
                join_all(sends).await;
                tokio::task::yield_now().await;
            }
        });
    }

    /// Retries for as long as this replica runs, whether it leads or not, because no other replica knows of the
    /// message.
    async fn send_abandoned(&self, name: &str, consumer: ConsumerId, entry: &Pending) {
        let event = ConsumerEvent::abandoned(entry);
        let (subject, body) = (self.event_subject(name, &event), self.event_body(name, &event));
        let msg = Message { subject: subject.as_bytes(), reply: None, headers: &[], payload: body.as_bytes() };
        self.clients.publish(&msg);
        let headers = self.dead_letter_headers(&event, consumer, entry.seq, entry.delivered_at);
        loop {
            let permit = self.consumers.dead_letters.acquire().await;
            if self.try_store(Message { headers: &headers, ..msg }).await || self.status.has_ended() {
                return;
            }
            // Advisories for other streams must not wait for this one.
            drop(permit);
            tokio::time::sleep(STORE_RETRY).await;
        }
    }

    /// Gives an advisory an id that is the same in every attempt, so that the capturing stream drops duplicates.
    fn dead_letter_headers(
        &self,
        event: &ConsumerEvent,
        consumer: ConsumerId,
        seq: StreamSeq,
        delivered_at: Timestamp,
    ) -> Vec<u8> {
        let id = format!("{}.{}.{}.{seq}.{}", names(event).0, self.spec.stream, consumer.get(), delivered_at.get());
        let mut headers = HeaderBuilder::new();
        headers.add("Nats-Msg-Id", id);
        headers.finish()
    }

    /// Stores an advisory in the stream that captures it, if any. False if the attempt failed and a retry may succeed.
    async fn try_store(&self, msg: Message<'_>) -> bool {
        let Some(stream) = self.clients.stream_for(msg.subject) else { return true };
        let Some(ack) = self.clients.store(stream, msg).await else {
            // A stream that never answers cannot report success, so one attempt has to do.
            return self.env.read_catalog(|c| c.is_no_ack(stream));
        };
        let ack: Value = serde_json::from_slice(&ack).unwrap_or_default();
        let Some(error) = ack.get("error") else { return true };
        let is_temporary = error["err_code"] == PubRefusal::NotReady.err_code()
            || error["err_code"] == PubRefusal::AccountFull.err_code()
            || error["description"] == *PubRefusal::NoRoom.description();
        if !is_temporary {
            tracing::warn!(subject = %String::from_utf8_lossy(msg.subject), %error, "a stream rejected an advisory");
        }
        !is_temporary
    }
}
