//! Generates a cluster's Services and NetworkPolicy.

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use serde_json::{Value, json};

use headwater_plan::backup::CLIENT_LABEL;

use super::overrides::overridden;
use super::{Blueprint, CLIENT_PORT, CLUSTER_LABEL, CLUSTER_PORT, HTTP_PORT, Manifest, match_labels, websocket};

/// The Service for clients, and the one by which the nodes find each other.
pub(super) fn services(cluster: &Blueprint<'_>) -> [Manifest; 2] {
    let selector = json!({CLUSTER_LABEL: cluster.name});
    let mut ports = vec![port("client", CLIENT_PORT)];
    ports.extend(websocket::service_port(cluster.spec));
    [
        cluster.manifest::<Service>(
            &cluster.nodes_service(),
            json!({"spec": {
                "clusterIP": "None",
                // Nodes must resolve each other before they are ready, because none becomes ready without a quorum.
                "publishNotReadyAddresses": true,
                "selector": selector,
                "ports": [port("client", CLIENT_PORT), port("cluster", CLUSTER_PORT), port("http", HTTP_PORT)],
            }}),
        ),
        cluster.manifest::<Service>(
            cluster.name,
            overridden(
                json!({"spec": {"type": "ClusterIP", "selector": selector, "ports": ports}}),
                cluster.spec.service.as_ref(),
            ),
        ),
    ]
}

/// A Service's port. A service mesh must not wait to detect the protocol, because in NATS the server speaks first. Nor
/// may it route the admin API by host name: the operator calls pods by address.
pub(super) fn port(name: &str, port: u16) -> Value {
    json!({"name": name, "port": port, "targetPort": name, "appProtocol": "tcp"})
}

/// The NetworkPolicy's name. It is also needed to delete a policy that is no longer wanted.
pub(crate) fn policy_name(cluster: &str) -> &str {
    cluster
}

/// The ports for clients are open to all. The cluster and admin ports admit only the pods that need them.
pub(super) fn policy(cluster: &Blueprint<'_>) -> Option<Manifest> {
    let wanted = cluster.spec.network_policy.as_ref().and_then(|policy| policy.enabled).unwrap_or(true);
    let nodes = json!({"podSelector": match_labels(cluster.name)});
    let jobs = json!({"podSelector": {"matchLabels": {CLIENT_LABEL: cluster.name}}});
    let labeled = |app: &str| {
        let pods = json!({"matchLabels": {"app.kubernetes.io/name": app}});
        json!({"namespaceSelector": outside_teams(cluster), "podSelector": pods})
    };
    let port = |port: u16| json!([{"protocol": "TCP", "port": port}]);
    let mut ingress = vec![
        json!({"ports": port(CLIENT_PORT)}),
        json!({"ports": port(CLUSTER_PORT), "from": [nodes]}),
        // Changes need the token as well.
        json!({"ports": port(HTTP_PORT), "from": [nodes, labeled("headwater-operator"), labeled("prometheus"), jobs]}),
    ];
    ingress.extend(websocket::ingress_rule(cluster.spec));
    let spec = json!({"podSelector": match_labels(cluster.name), "policyTypes": ["Ingress"], "ingress": ingress});
    wanted.then(|| cluster.manifest::<NetworkPolicy>(policy_name(cluster.name), json!({"spec": spec})))
}

/// Selects every namespace but the teams', because a team can give its pods any label. The cluster's and the operator's
/// namespaces are never left out.
fn outside_teams(cluster: &Blueprint<'_>) -> Value {
    let allowed = cluster.spec.allowed_namespaces.iter().map(|entry| entry.name.as_str());
    let teams: Vec<&str> =
        allowed.filter(|name| *name != cluster.namespace && *name != cluster.operator_namespace).collect();
    if teams.is_empty() {
        return json!({});
    }
    json!({"matchExpressions": [{"key": "kubernetes.io/metadata.name", "operator": "NotIn", "values": teams}]})
}
