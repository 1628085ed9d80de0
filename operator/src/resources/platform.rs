//! Pod defaults that depend on the Kubernetes cluster.

use serde_json::{Value, json};

use headwater_crds::StreamClusterSpec;

use super::{CLIENT_PORT, CLUSTER_PORT, HTTP_PORT, websocket};

/// What the operator detects at startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Platform {
    /// Pods have IPv6 addresses. Elsewhere the kernel may lack IPv6, and binding `[::]` would fail.
    pub(crate) ipv6: bool,
    /// Admission assigns user and group ids from the namespace's range and rejects all others.
    pub(crate) openshift: bool,
}

impl Platform {
    /// Adds this platform's defaults to the pod template override. What the user has set takes precedence.
    pub(crate) fn add_defaults(self, spec: &mut StreamClusterSpec) {
        if self == Self::default() {
            return;
        }
        let websocket_port = spec.enabled_websocket().map(|settings| settings.port());
        let pod = &mut spec.pod_template.get_or_insert_default().spec.get_or_insert_default().0;
        if self.openshift
            && let Value::Object(security) = pod.entry("securityContext").or_insert_with(|| json!({}))
        {
            for id in ["runAsUser", "runAsGroup", "fsGroup"] {
                security.entry(id).or_insert(Value::Null);
            }
        }
        if self.ipv6
            && let Value::Array(containers) = pod.entry("containers").or_insert_with(|| json!([]))
        {
            let env = [("LISTEN", CLIENT_PORT), ("CLUSTER_LISTEN", CLUSTER_PORT), ("HTTP", HTTP_PORT)]
                .map(|(name, port)| json!({"name": format!("HEADWATER_{name}"), "value": format!("[::]:{port}")}));
            let mut env = Vec::from(env);
            if let Some(port) = websocket_port {
                env.push(json!({"name": websocket::LISTEN_ENV, "value": format!("[::]:{port}")}));
            }
            // Items merge in order, so a later one for the same container wins.
            containers.insert(0, json!({"name": "node", "env": env}));
        }
    }
}
