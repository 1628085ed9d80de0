//! What `spec.websocket` adds to a cluster's objects. Without it that is nothing, so no pod restarts.

#[cfg(test)]
mod tests;

use serde_json::{Value, json};

use headwater_crds::StreamClusterSpec;
use headwater_crds::cluster::TlsSource;
use headwater_plan::cluster::names::WEBSOCKET_PORT_NAME;

use super::pod_services::advertise;

/// The prefix of the node's variables for this port.
pub(super) const ENV_PREFIX: &str = "HEADWATER_WEBSOCKET_";
pub(super) const LISTEN_ENV: &str = "HEADWATER_WEBSOCKET_LISTEN";
const ADVERTISE_ENV: &str = "HEADWATER_WEBSOCKET_ADVERTISE";

/// Settings for the file, and not variables: release 0.1.0 would ignore those, and run without the port.
pub(super) fn settings(spec: &StreamClusterSpec) -> Vec<(&'static str, String)> {
    let Some(websocket) = spec.enabled_websocket() else { return Vec::new() };
    let switch = |is_on: Option<bool>| Some(is_on.unwrap_or(false).to_string());
    let has_no_tls = !websocket.inherits_tls() && spec.websocket_tls().is_none();
    let origins = &websocket.allowed_origins;
    let settings = [
        ("websocket-listen", Some(format!("0.0.0.0:{}", websocket.port()))),
        // The node's default is its pod's DNS name, which a browser cannot resolve.
        ("websocket-advertise", websocket.advertise.is_none().then(|| "none".to_owned())),
        ("websocket-no-tls", has_no_tls.then(|| "true".to_owned())),
        ("websocket-allowed-origins", (!origins.is_empty()).then(|| origins.join(","))),
        ("websocket-same-origin", switch(websocket.same_origin)),
        ("websocket-compression", switch(websocket.compression)),
        ("websocket-no-auth-user", websocket.no_auth_user.clone()),
    ];
    settings.into_iter().filter_map(|(key, value)| Some((key, value?))).collect()
}

/// The port's TLS, if it needs files besides those of the client port.
pub(crate) fn own_tls(spec: &StreamClusterSpec) -> Option<TlsSource> {
    spec.enabled_websocket().filter(|websocket| !websocket.inherits_tls())?.tls_source(spec.tls.as_ref())
}

/// Gives the node's container the port, and the address to advertise for it.
pub(super) fn listening(spec: &StreamClusterSpec, mut container: Value) -> Value {
    let Some(websocket) = spec.enabled_websocket() else { return container };
    if let Value::Array(ports) = &mut container["ports"] {
        ports.push(json!({"name": WEBSOCKET_PORT_NAME, "containerPort": websocket.port(), "protocol": "TCP"}));
    }
    if let Some(template) = &websocket.advertise {
        advertise(&mut container, ADVERTISE_ENV, template);
    }
    container
}

/// A Service's port. Its target is a name, so that during a rollout it leads only to the pods that have the port, each
/// at its own number.
pub(super) fn service_port(spec: &StreamClusterSpec) -> Option<Value> {
    let (name, port) = (WEBSOCKET_PORT_NAME, spec.enabled_websocket()?.port());
    let protocol = if spec.websocket_tls().is_some() { "kubernetes.io/wss" } else { "kubernetes.io/ws" };
    Some(json!({"name": name, "port": port, "targetPort": name, "appProtocol": protocol}))
}

/// The port of a pod's own Service, which is often public. It is there only if clients are told to use it.
pub(super) fn pod_service_port(spec: &StreamClusterSpec) -> Option<Value> {
    spec.enabled_websocket()?.pod_address().and(service_port(spec))
}

/// The NetworkPolicy's rule. It names the port too, so a pod stays reachable until it is restarted with another number.
pub(super) fn ingress_rule(spec: &StreamClusterSpec) -> Option<Value> {
    spec.enabled_websocket().map(|_| json!({"ports": [{"protocol": "TCP", "port": WEBSOCKET_PORT_NAME}]}))
}
