//! What `spec.security` adds to a cluster's objects. With all of it off that is nothing, so no pod restarts.

use k8s_openapi::api::core::v1::ConfigMap;
use serde_json::{Value, json};

use headwater_plan::cluster::names;
use headwater_plan::cluster::rotation::Port;
use headwater_plan::cluster::security::{ADMIN_ACCESS_LABEL, AdminAccess, PEER_TLS_LABEL};

use super::config::CONFIG_DIR;
use super::{Blueprint, Manifest};
use crate::certificates::{BUNDLE, CHAIN, KEY, key, secret_name};

fn path(port: Port, suffix: &str) -> String {
    format!("{CONFIG_DIR}/{}", key(port, suffix))
}

fn access(cluster: &Blueprint<'_>) -> AdminAccess {
    AdminAccess::wanted(&cluster.spec.security())
}

/// Settings for the file, and not variables: release 0.1.0 (level 2) would ignore those, and run unprotected.
pub(super) fn settings(cluster: &Blueprint<'_>) -> Vec<(&'static str, toml::Value)> {
    let mut settings = Vec::new();
    if let Some(mode) = cluster.security.peer_setting() {
        settings.extend([
            ("cluster-tls-cert-file", path(Port::Peer, CHAIN).into()),
            ("cluster-tls-key-file", path(Port::Peer, KEY).into()),
            ("cluster-tls-ca-file", path(Port::Peer, BUNDLE).into()),
            ("cluster-tls-name", names::peer_tls_name(cluster.namespace, cluster.name).into()),
            ("cluster-tls-mode", mode.into()),
        ]);
    }
    if access(cluster).is_https {
        settings.push(("http-tls-cert-file", path(Port::Admin, CHAIN).into()));
        settings.push(("http-tls-key-file", path(Port::Admin, KEY).into()));
    }
    if access(cluster).reads_need_token {
        settings.push(("admin-token-for-reads", true.into()));
    }
    settings
}

/// One volume source for all files, so that they come from one version of the Secret. The CAs' keys are not among them.
pub(super) fn source(cluster: &Blueprint<'_>) -> Option<Value> {
    let ports = [cluster.security.peer_setting().map(|_| Port::Peer), access(cluster).is_https.then_some(Port::Admin)];
    let keys = ports.into_iter().flatten().flat_map(|port| [CHAIN, KEY, BUNDLE].map(|suffix| key(port, suffix)));
    let items: Vec<Value> = keys.map(|key| json!({"key": key, "path": key})).collect();
    (!items.is_empty())
        .then(|| json!({"secret": {"name": secret_name(cluster.name), "optional": true, "items": items}}))
}

/// The labels that tell callers and the planner what a pod runs with.
pub(super) fn labels(cluster: &Blueprint<'_>) -> Value {
    let labels = [(PEER_TLS_LABEL, cluster.security.peer_setting()), (ADMIN_ACCESS_LABEL, access(cluster).label())];
    labels.into_iter().filter_map(|(key, value)| Some((key, value?))).collect()
}

/// Adapts the node's container to HTTPS.
pub(super) fn secured(cluster: &Blueprint<'_>, mut container: Value) -> Value {
    if access(cluster).is_https {
        for probe in ["startupProbe", "livenessProbe", "readinessProbe"] {
            container[probe]["httpGet"]["scheme"] = json!("HTTPS");
        }
        if let Value::Array(env) = &mut container["env"] {
            // For `headwater` commands under `kubectl exec`.
            env.push(json!({"name": "SSL_CERT_FILE", "value": path(Port::Admin, BUNDLE)}));
        }
    }
    container
}

impl Blueprint<'_> {
    /// Publishes the admin port's CA bundle to callers that may not read Secrets.
    pub(crate) fn admin_ca(&self, bundle: &str) -> Manifest {
        self.manifest::<ConfigMap>(&names::admin_ca(self.name), json!({"data": {"ca.crt": bundle}}))
    }
}
