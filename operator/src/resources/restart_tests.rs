//! `kubectl headwater plan` says that pods restart exactly when the rendered template changes.

use serde_json::{Value, json};

use headwater_crds::StreamClusterSpec;
use headwater_crds::cluster::PeerTlsMode;
use headwater_plan::cluster::security::SecurityPlan;
use headwater_plan::cluster::template::grown_bootstrap_size;
use headwater_plan::preview::restart::{IN_TEMPLATE, NOT_IN_TEMPLATE, Running, inputs};

use super::Blueprint;

const DEFAULT_IMAGE: &str = "headwater:0.1.0";
/// Specs whose fields affect each other, or that spell out a default.
const SPECIAL: [&str; 21] = [
    "{streamPolicy: {enforce: true, minReplicas: 3}}",
    "{streamPolicy: {enforce: true, minReplicas: 2}}",
    "{streamPolicy: {enforce: true, minReplicas: 3, minSyncMode: always}}",
    "{replicas: 1}",
    "{replicas: 5}",
    "{image: 'headwater:0.1.0'}",
    "{config: {maxPayload: 1048576, minFreeSpace: 1048576, maxStoreSize: 1048576, scrubRate: 1048576}}",
    "{config: {maxPayload: 1Mi, minFreeSpace: 1Mi, maxStoreSize: 1Mi, scrubRate: 1Mi}}",
    "{resources: {requests: {cpu: 100m}}}",
    "{resources: {requests: {cpu: 100m}, limits: {cpu: 1}}}",
    "{resources: {limits: {cpu: 1}}}",
    "{users: {enabled: true}, auth: {secretName: a}}",
    "{users: {enabled: false}, auth: {secretName: a}}",
    "{auth: {secretName: a}}",
    "{affinity: {}, topologySpreadConstraints: []}",
    "{websocket: {port: 8080}}",
    "{tls: {secretName: t}, websocket: {}}",
    "{tls: {secretName: t}, websocket: {tls: {enabled: true}}}",
    "{tls: {secretName: t}, websocket: {tls: {enabled: false}}}",
    "{tls: {secretName: t}, websocket: {tls: {secretName: t}}}",
    "{tls: {secretName: t}, websocket: {tls: {clientCertificates: false}}}",
];

fn spec_schema() -> Value {
    let crds = headwater_crds::crd::all();
    let crd = crds.iter().find(|crd| crd.spec.names.kind == "StreamCluster").unwrap();
    json!(crd.spec.versions)[0]["schema"]["openAPIV3Schema"]["properties"]["spec"].take()
}

/// Values that between them set every field of the schema, each field by itself and in at least two ways.
fn samples(schema: &Value) -> Vec<Value> {
    if let Some(values) = schema["enum"].as_array() {
        return values.iter().filter(|value| !value.is_null()).cloned().collect();
    }
    if let Some(properties) = schema["properties"].as_object() {
        let required = schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str);
        let least: serde_json::Map<String, Value> =
            required.map(|field| (field.to_owned(), samples(&properties[field]).remove(0))).collect();
        let mut all = vec![Value::Object(least.clone())];
        for (field, schema) in properties {
            for value in samples(schema) {
                let mut object = least.clone();
                object.insert(field.clone(), value);
                all.push(Value::Object(object));
            }
        }
        return all;
    }
    match schema["type"].as_str() {
        Some("boolean") => vec![json!(true), json!(false)],
        Some("integer") => vec![json!(3), json!(5)],
        Some("array") => samples(&schema["items"]).into_iter().map(|item| json!([item])).chain([json!([])]).collect(),
        Some("object") if schema["additionalProperties"].is_object() => {
            let values = samples(&schema["additionalProperties"]);
            values.into_iter().map(|value| json!({"key": value})).chain([json!({})]).collect()
        }
        Some("object") => vec![json!({"key": "a"}), json!({"key": "b"}), json!({})],
        _ => vec![json!("1Mi"), json!("2Mi")],
    }
}

fn template(spec: &StreamClusterSpec, running: &Running) -> Value {
    let peer_mode = if running.has_peer_tls(spec) { PeerTlsMode::Required } else { PeerTlsMode::Disabled };
    let blueprint = Blueprint {
        default_image: DEFAULT_IMAGE,
        bootstrap_size: grown_bootstrap_size(running.bootstrap_size, spec.replicas()),
        security: SecurityPlan { peer_mode, ..SecurityPlan::default() },
        ..super::tests::blueprint(spec)
    };
    let set = blueprint.manifests().unwrap().into_iter().find(|manifest| manifest.resource.kind == "StatefulSet");
    set.unwrap().object["spec"]["template"].take()
}

#[test]
fn every_field_of_the_spec_is_classified() {
    let schema = spec_schema();
    let fields: Vec<&str> = schema["properties"].as_object().unwrap().keys().map(String::as_str).collect();
    let mut classified = [IN_TEMPLATE, NOT_IN_TEMPLATE].concat();
    classified.sort_unstable();
    assert_eq!(classified, fields, "list each field once in operator/plan/src/preview/restart.rs");
}

#[test]
fn a_restart_is_predicted_exactly_when_the_template_changes() {
    let generated = samples(&spec_schema()).into_iter().filter(|spec| spec.get("external").is_none());
    let mut specs: Vec<StreamClusterSpec> = generated.map(|spec| serde_json::from_value(spec).unwrap()).collect();
    specs.extend(SPECIAL.map(|text| serde_yaml::from_str::<StreamClusterSpec>(text).unwrap()));
    assert!(specs.len() > 100, "{}", specs.len());
    for (bootstrap_size, has_peer_tls) in [(3, true), (1, false)] {
        let mut running = Running::new(&StreamClusterSpec::default(), None);
        (running.bootstrap_size, running.has_peer_tls_by_default) = (bootstrap_size, has_peer_tls);
        running.default_image = Some(DEFAULT_IMAGE.to_owned());
        let both = |spec| (json!(inputs(spec, &running)).to_string(), template(spec, &running).to_string());
        let rendered: Vec<(String, String)> = specs.iter().map(both).collect();
        let mut wrong = Vec::new();
        for (old, (old_inputs, old_template)) in specs.iter().zip(&rendered) {
            for (new, (new_inputs, new_template)) in specs.iter().zip(&rendered) {
                let (predicted, restarts) = (old_inputs != new_inputs, old_template != new_template);
                if predicted != restarts {
                    wrong.push(format!("from {} to {}, pods restart: {restarts}", json!(old), json!(new)));
                }
            }
        }
        assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    }
}
