//! JetStream advisories about a stream's consumers and batches.

use headwater_core::consumer::ConsumerEvent;
use headwater_core::ids::{ConsumerSeq, StreamSeq, Timestamp};
use headwater_protocol::rfc3339::ApiTime;
use serde_json::{Value, json};

use super::Driver;
use super::log::LogDriver;
use crate::machine::Advisory;
use crate::ports::Message;

/// The subject token and the type of an event's advisory.
pub(super) fn names(event: &ConsumerEvent) -> (&'static str, &'static str) {
    match event {
        ConsumerEvent::MaxDeliveries { .. } => ("MAX_DELIVERIES", "advisory.v1.max_deliver"),
        ConsumerEvent::Naked { .. } => ("MSG_NAKED", "advisory.v1.nak"),
        ConsumerEvent::Terminated { .. } => ("MSG_TERMINATED", "advisory.v1.terminated"),
    }
}

impl Driver {
    pub(super) fn is_wanted(&self, subject: &str) -> bool {
        self.clients.has_subscriber(subject.as_bytes()) || self.clients.stream_for(subject.as_bytes()).is_some()
    }

    /// Adds the fields that every event has.
    fn body(&self, schema: &str, consumer: Option<&str>, mut fields: Value) -> String {
        let host = &self.env.host;
        fields["stream"] = self.spec.name.as_str().into();
        if let Some(consumer) = consumer {
            fields["consumer"] = consumer.into();
        }
        fields["type"] = format!("io.nats.jetstream.{schema}").into();
        fields["id"] = format!("{:06X}{:016X}", host.random() >> 40, host.random()).into();
        fields["timestamp"] = ApiTime::from_ns(host.now().get()).to_string().into();
        fields.to_string()
    }

    /// Sends an event at most once. `body` runs only if a subscriber or a stream wants it.
    fn emit(&self, subject: &str, body: impl FnOnce() -> String) {
        if self.is_wanted(subject) {
            let subject = subject.as_bytes();
            self.clients.emit(
                None,
                subject,
                &Message { subject, reply: None, headers: &[], payload: body().as_bytes() },
            );
        }
    }

    fn consumer_subject(&self, token: &str, consumer: &str) -> String {
        format!("$JS.EVENT.ADVISORY.CONSUMER.{token}.{}.{consumer}", self.spec.name)
    }

    fn advise(&self, token: &str, kind: &str, consumer: &str, fields: impl FnOnce() -> Value) {
        self.emit(&self.consumer_subject(token, consumer), || {
            self.body(&format!("advisory.v1.{kind}"), Some(consumer), fields())
        });
    }

    pub(super) fn send_advisory(&self, advisory: Advisory) {
        match advisory {
            Advisory::ConsumerCreated(name) => {
                self.advise("CREATED", "consumer_action", &name, || json!({"action": "create"}))
            }
            Advisory::ConsumerDeleted(name) => {
                self.advise("DELETED", "consumer_action", &name, || json!({"action": "delete"}))
            }
            Advisory::ConsumerLeaderElected(_) if matches!(self.log, LogDriver::Local) => {}
            Advisory::ConsumerLeaderElected(name) => {
                self.advise("LEADER_ELECTED", "consumer_leader_elected", &name, || {
                    let replicas = self.log.state().map(|group| self.env.peers.followers(&self.spec, &group));
                    json!({"leader": self.env.node.name.as_str(), "replicas": replicas.unwrap_or_default()})
                })
            }
            Advisory::ConsumerPause(name, until) => self.advise_pause(&name, until),
            Advisory::BatchAbandoned { batch, reason } => {
                self.emit(&format!("$JS.EVENT.ADVISORY.STREAM.BATCH_ABANDONED.{}", self.spec.name), || {
                    let fields = json!({"batch": String::from_utf8_lossy(&batch), "reason": reason});
                    self.body("advisory.v1.stream_batch_abandoned", None, fields)
                })
            }
        }
    }

    pub(crate) fn advise_pause(&self, consumer: &str, until: Option<Timestamp>) {
        self.advise("PAUSE", "consumer_pause", consumer, || {
            let time = until.map(|until| ApiTime::from_ns(until.get())).unwrap_or_default();
            json!({"paused": until > Some(self.now()), "pause_until": time})
        });
    }

    pub(super) fn advise_pinned(&self, consumer: &str, group: &str, id: &str) {
        let fields = || json!({"account": self.spec.account, "group": group, "pinned_id": id});
        self.advise("PINNED", "consumer_group_pinned", consumer, fields);
    }

    pub(super) fn advise_unpinned(&self, consumer: &str, group: &str, reason: &str) {
        let fields = || json!({"account": self.spec.account, "group": group, "reason": reason});
        self.advise("UNPINNED", "consumer_group_unpinned", consumer, fields);
    }

    pub(super) fn advise_sample(
        &self,
        consumer: &str,
        seq: StreamSeq,
        cseq: ConsumerSeq,
        deliveries: u32,
        delay_ns: u64,
    ) {
        self.emit(&format!("$JS.EVENT.METRIC.CONSUMER.ACK.{}.{consumer}", self.spec.name), || {
            let fields =
                json!({"consumer_seq": cseq, "stream_seq": seq, "ack_time": delay_ns, "deliveries": deliveries});
            self.body("metric.v1.consumer_ack", Some(consumer), fields)
        });
    }

    pub(super) fn event_subject(&self, consumer: &str, event: &ConsumerEvent) -> String {
        self.consumer_subject(names(event).0, consumer)
    }

    pub(super) fn event_body(&self, consumer: &str, event: &ConsumerEvent) -> String {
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
        self.body(names(event).1, Some(consumer), body)
    }

    /// Publishes an event that has taken effect. A dead letter has already been stored, so only subscribers get it.
    pub(super) fn advise_event(&self, consumer: &str, event: &ConsumerEvent) {
        let (subject, body) = (self.event_subject(consumer, event), || self.event_body(consumer, event));
        if !event.is_dead_letter() {
            self.emit(&subject, body);
        } else if self.is_wanted(&subject) {
            self.clients.publish(&Message {
                subject: subject.as_bytes(),
                reply: None,
                headers: &[],
                payload: body().as_bytes(),
            });
        }
    }
}
