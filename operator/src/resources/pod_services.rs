//! What `spec.podServices` adds to a cluster's objects: a Service for each pod, and the address that its node advertises.

use k8s_openapi::api::core::v1::Service;
use serde_json::{Value, json};

use headwater_plan::cluster::addresses::expand;

use super::network::port;
use super::overrides::overridden;
use super::{Blueprint, CLIENT_PORT, CLUSTER_LABEL, Manifest, websocket};

/// On the Service of one pod: that pod's name.
pub(crate) const POD_LABEL: &str = "headwater.dev/pod";
/// The node's setting for the address in its INFO, and in the `connect_urls` of all nodes.
pub(super) const ADVERTISE_ENV: &str = "HEADWATER_CLIENT_ADVERTISE";
/// Not under `HEADWATER_`, where it would be read as a node setting.
const ORDINAL_ENV: &str = "POD_ORDINAL";
/// Fields of a Service that are numbers, but must be quoted to hold a placeholder.
const PORT_FIELDS: [&str; 3] = ["port", "nodePort", "healthCheckNodePort"];

/// The Services to apply. That of a pod that is to be removed is left as it is, so that a scale-out whose Services
/// Kubernetes refuses can be taken back.
pub(super) fn services(cluster: &Blueprint<'_>) -> Vec<Manifest> {
    let Some(settings) = cluster.spec.enabled_pod_services() else { return Vec::new() };
    let mut ports = vec![port("client", CLIENT_PORT)];
    ports.extend(websocket::pod_service_port(cluster.spec));
    let service = |ordinal: i32| {
        let pod = format!("{}-{ordinal}", cluster.name);
        let selector = json!({CLUSTER_LABEL: cluster.name, "statefulset.kubernetes.io/pod-name": pod});
        let generated = json!({
            "metadata": {"labels": {POD_LABEL: pod}},
            "spec": {"type": "ClusterIP", "selector": selector, "ports": ports},
        });
        let mut body = overridden(generated, settings.service.as_ref());
        expand_values(&mut body, "", &pod, &ordinal.to_string());
        cluster.manifest::<Service>(&pod, body)
    };
    (0..cluster.replicas.min(cluster.spec.replicas())).map(service).collect()
}

/// Replaces the placeholders in `value`, which is that of `field`.
fn expand_values(value: &mut Value, field: &str, pod: &str, ordinal: &str) {
    match value {
        Value::Object(fields) => {
            // A label or annotation stays a string, whatever its key is.
            let is_text = matches!(field, "labels" | "annotations");
            for (key, value) in fields {
                expand_values(value, if is_text { "" } else { key.as_str() }, pod, ordinal);
            }
        }
        Value::Array(items) => items.iter_mut().for_each(|item| expand_values(item, field, pod, ordinal)),
        Value::String(template) => {
            let text = expand(template, pod, ordinal);
            *value = match text.parse::<u32>() {
                Ok(number) if PORT_FIELDS.contains(&field) => number.into(),
                _ => text.into(),
            };
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

/// Makes the node's container advertise `podServices.advertise`.
pub(super) fn advertising(cluster: &Blueprint<'_>, mut container: Value) -> Value {
    if let Some(template) = cluster.spec.enabled_pod_services().and_then(|settings| settings.advertise.as_deref()) {
        advertise(&mut container, ADVERTISE_ENV, template);
    }
    container
}

/// Sets a variable of the container to an address. The kubelet fills in the placeholders, because all pods share one
/// template.
pub(super) fn advertise(container: &mut Value, name: &str, template: &str) {
    let Value::Array(env) = &mut container["env"] else { return };
    env.retain(|variable| variable["name"] != name);
    if env.iter().all(|variable| variable["name"] != ORDINAL_ENV) {
        let index = json!({"fieldRef": {"fieldPath": "metadata.labels['apps.kubernetes.io/pod-index']"}});
        env.push(json!({"name": ORDINAL_ENV, "valueFrom": index}));
    }
    let address = expand(template, "$(HEADWATER_NAME)", &format!("$({ORDINAL_ENV})"));
    env.push(json!({"name": name, "value": address}));
}
