//! The CustomResourceDefinitions, as they are written to `crds/yaml` and into the chart.

mod derived;

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::CustomResourceExt;
use serde_json::{Value, json};

pub use self::derived::{account, consumer, key_value, object_store, user};
use crate::{Backup, Restore, Stream, StreamCluster};

/// Every CRD, in the order in which they are installed.
pub fn all() -> Vec<CustomResourceDefinition> {
    vec![cluster(), stream(), consumer(), key_value(), object_store(), account(), user(), backup(), restore()]
}

/// The CRD of `StreamCluster`.
pub fn cluster() -> CustomResourceDefinition {
    finish(StreamCluster::crd())
}

/// The CRD of `Stream`.
pub fn stream() -> CustomResourceDefinition {
    finish(Stream::crd())
}

/// The CRD of `Backup`.
pub fn backup() -> CustomResourceDefinition {
    finish(Backup::crd())
}

/// The CRD of `Restore`.
pub fn restore() -> CustomResourceDefinition {
    finish(Restore::crd())
}

/// Makes the adjustments that the derive macro cannot express.
///
/// * `nullable` is removed, so that the API server drops explicit nulls and rules see only absent fields.
/// * `status` gets a default, so that an object that has not been reconciled says so and does not count as ready.
/// * `spec` gets a default too. Applying an empty spec removes its fields and would leave null, which is rejected. A
///   spec with required fields cannot be empty, and gets none.
fn finish(crd: CustomResourceDefinition) -> CustomResourceDefinition {
    let mut value = serde_json::to_value(&crd).expect("a CRD is plain data");
    drop_nullable(&mut value);
    let versions = value.pointer_mut("/spec/versions").and_then(Value::as_array_mut).into_iter().flatten();
    for version in versions {
        for (part, default) in [("status", initial_status()), ("spec", json!({}))] {
            let schema = version.pointer_mut(&format!("/schema/openAPIV3Schema/properties/{part}"));
            if let Some(schema) =
                schema.and_then(Value::as_object_mut).filter(|schema| !schema.contains_key("required"))
            {
                schema.insert("default".into(), default);
            }
        }
    }
    serde_json::from_value(value).expect("the finished CRD has the shape it was made from")
}

/// The fields that an API server would drop or reject because its CRDs are older than these.
///
/// `served` is its response to `/openapi/v3/apis/headwater.dev/VERSION`.
pub fn unknown_fields(served: &Value) -> Vec<String> {
    let mut unknown = Vec::new();
    let schemas = served.pointer("/components/schemas").and_then(Value::as_object);
    for crd in all() {
        let kind = &crd.spec.names.kind;
        // Their names are those of Go types: dev.headwater.v1alpha1.Stream.
        let theirs = schemas.into_iter().flatten().find(|(name, _)| name.rsplit('.').next() == Some(kind));
        let ours = serde_json::to_value(&crd).expect("a CRD is plain data");
        if let (Some(ours), Some((_, theirs))) = (ours.pointer("/spec/versions/0/schema/openAPIV3Schema"), theirs) {
            compare(kind, ours, theirs, &mut unknown);
        }
    }
    unknown
}

fn compare(path: &str, ours: &Value, theirs: &Value, unknown: &mut Vec<String>) {
    for (name, ours) in ours.get("properties").and_then(Value::as_object).into_iter().flatten() {
        let path = format!("{path}.{name}");
        match theirs.get("properties").and_then(|properties| properties.get(name)) {
            Some(theirs) => compare(&path, ours, theirs, unknown),
            None => unknown.push(path),
        }
    }
    for part in ["items", "additionalProperties"] {
        if let (Some(ours), Some(theirs)) = (ours.get(part), theirs.get(part)) {
            compare(path, ours, theirs, unknown);
        }
    }
}

fn initial_status() -> Value {
    json!({"conditions": [{
        "type": "Ready",
        "status": "Unknown",
        "reason": "NotReconciled",
        "message": "waiting for the operator",
        "lastTransitionTime": "1970-01-01T00:00:00Z",
    }]})
}

fn drop_nullable(value: &mut Value) {
    match value {
        Value::Object(map) => {
            map.remove("nullable");
            // An optional enum lists null as one of its values; without `nullable` it is not one.
            if let Some(Value::Array(choices)) = map.get_mut("enum") {
                choices.retain(|choice| !choice.is_null());
            }
            map.values_mut().for_each(drop_nullable);
        }
        Value::Array(items) => items.iter_mut().for_each(drop_nullable),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// The YAML file of a CRD, with a header that says where it comes from.
pub fn yaml(crd: &CustomResourceDefinition) -> String {
    let body = serde_yaml::to_string(crd).expect("a CRD is plain data");
    format!("{HEADER}{body}")
}

/// The chart template of a CRD: the YAML, kept on uninstall unless the values say otherwise.
pub fn template(crd: &CustomResourceDefinition) -> String {
    let mut crd = crd.clone();
    crd.metadata.annotations = None;
    let body = serde_yaml::to_string(&crd).expect("a CRD is plain data");
    // Braces in descriptions or rules would be read as template actions.
    let body = body.replace("{{", "{{ \"{{\" }}");
    let body = body.replacen("metadata:\n", METADATA, 1);
    format!("{HEADER}{body}")
}

/// File name of a CRD, in both places.
pub fn file_name(crd: &CustomResourceDefinition) -> String {
    format!("{}_{}.yaml", crd.spec.group.as_str(), crd.spec.names.plural.as_str())
}

const HEADER: &str = "# Generated by `cargo run -p headwater-crds --bin crdgen`; do not edit.\n";

const METADATA: &str = "metadata:
  annotations:
    {{- if .Values.keep }}
    helm.sh/resource-policy: keep
    {{- if not (hasKey (.Values.annotations | default dict) \"argocd.argoproj.io/sync-options\") }}
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    {{- end }}
    {{- end }}
    headwater.dev/crd-version: {{ .Chart.AppVersion | quote }}
    {{- with .Values.annotations }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  labels:
    app.kubernetes.io/name: headwater-crds
    app.kubernetes.io/part-of: headwater
    app.kubernetes.io/managed-by: {{ .Release.Service | quote }}
    helm.sh/chart: {{ printf \"%s-%s\" .Chart.Name .Chart.Version | replace \"+\" \"_\" | trunc 63 | trimAll \"-_.\" | quote }}
";
