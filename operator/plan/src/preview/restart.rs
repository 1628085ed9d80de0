//! Whether an edit of a StreamCluster restarts its pods.
//!
//! Pods restart when their template changes. Only the operator can render it, because it depends on the operator's
//! default image and on the platform. This module reduces a spec to what the template is made from, and a test in the
//! operator checks for every field of the CRD that the two change together.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::StatefulSet;
use serde_json::{Value, json};

use headwater_crds::StreamClusterSpec;
use headwater_crds::cluster::{PortTls, Quantity, StreamPolicy};

use crate::cluster::security::PEER_TLS_DEFAULT_ANNOTATION;
use crate::cluster::template::{BOOTSTRAP_SIZE_ANNOTATION, DEFAULT_REQUESTS, grown_bootstrap_size};

/// The fields of the spec that the template depends on, at least in part.
pub const IN_TEMPLATE: &[&str] = &[
    "affinity",
    "auth",
    "config",
    "image",
    "imagePullPolicy",
    "imagePullSecrets",
    "nodeSelector",
    "podAnnotations",
    "podLabels",
    "podServices",
    "podTemplate",
    "remotes",
    "replicas",
    "resources",
    "security",
    "storage",
    "streamPolicy",
    "tls",
    "tolerations",
    "topologySpreadConstraints",
    "users",
    "websocket",
];
/// The fields whose change restarts no pod.
pub const NOT_IN_TEMPLATE: &[&str] =
    &["allowedNamespaces", "awaitRestore", "external", "networkPolicy", "rollout", "service", "stopped", "topology"];
/// Empty, these render as if they were absent.
const EMPTY_IS_ABSENT: [&str; 7] = [
    "/config/limits",
    "/podTemplate/metadata",
    "/podTemplate/spec",
    "/config",
    "/podAnnotations",
    "/podLabels",
    "/podTemplate",
];
/// The settings that the nodes get as a number of bytes.
const BYTE_SIZES: [&str; 4] = ["maxPayload", "minFreeSpace", "maxStoreSize", "scrubRate"];

/// What a cluster's template depends on besides its spec.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Running {
    pub bootstrap_size: i32,
    pub has_peer_tls_by_default: bool,
    /// The operator's image for a spec that names none, if it is known.
    pub default_image: Option<String>,
}

impl Running {
    /// From the spec in force and its StatefulSet. Without the latter, the cluster is assumed to be as it was created.
    pub fn new(spec: &StreamClusterSpec, set: Option<&StatefulSet>) -> Self {
        let annotation = |key: &str| set?.metadata.annotations.as_ref()?.get(key);
        let containers = set.and_then(|set| set.spec.as_ref()?.template.spec.as_ref()).map(|pod| &pod.containers);
        let image = containers.and_then(|all| all.iter().find(|each| each.name == "node")?.image.clone());
        Self {
            bootstrap_size: annotation(BOOTSTRAP_SIZE_ANNOTATION)
                .and_then(|size| size.parse().ok())
                .unwrap_or(spec.replicas()),
            has_peer_tls_by_default: set.is_none() || annotation(PEER_TLS_DEFAULT_ANNOTATION).is_some(),
            default_image: image.filter(|_| spec.image.is_none()),
        }
    }

    /// Whether the nodes use TLS among themselves under this spec.
    pub fn has_peer_tls(&self, spec: &StreamClusterSpec) -> bool {
        spec.security().peer_tls.as_ref().and_then(PortTls::requested).unwrap_or(self.has_peer_tls_by_default)
    }
}

/// The top-level fields whose change restarts the pods.
pub fn causes(old: &StreamClusterSpec, new: &StreamClusterSpec, running: &Running) -> Vec<String> {
    if inputs(old, running) == inputs(new, running) {
        return Vec::new();
    }
    let (old, new) = (by_field(old, running), by_field(new, running));
    let mut fields: Vec<&String> = old.keys().chain(new.keys()).filter(|key| old.get(*key) != new.get(*key)).collect();
    fields.sort();
    fields.dedup();
    fields.into_iter().map(|field| format!("spec.{field}")).collect()
}

/// What the template is made from, in a form that is equal whenever the template is.
pub fn inputs(spec: &StreamClusterSpec, running: &Running) -> BTreeMap<String, Value> {
    let mut spec = spec.clone();
    // Labels and annotations can be given in two places.
    if let Some(metadata) = spec.pod_template.as_mut().and_then(|template| template.metadata.take()) {
        spec.pod_labels.get_or_insert_default().extend(metadata.labels);
        spec.pod_annotations.get_or_insert_default().extend(metadata.annotations);
    }
    by_field(&spec, running)
}

/// What each field contributes to the template.
fn by_field(spec: &StreamClusterSpec, running: &Running) -> BTreeMap<String, Value> {
    let mut all = json!(spec);
    all["replicas"] = json!(grown_bootstrap_size(running.bootstrap_size, spec.replicas()));
    all["image"] = json!(spec.image.as_ref().or(running.default_image.as_ref()));
    let security = spec.security();
    all["security"] =
        json!([running.has_peer_tls(spec), security.serves_https(), security.token_for_reads == Some(true)]);
    all["tls"] = json!(spec.tls.as_ref().map(|tls| (&tls.secret_name, tls.client_certificates == Some(true))));
    all["podServices"] = json!(spec.enabled_pod_services().and_then(|services| services.advertise.as_ref()));
    all["websocket"] = json!(spec.enabled_websocket().map(|websocket| {
        let tls = (!websocket.inherits_tls()).then(|| [spec.websocket_tls()]);
        let switches = [websocket.same_origin, websocket.compression].map(|is_on| is_on == Some(true));
        (websocket.port(), tls, &websocket.advertise, &websocket.allowed_origins, switches, &websocket.no_auth_user)
    }));
    // With Users, the pods mount a generated file, into which the operator copies that of `auth`.
    all["users"] = json!(spec.enabled_users().is_some());
    all["auth"] = json!(spec.auth.as_ref().filter(|_| spec.enabled_users().is_none()));
    all["storage"] = json!(spec.storage.as_ref().and_then(|storage| storage.wal.as_ref()).map(|_| "wal"));
    let enforced = spec.stream_policy.as_ref().map(StreamPolicy::node_settings);
    all["streamPolicy"] = json!(enforced.filter(|settings| !settings.is_empty()));
    let mut resources = spec.resources.clone().unwrap_or_default();
    for (resource, least) in DEFAULT_REQUESTS {
        if !resources.limits.contains_key(resource) {
            resources.requests.entry(resource.to_owned()).or_insert_with(|| Quantity::from(least));
        }
    }
    all["resources"] = json!(resources);
    if spec.topology_spread_constraints.is_none() && all["affinity"] == json!({}) {
        all["affinity"] = Value::Null;
    }
    for field in BYTE_SIZES {
        if let Some(size) = all.pointer_mut(&format!("/config/{field}"))
            && let Some(bytes) = size.as_str().and_then(|text| Quantity::from(text).bytes().ok())
        {
            *size = json!(bytes);
        }
    }
    for path in EMPTY_IS_ABSENT {
        let (parent, field) = path.rsplit_once('/').unwrap_or_default();
        if let Some(Value::Object(parent)) = all.pointer_mut(parent)
            && parent.get(field) == Some(&json!({}))
        {
            parent.remove(field);
        }
    }
    let Value::Object(all) = all else { return BTreeMap::new() };
    all.into_iter().filter(|(field, value)| !value.is_null() && !NOT_IN_TEMPLATE.contains(&field.as_str())).collect()
}
