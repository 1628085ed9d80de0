//! Advisories about consumers.

use std::sync::Arc;
use std::time::Duration;

use headwater_core::consumer::{ConsumerConfig, ConsumerEvent, ConsumerId};
use headwater_core::ids::{Account, ConsumerSeq, StreamSeq, Term, Timestamp};
use headwater_core::stream::PubRefusal;
use headwater_protocol::headers::HeaderBuilder;
use headwater_protocol::rfc3339::ApiTime;
use serde_json::{Value, json};
use tokio::sync::Semaphore;

use crate::advisory;
use crate::node::ACCOUNT;
use crate::stream::{Inner, StreamReplica};
use headwater_broker::Inbound;

/// Between attempts to store an advisory in a stream that is unavailable.
const STORE_RETRY: Duration = Duration::from_millis(250);

/// Limits how many of a stream's dead letters are being stored or retried at once.
#[derive(Clone)]
pub(super) struct StorePermits(Arc<Semaphore>);

impl Default for StorePermits {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(256)))
    }
}

/// An advisory that must be stored before its message is given up.
pub(super) struct DeadLetter {
    pub(super) term: Term,
    pub(super) consumer: ConsumerId,
    pub(super) name: String,
    pub(super) seq: StreamSeq,
    pub(super) delivered_at: Timestamp,
    pub(super) event: ConsumerEvent,
}

/// The subject token and the type of an event's advisory.
fn names(event: &ConsumerEvent) -> (&'static str, &'static str) {
    match event {
        ConsumerEvent::MaxDeliveries { .. } => ("MAX_DELIVERIES", "advisory.v1.max_deliver"),
        ConsumerEvent::Naked { .. } => ("MSG_NAKED", "advisory.v1.nak"),
        ConsumerEvent::Terminated { .. } => ("MSG_TERMINATED", "advisory.v1.terminated"),
    }
}

impl StreamReplica {
    /// An advisory about this stream or one of its consumers, for subscribers and streams.
    pub(crate) fn advise(&self, subject: &str, kind: &str, consumer: Option<&str>, mut body: Value) {
        let mut subject = format!("{subject}.{}", self.spec.name);
        if let Some(consumer) = consumer {
            subject = format!("{subject}.{consumer}");
            body["consumer"] = consumer.into();
        }
        body["stream"] = self.spec.name.clone().into();
        advisory::publish(&self.context.broker, &subject, kind, || body);
    }

    pub(super) fn advise_created(&self, config: &ConsumerConfig) {
        self.advise_consumer_leader(&config.name);
        self.advise("CONSUMER.CREATED", "consumer_action", Some(&config.name), json!({"action": "create"}));
        if config.pause_until.is_some_and(|until| until > headwater_host::clock::now()) {
            self.advise_pause(&config.name, config.pause_until);
        }
    }

    pub(super) fn advise_deleted(&self, consumer: &str) {
        self.advise("CONSUMER.DELETED", "consumer_action", Some(consumer), json!({"action": "delete"}));
    }

    pub(super) fn advise_consumer_leader(&self, consumer: &str) {
        if self.is_replicated() {
            let replicas =
                crate::jetstream::streams::cluster_info(&self.context, self, self.raft_state().as_ref()).replicas;
            let body = json!({"leader": self.context.config.name, "replicas": replicas});
            self.advise("CONSUMER.LEADER_ELECTED", "consumer_leader_elected", Some(consumer), body);
        }
    }

    pub(crate) fn advise_pause(&self, consumer: &str, until: Option<Timestamp>) {
        let paused = until.is_some_and(|until| until > headwater_host::clock::now());
        let until = until.map(|until| ApiTime::from_ns(until.get())).unwrap_or_default();
        self.advise(
            "CONSUMER.PAUSE",
            "consumer_pause",
            Some(consumer),
            json!({"paused": paused, "pause_until": until}),
        );
    }

    pub(super) fn advise_pinned(&self, consumer: &str, group: &str, id: &str) {
        let body = json!({"account": ACCOUNT, "group": group, "pinned_id": id});
        self.advise("CONSUMER.PINNED", "consumer_group_pinned", Some(consumer), body);
    }

    pub(super) fn advise_unpinned(&self, consumer: &str, group: &str, reason: &str) {
        let body = json!({"account": ACCOUNT, "group": group, "reason": reason});
        self.advise("CONSUMER.UNPINNED", "consumer_group_unpinned", Some(consumer), body);
    }

    pub(super) fn advise_sample(
        &self,
        consumer: &str,
        seq: StreamSeq,
        cseq: ConsumerSeq,
        deliveries: u32,
        delay_ns: u64,
    ) {
        let subject = format!("$JS.EVENT.METRIC.CONSUMER.ACK.{}.{consumer}", self.spec.name);
        advisory::publish_event(&self.context.broker, &subject, "metric.v1.consumer_ack", || {
            json!({
                "stream": self.spec.name, "consumer": consumer, "consumer_seq": cseq.get(), "stream_seq": seq.get(),
                "ack_time": delay_ns, "deliveries": deliveries,
            })
        });
    }

    pub(super) fn event_subject(&self, consumer: &str, event: &ConsumerEvent) -> String {
        format!("$JS.EVENT.ADVISORY.CONSUMER.{}.{}.{consumer}", names(event).0, self.spec.name)
    }

    fn event_body(&self, consumer: &str, event: &ConsumerEvent) -> String {
        let mut body = match event {
            ConsumerEvent::MaxDeliveries { seq, deliveries } => {
                json!({"stream_seq": seq.get(), "deliveries": deliveries})
            }
            ConsumerEvent::Naked { seq, cseq, deliveries }
            | ConsumerEvent::Terminated { seq, cseq, deliveries, .. } => {
                json!({"consumer_seq": cseq.get(), "stream_seq": seq.get(), "deliveries": deliveries})
            }
        };
        if let ConsumerEvent::Terminated { reason: Some(reason), .. } = event {
            body["reason"] = reason.as_str().into();
        }
        body["stream"] = self.spec.name.as_str().into();
        body["consumer"] = consumer.into();
        advisory::body(names(event).1, body)
    }

    /// Publishes an event that has taken effect.
    pub(super) fn advise_event(&self, consumer: &str, event: &ConsumerEvent) {
        let (broker, subject) = (&self.context.broker, self.event_subject(consumer, event));
        if !broker.router(&Account::GLOBAL).is_wanted(subject.as_bytes()) {
            return;
        }
        let body = self.event_body(consumer, event);
        let msg = Inbound { subject: subject.as_bytes(), reply: None, headers: &[], payload: body.as_bytes() };
        if event.is_dead_letter() {
            broker.router(&Account::GLOBAL).publish(&msg);
        } else {
            broker.router(&Account::GLOBAL).emit(msg.subject, &msg);
        }
    }

    /// Stores the advisory, retrying while this term lasts and the message exists, and then lets the pump give the message up.
    pub(super) async fn store_dead_letter(self: Arc<Self>, letter: DeadLetter, permits: StorePermits) {
        let DeadLetter { term, consumer, name, seq, delivered_at, event } = letter;
        let (subject, body) = (self.event_subject(&name, &event), self.event_body(&name, &event));
        let id = format!("{}.{}.{}.{seq}.{}", names(&event).0, self.spec.stream, consumer.get(), delivered_at.get());
        let mut headers = HeaderBuilder::new();
        headers.add("Nats-Msg-Id", id);
        let headers = headers.finish();
        let msg = Inbound { subject: subject.as_bytes(), reply: None, headers: &headers, payload: body.as_bytes() };
        loop {
            let _permit = permits.0.acquire().await;
            let is_final = self.try_store(&msg).await || !self.lock().state.is_live(seq);
            {
                let mut inner = self.lock();
                let Inner { state, leading: Some(leading), .. } = &mut *inner else { return };
                let Some(state) = state.consumers().get(consumer).filter(|_| leading.term == term) else { return };
                if is_final && let Some(pump) = leading.pumps.set.wake(consumer) {
                    pump.dead_letter_stored(seq, state);
                    return self.pump_wake.notify_one();
                }
            }
            tokio::time::sleep(STORE_RETRY).await;
        }
    }

    /// One attempt; false if another may succeed where this one did not.
    async fn try_store(&self, msg: &Inbound<'_>) -> bool {
        let context = &self.context;
        let Some(stream) = context.broker.router(&Account::GLOBAL).stream_for(msg.subject) else { return true };
        let Some(ack) = context.broker.router(&Account::GLOBAL).store(stream, msg).await else {
            return context.meta.read(|c| c.stream(stream).is_some_and(|entry| entry.config["no_ack"] == true));
        };
        let ack: Value = serde_json::from_slice(&ack).unwrap_or_default();
        let Some(error) = ack.get("error") else { return true };
        let is_temporary = error["err_code"] == PubRefusal::NotReady.err_code()
            || error["description"] == *PubRefusal::NoRoom.description();
        if !is_temporary {
            tracing::warn!(subject = %String::from_utf8_lossy(msg.subject), %error, "a stream rejected an advisory");
        }
        !is_temporary
    }
}
