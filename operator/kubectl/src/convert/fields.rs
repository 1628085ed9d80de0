//! How each field of NACK's kinds (jetstream.nats.io/v1beta2) is converted.

use serde_yaml::Value;

use super::kinds::Kind;

/// How a field with a given value is converted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Conversion {
    /// Dropped silently, because the value means "unset". NACK's CRD writes such defaults into every object.
    Nothing,
    /// Same name, same meaning.
    Same,
    /// A duration that NACK takes in nanoseconds.
    Nanoseconds(i64),
    /// An object with the same name and meaning. Each pair is NACK's name for one of its fields, and ours.
    Nested(&'static [(&'static str, &'static str)]),
    /// Replaced by another field and value, with a warning if the meaning differs slightly.
    Becomes(&'static str, &'static str, Option<&'static str>),
    /// Dropped with a warning. The stream stores the same messages without it.
    LeftOut(&'static str),
    /// A mirror, or a list of sources.
    Origins,
    /// NACK would reject the value.
    Invalid(&'static str),
    /// NACK has no such field.
    Unknown,
}

const CONNECTION: &str = "the StreamCluster says where the stream is kept";
const BY_CLIENT: &str =
    "set it with a NATS client, such as `nats stream edit`, once the stream exists; the operator leaves it alone";

pub(super) fn conversion(kind: Kind, field: &str, value: &Value) -> Conversion {
    match (field, value) {
        ("preventDelete", Value::Bool(true)) => Conversion::Becomes("deletionPolicy", "Retain", None),
        ("preventUpdate", Value::Bool(true)) => Conversion::Becomes("updatePolicy", "CreateOnly", None),
        ("preventDelete" | "preventUpdate", _) if is_unset(value) => Conversion::Nothing,
        // Copying reports the wrong type.
        ("preventDelete" | "preventUpdate", _) => Conversion::Same,
        // An empty text is how NACK's CRD writes "unset".
        (_, Value::String(text)) if text.is_empty() => match conversion(kind, field, &Value::Bool(true)) {
            Conversion::Unknown => Conversion::LeftOut("it is unknown, and empty"),
            _ => Conversion::Nothing,
        },
        ("discardPerSubject" | "denyDelete" | "denyPurge" | "allowRollup" | "allowDirect", _)
            if kind == Kind::Stream =>
        {
            Conversion::Same
        }
        ("description" | "metadata", _) => Conversion::Same,
        // An object is walked even if it sets nothing, because it may have unknown fields.
        _ if is_unset(value)
            && !is_walked(field, value)
            && conversion(kind, field, &Value::Bool(true)) != Conversion::Unknown =>
        {
            Conversion::Nothing
        }
        ("account", _) => {
            Conversion::LeftOut("NACK's Account is a connection; set spec.account unless this belongs in $G")
        }
        ("creds" | "nkey" | "servers" | "tls" | "tlsFirst" | "jsDomain", _) => Conversion::LeftOut(CONNECTION),
        _ => match kind {
            Kind::Stream => of_stream(field, value),
            Kind::Consumer => of_consumer(field, value),
            Kind::KeyValue | Kind::ObjectStore => of_bucket(kind, field, value),
        },
    }
}

fn is_walked(field: &str, value: &Value) -> bool {
    value.is_mapping() && matches!(field, "placement" | "republish" | "subjectTransform" | "mirror")
}

fn of_consumer(field: &str, value: &Value) -> Conversion {
    match field {
        "optStartSeq" if value.as_i64() == Some(0) => Conversion::Nothing,
        "ackWait" if value.as_str() == Some("1ns") => {
            Conversion::LeftOut("1ns is NACK's default; the default here is 30s")
        }
        "streamName" | "durableName" | "deliverPolicy" | "optStartSeq" | "optStartTime" | "filterSubject"
        | "filterSubjects" | "ackPolicy" | "ackWait" | "backoff" | "maxDeliver" | "maxAckPending" | "replayPolicy"
        | "sampleFreq" | "headersOnly" | "maxWaiting" | "maxRequestBatch" | "maxRequestExpires"
        | "maxRequestMaxBytes" | "deliverSubject" | "deliverGroup" | "flowControl" | "heartbeatInterval"
        | "rateLimitBps" | "inactiveThreshold" | "pauseUntil" | "priorityPolicy" | "priorityGroups" | "pinnedTtl"
        | "replicas" | "memStorage" => Conversion::Same,
        _ => Conversion::Unknown,
    }
}

fn of_bucket(kind: Kind, field: &str, value: &Value) -> Conversion {
    match (field, value.as_i64()) {
        ("bucket" | "ttl" | "maxBytes" | "storage" | "replicas", _) => Conversion::Same,
        ("placement" | "compression", _) => of_stream(field, value),
        _ if kind != Kind::KeyValue => Conversion::Unknown,
        ("history" | "limitMarkerTtl", Some(0)) => Conversion::Nothing,
        ("limitMarkerTtl", Some(ns @ 1..)) => Conversion::Nanoseconds(ns),
        ("history" | "maxValueSize" | "limitMarkerTtl", _) => Conversion::Same,
        ("republish" | "mirror" | "sources", _) => of_stream(field, value),
        _ => Conversion::Unknown,
    }
}

fn of_stream(field: &str, value: &Value) -> Conversion {
    match (field, value) {
        (
            "name" | "subjects" | "retention" | "maxMsgs" | "maxBytes" | "maxMsgSize" | "maxMsgsPerSubject" | "maxAge"
            | "discard" | "storage" | "replicas" | "duplicateWindow",
            _,
        ) => Conversion::Same,
        ("persistMode", Value::String(mode)) if mode == "async" => Conversion::Becomes(
            "syncMode",
            "noWait",
            Some("is syncMode: noWait here: acknowledged before it is written"),
        ),
        ("maxConsumers", Value::Number(most)) if most.as_i64().is_some_and(|most| most <= 0) => Conversion::Nothing,
        ("firstSequence", Value::Number(first)) if first.as_f64().is_some_and(|first| first <= 1.0) => {
            Conversion::Nothing
        }
        ("compression", Value::String(kind)) if kind == "none" => Conversion::Nothing,
        ("persistMode", Value::String(mode)) if mode == "default" => Conversion::Nothing,
        ("persistMode", _) => Conversion::Invalid("must be default or async"),
        ("maxConsumers", _) => Conversion::Same,
        ("noAck" | "sealed" | "consumerLimits" | "allowAtomicPublish", _) => Conversion::LeftOut(BY_CLIENT),
        ("placement", _) => Conversion::Nested(&[("tags", "tags")]),
        ("compression", _) => {
            Conversion::LeftOut("it has no effect; payloads of 1 KiB to 1 MiB are compressed if that saves space")
        }
        ("mirrorDirect", _) => Conversion::Same,
        ("mirror" | "sources", _) => Conversion::Origins,
        ("subjectTransform", _) => Conversion::Nested(&[("source", "source"), ("dest", "dest")]),
        ("republish", _) => {
            Conversion::Nested(&[("source", "source"), ("destination", "destination"), ("headers_only", "headersOnly")])
        }
        ("firstSequence" | "allowMsgTtl" | "subjectDeleteMarkerTtl" | "allowMsgCounter" | "allowMsgSchedules", _) => {
            Conversion::Same
        }
        _ => Conversion::Unknown,
    }
}

/// Whether the value is the one that an unset field has.
pub(super) fn is_unset(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => true,
        Value::String(text) => text.is_empty(),
        Value::Sequence(items) => items.is_empty(),
        Value::Mapping(fields) => fields.values().all(is_unset),
        Value::Bool(true) | Value::Number(_) | Value::Tagged(_) => false,
    }
}
