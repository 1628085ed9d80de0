//! The optional stream features in a JetStream configuration.
//!
//! The server completes these settings: it fills in defaults and turns on what they depend on. The desired
//! configuration must anticipate that, or every reconcile would find drift.

use headwater_admin::config::{has_delete_markers, requires_rollup};
use serde_json::{Value, json};

use super::{BadDuration, nanos};
use crate::stream::{Republish, StreamSpec, SubjectTransform};

pub(super) const KEYS: [&str; 8] = [
    "placement",
    "first_seq",
    "subject_transform",
    "republish",
    "allow_msg_ttl",
    "subject_delete_marker_ttl",
    "allow_msg_counter",
    "allow_msg_schedules",
];

const ALL_SUBJECTS: &str = ">";

/// Each key with the spec's value for it, if the spec sets one.
pub(super) fn values(spec: &StreamSpec) -> Result<[(&'static str, Option<Value>); KEYS.len()], BadDuration> {
    Ok([
        ("placement", spec.placement.as_ref().map(|placement| json!({"tags": placement.tags}))),
        ("first_seq", spec.first_sequence.map(Value::from)),
        ("subject_transform", spec.subject_transform.as_ref().map(transform)),
        ("republish", spec.republish.as_ref().map(republish)),
        ("allow_msg_ttl", spec.allow_msg_ttl.map(Value::from)),
        ("subject_delete_marker_ttl", nanos("subjectDeleteMarkerTtl", spec.subject_delete_marker_ttl.as_deref())?),
        ("allow_msg_counter", spec.allow_msg_counter.map(Value::from)),
        ("allow_msg_schedules", spec.allow_msg_schedules.map(Value::from)),
    ])
}

fn transform(spec: &SubjectTransform) -> Value {
    let Some(dest) = &spec.dest else { return Value::Null };
    json!({"src": spec.source.as_deref().unwrap_or(ALL_SUBJECTS), "dest": dest})
}

fn republish(spec: &Republish) -> Value {
    let Some(dest) = &spec.destination else { return Value::Null };
    let src = spec.source.as_deref().unwrap_or(ALL_SUBJECTS);
    json!({"src": src, "dest": dest, "headers_only": spec.headers_only.unwrap_or(false)})
}

/// Turns on the implied settings that `spec` leaves unset, and omits the keys of unused features.
pub(super) fn complete(mut config: Value, spec: &StreamSpec) -> Value {
    if spec.allow_msg_ttl.is_none() && has_delete_markers(&config) {
        config["allow_msg_ttl"] = true.into();
    }
    if spec.allow_rollup.is_none() && requires_rollup(&config) {
        config["allow_rollup_hdrs"] = true.into();
    }
    for key in KEYS {
        if canonical(key, &config) == canonical(key, &Value::Null)
            && let Some(keys) = config.as_object_mut()
        {
            keys.remove(key);
        }
    }
    config
}

/// The value of a key in a form that is equal whenever the meaning is.
pub(super) fn canonical(key: &str, config: &Value) -> Value {
    let value = &config[key];
    match key {
        "placement" => {
            value["tags"].as_array().filter(|tags| !tags.is_empty()).map_or(Value::Null, |tags| json!({"tags": tags}))
        }
        "first_seq" => value.as_u64().unwrap_or(0).max(1).into(),
        "subject_delete_marker_ttl" => value.as_i64().unwrap_or(0).into(),
        "allow_msg_ttl" | "allow_msg_counter" | "allow_msg_schedules" => value.as_bool().unwrap_or(false).into(),
        "subject_transform" if value.is_object() => json!({"src": source(value), "dest": value["dest"]}),
        "republish" if value.is_object() => {
            let (src, dest) = republished_subjects(config);
            json!({"src": src, "dest": dest, "headers_only": value["headers_only"] == true})
        }
        _ => value.clone(),
    }
}

fn source(mapping: &Value) -> &str {
    mapping["src"].as_str().filter(|src| !src.is_empty()).unwrap_or(ALL_SUBJECTS)
}

/// If a transform rewrites the stream's only subject, the server narrows `>` to `>` to the transform's destination.
fn republished_subjects(config: &Value) -> (&str, &str) {
    let (republish, transform) = (&config["republish"], &config["subject_transform"]);
    let written = (source(republish), republish["dest"].as_str().unwrap_or_default());
    let is_narrowed = written == (ALL_SUBJECTS, ALL_SUBJECTS) && config["subjects"] == json!([transform["src"]]);
    transform["dest"].as_str().filter(|_| is_narrowed).map_or(written, |stored| (stored, stored))
}
