//! JetStream advisories: JSON events under `$JS.EVENT.`, for subscribers and for streams that capture them.

use headwater_core::ids::Account;
use headwater_protocol::rfc3339::ApiTime;
use serde_json::Value;

use headwater_broker::{Broker, Inbound};

/// Publishes an advisory of type `io.nats.jetstream.advisory.v1.<kind>` on `$JS.EVENT.ADVISORY.<subject>`, at most
/// once. `fields` runs only if a subscriber or a stream wants it. May be called under a replica's lock.
pub(crate) fn publish(broker: &Broker, subject: &str, kind: &str, fields: impl FnOnce() -> Value) {
    publish_event(broker, &format!("$JS.EVENT.ADVISORY.{subject}"), &format!("advisory.v1.{kind}"), fields);
}

/// As [`publish`], for any subject and a type of `io.nats.jetstream.<schema>`.
pub(crate) fn publish_event(broker: &Broker, subject: &str, schema: &str, fields: impl FnOnce() -> Value) {
    let subject = subject.as_bytes();
    if broker.router(&Account::GLOBAL).is_wanted(subject) {
        let payload = body(schema, fields());
        broker
            .router(&Account::GLOBAL)
            .emit(subject, &Inbound { subject, reply: None, headers: &[], payload: payload.as_bytes() });
    }
}

/// Adds the fields that every event has.
pub(crate) fn body(schema: &str, mut fields: Value) -> String {
    fields["type"] = format!("io.nats.jetstream.{schema}").into();
    fields["id"] = format!("{:022X}", rand::random::<u128>() >> 40).into();
    fields["timestamp"] = ApiTime::from_ns(headwater_host::clock::now().get()).to_string().into();
    fields.to_string()
}
