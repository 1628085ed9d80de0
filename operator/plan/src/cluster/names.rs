//! Labels and addresses that a cluster's objects and its status share.

use serde_json::json;

use headwater_crds::StreamClusterSpec;

/// The label that every object of a cluster carries, with the cluster's name. Pods are selected by this label alone,
/// because pods that await a restart lack any label that a newer template adds.
pub const CLUSTER_LABEL: &str = "headwater.dev/cluster";

/// The port on which a node accepts NATS clients.
pub const CLIENT_PORT: u16 = 4222;

/// Where clients of a cluster connect.
pub fn client_url(namespace: &str, name: &str, spec: &StreamClusterSpec) -> String {
    let scheme = if spec.tls.is_some() { "tls" } else { "nats" };
    format!("{scheme}://{name}.{namespace}.svc:{}", client_port(spec))
}

/// The name of the port for WebSocket clients, in pods and Services.
#[doc(hidden)]
pub const WEBSOCKET_PORT_NAME: &str = "websocket";

/// Where WebSocket clients inside Kubernetes connect, if the client Service has that port.
#[doc(hidden)]
pub fn websocket_url(namespace: &str, name: &str, spec: &StreamClusterSpec) -> Option<String> {
    let mut port = i64::from(spec.enabled_websocket()?.port());
    let service = json!(spec.service);
    let patches = service["spec"]["ports"].as_array().into_iter().flatten();
    for patch in patches.filter(|patch| patch["name"] == WEBSOCKET_PORT_NAME) {
        if patch["$patch"] == "delete" {
            return None;
        }
        port = patch["port"].as_i64().unwrap_or(port);
    }
    let scheme = if spec.websocket_tls().is_some() { "wss" } else { "ws" };
    Some(format!("{scheme}://{name}.{namespace}.svc:{port}"))
}

/// Selects the pods of a cluster.
pub fn selector(cluster: &str) -> String {
    format!("{CLUSTER_LABEL}={cluster}")
}

/// The port of the client Service.
pub fn client_port(spec: &StreamClusterSpec) -> u64 {
    let service = json!(spec.service);
    let ports = service["spec"]["ports"].as_array().into_iter().flatten().rev();
    let port = ports.filter(|port| port["name"] == "client").find_map(|port| port["port"].as_u64());
    port.unwrap_or(u64::from(CLIENT_PORT))
}

/// The DNS name in the certificate that nodes show each other. It does not resolve, and no wildcard for a Service
/// matches it.
pub fn peer_tls_name(namespace: &str, cluster: &str) -> String {
    format!("{cluster}.{namespace}.peer.headwater.internal")
}

/// The DNS name that callers of the admin port verify, whichever address they dial.
pub fn admin_tls_name(namespace: &str, cluster: &str) -> String {
    format!("{cluster}-nodes.{namespace}.svc")
}

/// The ConfigMap whose `ca.crt` verifies the admin port.
pub fn admin_ca(cluster: &str) -> String {
    format!("{cluster}-admin-ca")
}

/// The port for probes, metrics and administration.
pub const HTTP_PORT: u16 = 8222;

/// Name of the Secret with the token that administrative calls carry.
pub fn admin_secret(cluster: &str) -> String {
    format!("{cluster}-admin")
}
