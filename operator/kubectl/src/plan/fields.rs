//! Compares the fields of objects and manifests.

use std::collections::BTreeSet;

use serde_json::{Value, json};

/// Where client-side apply remembers the last manifest.
pub(super) const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// One field that differs. Null stands for unset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Change {
    pub(super) field: String,
    pub(super) from: Value,
    pub(super) to: Value,
}

/// The merge patch of `kubectl apply`: the manifest, and a null for each field that only the last manifest had.
pub(super) fn client_side_patch(stored: &Value, manifest: &Value) -> Value {
    let last = stored["metadata"]["annotations"][LAST_APPLIED].as_str();
    let last: Value = last.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
    let mut patch = manifest.clone();
    // kubectl always sends its own annotation, so it never removes them all.
    if patch["metadata"]["annotations"].is_null() {
        patch["metadata"]["annotations"] = json!({});
    }
    add_removals(&mut patch, &last);
    patch
}

fn add_removals(patch: &mut Value, last: &Value) {
    let (Value::Object(patch), Value::Object(last)) = (patch, last) else { return };
    for (field, value) in last {
        add_removals(patch.entry(field.as_str()).or_insert(Value::Null), value);
    }
}

/// The changes to the spec, the labels and the annotations.
pub(super) fn changes(stored: &Value, result: &Value) -> Vec<Change> {
    let mut found = Vec::new();
    compare("spec", &stored["spec"], &result["spec"], &mut found);
    for part in ["labels", "annotations"] {
        compare(&format!("metadata.{part}"), &stored["metadata"][part], &result["metadata"][part], &mut found);
    }
    let is_empty_metadata =
        |change: &Change| change.field.starts_with("metadata.") && change.field.split('.').count() == 2;
    found.retain(|change| !change.field.ends_with(LAST_APPLIED) && !is_empty_metadata(change));
    found
}

/// The fields of the resulting spec that the manifest does not have. Another field manager set them, so applying does
/// not remove them.
pub(super) fn kept(manifest: &Value, result: &Value) -> Vec<Change> {
    let mut found = Vec::new();
    compare("spec", &manifest["spec"], &result["spec"], &mut found);
    // The schema gives `clusterRef` a default.
    found.retain(|it| it.from.is_null() && it.to != json!({}) && !it.field.starts_with("spec.clusterRef"));
    found
}

/// Lists count as one value.
fn compare(path: &str, from: &Value, to: &Value, found: &mut Vec<Change>) {
    let fields: BTreeSet<&String> =
        [from, to].into_iter().filter_map(Value::as_object).flat_map(|it| it.keys()).collect();
    if !fields.is_empty() && [from, to].iter().all(|value| value.is_object() || value.is_null()) {
        for field in fields {
            compare(&format!("{path}.{field}"), &from[field], &to[field], found);
        }
    } else if from != to {
        found.push(Change { field: path.to_owned(), from: from.clone(), to: to.clone() });
    }
}
