//! `orderKey` and `deadLetterStream`, which the server keeps in a consumer's metadata.
//!
//! In an update an absent key means "unchanged", and an empty value removes the setting. Nodes of earlier releases
//! reject these keys, so an empty value is sent only if the consumer has the key.

use headwater_crds::ConsumerSpec;
use headwater_crds::consumer::{AckPolicy, DeliverPolicy, OrderKey};
use headwater_protocol::api::consumer_settings::{
    DEAD_LETTER_STREAM, KEYS, KeyOrder, LOOKAHEAD_MAX, ORDER_KEY, ORDER_LOOKAHEAD, WHOLE_SUBJECT,
};
use headwater_protocol::subject;
use serde_json::{Value, json};

/// The manifest's metadata with the settings that it declares; null if it has neither.
pub(super) fn metadata(spec: &ConsumerSpec) -> Value {
    let order = spec.order_key.as_ref();
    let settings = [
        (ORDER_KEY, order.map(order_key)),
        (ORDER_LOOKAHEAD, order.and_then(|order| order.lookahead).map(|count| count.to_string())),
        (DEAD_LETTER_STREAM, spec.dead_letter_stream.clone()),
    ];
    let mut metadata = json!(spec.metadata);
    for (key, value) in settings {
        if let Some(value) = value {
            metadata[key] = value.into();
        }
    }
    metadata
}

fn order_key(order: &OrderKey) -> String {
    let Some(tokens) = &order.tokens else { return WHOLE_SUBJECT.to_owned() };
    tokens.iter().map(i64::to_string).collect::<Vec<_>>().join(",")
}

/// The configuration without the settings that are turned off.
pub(super) fn without_removals(mut config: Value) -> Value {
    if let Some(Value::Object(metadata)) = config.get_mut("metadata") {
        metadata.retain(|key, value| value.as_str() != Some("") || !KEYS.contains(&key.as_str()));
    }
    config
}

/// Asks to remove each setting that `server` has and `config` lacks.
pub(super) fn with_removals(mut config: Value, server: &Value) -> Value {
    for key in KEYS {
        if config["metadata"][key].is_null() && !server["metadata"][key].is_null() {
            config["metadata"][key] = "".into();
        }
    }
    config
}

/// Repeats the CRD's rules. Returns the field and the message of each problem.
pub(super) fn problems(spec: &ConsumerSpec) -> Vec<(&'static str, String)> {
    let mut found = Vec::new();
    let order = spec.order_key.as_ref();
    if order.is_some_and(|order| KeyOrder::parse(&order_key(order), None).is_err()) {
        let why = "must be 1 to 16 different positions from 1 to 255; leave it out for the whole subject";
        found.push(("orderKey.tokens", why.to_owned()));
    }
    if order.and_then(|order| order.lookahead).is_some_and(|count| !(1..=i64::from(LOOKAHEAD_MAX)).contains(&count)) {
        found.push(("orderKey.lookahead", format!("must be between 1 and {LOOKAHEAD_MAX}")));
    }
    let target = spec.dead_letter_stream.as_deref().filter(|name| !name.is_empty());
    if let Some(name) = target.filter(|name| !subject::is_valid_name(name) || name.contains(',')) {
        found.push(("deadLetterStream", format!("{name:?} must be a stream name without a comma")));
    } else if target == Some(spec.stream_name.as_str()) {
        found.push(("deadLetterStream", "cannot be the consumer's own stream".to_owned()));
    }
    let is_excluded = spec.ack_policy.is_some_and(|policy| policy != AckPolicy::Explicit)
        || spec.deliver_policy == Some(DeliverPolicy::LastPerSubject);
    for (field, is_set) in [("orderKey", order.is_some()), ("deadLetterStream", target.is_some())] {
        if is_set && is_excluded {
            found.push((field, "needs ackPolicy: explicit, and a deliverPolicy other than lastPerSubject".to_owned()));
        }
    }
    found
}
