//! Stores the advisory about a message before a consumer gives that message up.

use std::sync::Arc;
use std::time::Duration;

use headwater_core::consumer::{ConsumerEvent, ConsumerId};
use headwater_core::ids::{StreamSeq, Term, Timestamp};
use headwater_core::stream::PubRefusal;
use headwater_protocol::headers::HeaderBuilder;
use serde_json::Value;

use super::Driver;
use super::advisories::names;
use crate::machine::Machine;
use crate::ports::Message;

/// Between attempts to store an advisory in a stream that is unavailable.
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
        let id = format!("{}.{}.{}.{seq}.{}", names(&event).0, self.spec.stream, consumer.get(), delivered_at.get());
        let mut headers = HeaderBuilder::new();
        headers.add("Nats-Msg-Id", id);
        let headers = headers.finish();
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

    /// False if another attempt may succeed where this one did not.
    async fn try_store(&self, msg: Message<'_>) -> bool {
        let Some(stream) = self.clients.stream_for(msg.subject) else { return true };
        let Some(ack) = self.clients.store(stream, msg).await else {
            return self.env.read_catalog(|c| c.stream(stream).is_some_and(|entry| entry.config["no_ack"] == true));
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
