//! Mirrors and sources in a JetStream configuration.
//!
//! Promotion cannot be undone, so an unset field removes only what a manifest declared. The stream's metadata records
//! that, in the same update as the field itself.

use headwater_admin::config::canonical_origin;
use serde_json::{Value, json};

use crate::stream::{Origin, OriginTransform, StreamSpec};

/// Stream metadata key that names the field, `mirror` or `sources`, that the owner's manifest declares.
pub const META_DECLARED: &str = "operator.headwater.dev/declared";

pub(super) const KEYS: [&str; 3] = ["mirror", "mirror_direct", "sources"];

/// Sets what `spec` declares, and removes what `server` records as declared and `spec` no longer has.
pub(super) fn apply(mut config: Value, spec: &StreamSpec, server: &Value) -> Value {
    let mirror = spec.mirror.as_ref().map(|mirror| origin(mirror, std::slice::from_ref(&server["mirror"])));
    let sources: Option<Value> =
        spec.sources.as_ref().map(|all| all.iter().map(|each| origin(each, items(&server["sources"]))).collect());
    remove(&mut config["metadata"], META_DECLARED);
    for (key, wanted) in [("mirror", mirror), ("sources", sources)] {
        match wanted {
            Some(Value::Array(none)) if none.is_empty() => remove(&mut config, key),
            Some(wanted) => {
                config[key] = wanted;
                config["metadata"][META_DECLARED] = key.into();
            }
            // A field that an older CRD pruned looks removed, so promotion also requires `subjects`.
            None if key == "mirror" && spec.subjects.is_none() && server["metadata"][META_DECLARED] == key => {
                config["metadata"][META_DECLARED] = key.into();
            }
            None if server["metadata"][META_DECLARED] == key => remove(&mut config, key),
            None => {}
        }
    }
    match (config["mirror"].is_object(), spec.mirror_direct) {
        (true, Some(direct)) => config["mirror_direct"] = direct.into(),
        (false, _) if server["mirror"].is_object() => remove(&mut config, "mirror_direct"),
        _ => {}
    }
    config
}

/// An origin that the server has already keeps its spelling, because another would count as a new origin.
fn origin(spec: &Origin, stored: &[Value]) -> Value {
    let transform = |each: &OriginTransform| json!({"src": each.source.as_deref().unwrap_or_default(), "dest": each.dest.as_deref().unwrap_or_default()});
    let wanted = canonical_origin(&json!({
        "name": spec.name,
        "opt_start_seq": spec.opt_start_seq.unwrap_or(0),
        "opt_start_time": spec.opt_start_time,
        "filter_subject": spec.filter_subject.as_deref().unwrap_or_default(),
        "subject_transforms": spec.subject_transforms.iter().flatten().map(transform).collect::<Value>(),
        "external": spec.api_prefix().map(|api| json!({"api": api})),
    }));
    let same = stored.iter().find(|each| each["name"] == spec.name && canonical_origin(each) == wanted);
    same.cloned().unwrap_or(wanted)
}

/// The value of a key in a form that is equal whenever the meaning is.
pub(super) fn canonical(key: &str, value: &Value) -> Value {
    match key {
        "mirror" => canonical_origin(value),
        "sources" => {
            let mut sources: Vec<Value> = items(value).iter().map(canonical_origin).collect();
            sources.sort_by_cached_key(Value::to_string);
            sources.into()
        }
        _ => value.as_bool().unwrap_or(false).into(),
    }
}

/// Whether the stream copies from another. It then has neither a default subject nor a default duplicate window.
pub(super) fn copies(config: &Value) -> bool {
    config["mirror"].is_object() || !items(&config["sources"]).is_empty()
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map(Vec::as_slice).unwrap_or_default()
}

fn remove(object: &mut Value, key: &str) {
    if let Some(fields) = object.as_object_mut() {
        fields.remove(key);
    }
}
