//! What becomes of each field of NACK's `Stream` (jetstream.nats.io/v1beta2).

use serde_yaml::Value;

/// What becomes of a field with that value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    /// It says nothing: NACK's CRD writes such defaults into every object.
    Nothing,
    /// Same name, same meaning.
    Same,
    /// An object with the same name and meaning. Each pair is NACK's name for one of its fields, and ours.
    Nested(&'static [(&'static str, &'static str)]),
    /// Another field says it; with a remark if that is not quite the same.
    Becomes(&'static str, &'static str, Option<&'static str>),
    /// It goes, and the stream keeps the same messages without it.
    LeftOut(&'static str),
    /// Without it the stream would keep other messages, or clients would fail.
    Refused(&'static str),
    /// NACK has no such field.
    Unknown,
}

const CONNECTION: &str = "the StreamCluster says where the stream is kept";
const BY_CLIENT: &str =
    "set it with a NATS client, such as `nats stream edit`, once the stream exists; the operator leaves it alone";

pub(super) fn fate(field: &str, value: &Value) -> Fate {
    match (field, value) {
        (_, Value::Null) => Fate::Nothing,
        ("preventDelete", Value::Bool(true)) => Fate::Becomes("deletionPolicy", "Retain", None),
        ("preventUpdate", Value::Bool(true)) => Fate::Becomes("updatePolicy", "CreateOnly", None),
        // An empty text is how NACK's CRD writes "unset".
        (_, Value::String(text)) if text.is_empty() => Fate::Nothing,
        (
            "name" | "description" | "subjects" | "retention" | "maxMsgs" | "maxBytes" | "maxMsgSize"
            | "maxMsgsPerSubject" | "maxAge" | "discard" | "discardPerSubject" | "storage" | "replicas"
            | "duplicateWindow" | "denyDelete" | "denyPurge" | "allowRollup" | "allowDirect" | "metadata",
            _,
        ) => Fate::Same,
        ("persistMode", Value::String(mode)) if mode == "async" => {
            Fate::Becomes("syncMode", "noWait", Some("is syncMode: noWait here: confirmed before it is written"))
        }
        ("maxConsumers", Value::Number(most)) if most.as_i64().is_some_and(|most| most <= 0) => Fate::Nothing,
        ("firstSequence", Value::Number(first)) if first.as_f64().is_some_and(|first| first <= 1.0) => Fate::Nothing,
        ("compression", Value::String(kind)) if kind == "none" => Fate::Nothing,
        ("persistMode", Value::String(mode)) if mode == "default" => Fate::Nothing,
        _ if says_nothing(value) && is_known(field) => Fate::Nothing,
        ("account" | "creds" | "nkey" | "servers" | "tls" | "tlsFirst" | "jsDomain", _) => Fate::LeftOut(CONNECTION),
        ("maxConsumers" | "noAck" | "sealed" | "consumerLimits" | "allowAtomicPublish", _) => Fate::LeftOut(BY_CLIENT),
        ("placement", _) => Fate::LeftOut("replicas are spread over the cluster's nodes"),
        ("compression", _) => Fate::LeftOut("messages are kept uncompressed"),
        ("mirrorDirect", _) => Fate::LeftOut("there are no mirrors"),
        ("mirror" | "sources", _) => Fate::Refused("the stream would stay empty"),
        ("subjectTransform", _) => Fate::Nested(&[("source", "source"), ("dest", "dest")]),
        ("republish", _) => {
            Fate::Nested(&[("source", "source"), ("destination", "destination"), ("headers_only", "headersOnly")])
        }
        ("firstSequence" | "allowMsgTtl" | "subjectDeleteMarkerTtl" | "allowMsgCounter" | "allowMsgSchedules", _) => {
            Fate::Same
        }
        _ => Fate::Unknown,
    }
}

/// Whether the value is the one that an unset field has.
pub(super) fn says_nothing(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => true,
        Value::String(text) => text.is_empty(),
        Value::Sequence(items) => items.is_empty(),
        Value::Mapping(fields) => fields.values().all(says_nothing),
        Value::Bool(true) | Value::Number(_) | Value::Tagged(_) => false,
    }
}

fn is_known(field: &str) -> bool {
    fate(field, &Value::Bool(true)) != Fate::Unknown
}
