//! The schemas of whole objects: each CRD's `spec`, inside the fields that Kubernetes defines.

use std::collections::HashMap;
use std::sync::LazyLock;

use serde_json::{Value, json};

/// The OpenAPI schema of a `headwater.dev` kind. The fields that servers fill in accept anything.
pub fn schema(kind: &str) -> Option<&'static Value> {
    static SCHEMAS: LazyLock<HashMap<String, Value>> = LazyLock::new(|| {
        let specs = headwater_crds::crd::all().into_iter().map(|crd| crd.spec);
        specs.map(|crd| (crd.names.kind, object(&json!(crd.versions)[0]["schema"]["openAPIV3Schema"]))).collect()
    });
    SCHEMAS.get(kind)
}

fn object(crd: &Value) -> Value {
    let text = json!({"type": "string"});
    let texts = json!({"type": "object", "additionalProperties": text});
    let owner = json!({"type": "object", "properties": {
        "apiVersion": text, "kind": text, "name": text, "uid": text, "controller": {}, "blockOwnerDeletion": {},
    }});
    let metadata = json!({"type": "object", "properties": {
        "name": text, "generateName": text, "namespace": text, "labels": texts, "annotations": texts,
        "finalizers": {"type": "array", "items": text}, "ownerReferences": {"type": "array", "items": owner},
        "uid": text, "resourceVersion": text, "selfLink": text, "generation": {}, "managedFields": {},
        "creationTimestamp": {}, "deletionTimestamp": {}, "deletionGracePeriodSeconds": {},
    }});
    json!({"type": "object", "properties": {
        "apiVersion": text, "kind": text, "metadata": metadata, "spec": crd["properties"]["spec"], "status": {},
    }})
}
