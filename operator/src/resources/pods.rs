//! Generates a cluster's StatefulSet, PodDisruptionBudget and ServiceAccount.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::ServiceAccount;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube_client::ResourceExt as _;
use serde_json::{Value, json};

use headwater_crds::StreamClusterSpec;
use headwater_crds::cluster::{Quantity, RawObject, Resources, WAL_VOLUME};
use headwater_plan::cluster::security::PEER_TLS_DEFAULT_ANNOTATION;
use headwater_plan::cluster::template::{BOOTSTRAP_SIZE_ANNOTATION, DEFAULT_REQUESTS};
use headwater_plan::cluster::volumes::addition::EXISTING_WAL_LABEL;
use headwater_plan::roll::Budget;

use super::config::{self, CONFIG_DIR, FILE};
use super::overrides::overridden;
use super::{
    Blueprint, CLIENT_PORT, CLUSTER_LABEL, CLUSTER_PORT, HTTP_PORT, Manifest, labels, match_labels, merge,
    pod_services, remotes, security, websocket,
};

/// Where a node keeps its data.
pub(super) const STORE: &str = "/data";
/// Where it keeps its WAL, if `storage.wal` is set.
pub(super) const WAL_DIR: &str = "/wal";
pub(super) const EXISTING_WAL_ENV: &str = "HEADWATER_EXISTING_WAL";
/// The non-root user of distroless images. The image has no other.
const USER: u32 = 65532;
/// The mode of configuration and credential files: not readable by other users.
pub(super) const FILE_MODE: u32 = 0o440;
/// How long a stopping node may take to transfer leadership and flush its stores (s).
const GRACE_SECONDS: u32 = 60;
/// How long a terminating pod keeps serving, so that Services stop sending it new connections first (s).
const PRE_STOP_SECONDS: u32 = 2;
/// How long a node may take to answer its startup probe (s). It first scans its whole WAL.
const START_SECONDS: u32 = 3600;

/// The number of nodes in the bootstrap peer list that this StatefulSet records.
pub(crate) fn bootstrap_size(set: &StatefulSet) -> Option<i32> {
    set.annotations().get(BOOTSTRAP_SIZE_ANNOTATION)?.parse().ok()
}

/// The size of the volume with this name in a StatefulSet's `volumeClaimTemplates`.
pub(crate) fn pvc_size<'a>(set: &'a StatefulSet, name: &str) -> Option<&'a str> {
    let pvcs = set.spec.as_ref()?.volume_claim_templates.as_ref()?;
    let pvc = pvcs.iter().find(|pvc| pvc.metadata.name.as_deref() == Some(name))?;
    pvc.spec.as_ref()?.resources.as_ref()?.requests.as_ref()?.get("storage").map(|size| size.0.as_str())
}

pub(super) fn has_wal_volume(spec: &StreamClusterSpec) -> bool {
    spec.storage.as_ref().is_some_and(|storage| storage.wal.is_some())
}

/// Nodes never call the Kubernetes API, so they get no token.
pub(super) fn service_account(cluster: &Blueprint<'_>) -> Manifest {
    cluster.manifest::<ServiceAccount>(cluster.name, json!({"automountServiceAccountToken": false}))
}

pub(super) fn disruption_budget(cluster: &Blueprint<'_>, budget: Budget) -> Manifest {
    // With `IfHealthyBudget`, an unready pod may be evicted only within the budget, which means never at
    // `maxUnavailable: 0`.
    let (max_unavailable, unready) = match budget {
        Budget::One => (1, "IfHealthyBudget"),
        Budget::Unready => (0, "AlwaysAllow"),
        Budget::Nobody => (0, "IfHealthyBudget"),
    };
    let spec = json!({
        "maxUnavailable": max_unavailable,
        "selector": match_labels(cluster.name),
        "unhealthyPodEvictionPolicy": unready,
    });
    cluster.manifest::<PodDisruptionBudget>(cluster.name, json!({"spec": spec}))
}

pub(super) fn stateful_set(cluster: &Blueprint<'_>, settings: &str) -> Manifest {
    let storage = cluster.spec.storage.clone().unwrap_or_default();
    let pvc = |name: &str, class: Option<&String>, size: &str| {
        json!({
            "apiVersion": "v1",
            "kind": "PersistentVolumeClaim",
            "metadata": {"name": name, "labels": {CLUSTER_LABEL: cluster.name}},
            "spec": {
                "accessModes": ["ReadWriteOnce"],
                "storageClassName": class,
                "resources": {"requests": {"storage": size}},
            },
        })
    };
    let class = storage.storage_class_name.as_ref();
    let mut pvcs = vec![pvc("data", class, cluster.pvc_size.unwrap_or(storage.size()))];
    if let Some(wal) = storage.wal.as_ref().filter(|_| cluster.mounts_wal()) {
        pvcs.push(pvc(WAL_VOLUME, wal.storage_class_name.as_ref().or(class), cluster.wal_size.unwrap_or(wal.size())));
    }
    let spec = json!({
        "replicas": cluster.replicas,
        "serviceName": cluster.nodes_service(),
        "selector": match_labels(cluster.name),
        // With `OrderedReady`, the first pod would wait forever for a quorum.
        "podManagementPolicy": "Parallel",
        // The operator decides when each pod is restarted.
        "updateStrategy": {"type": "OnDelete"},
        "persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Retain", "whenScaled": "Retain"},
        "template": overridden(remotes::mounted(cluster, template(cluster, settings)), cluster.spec.pod_template.as_ref()),
        "volumeClaimTemplates": pvcs,
    });
    let annotations = json!({
        BOOTSTRAP_SIZE_ANNOTATION: cluster.bootstrap_size.to_string(),
        PEER_TLS_DEFAULT_ANNOTATION: cluster.security.is_on_by_default.then_some("true"),
    });
    cluster.manifest::<StatefulSet>(cluster.name, json!({"metadata": {"annotations": annotations}, "spec": spec}))
}

fn template(cluster: &Blueprint<'_>, settings: &str) -> Value {
    let spec = cluster.spec;
    let mut metadata = json!({
        "labels": spec.pod_labels,
        "annotations": {"kubectl.kubernetes.io/default-container": "node"},
    });
    merge(&mut metadata, json!({"annotations": spec.pod_annotations.clone().unwrap_or_default()}));
    merge(&mut metadata, json!({"labels": labels(cluster.name), "annotations": {(config::ANNOTATION): settings}}));
    merge(&mut metadata["labels"], security::labels(cluster));
    let mut node = websocket::listening(spec, pod_services::advertising(cluster, container(cluster)));
    if let (Some(action), Value::Array(env)) = (cluster.wal_stage.setting(), &mut node["env"]) {
        metadata["labels"][EXISTING_WAL_LABEL] = json!(action);
        // Not in the file, where release 0.2.0 would reject it even in a new cluster.
        env.push(json!({"name": EXISTING_WAL_ENV, "value": action}));
    }
    json!({"metadata": metadata, "spec": {
        "serviceAccountName": cluster.name,
        "imagePullSecrets": spec.image_pull_secrets,
        "automountServiceAccountToken": false,
        // The variables of service links could begin with HEADWATER_, and so be read as node settings.
        "enableServiceLinks": false,
        "terminationGracePeriodSeconds": GRACE_SECONDS,
        "securityContext": default_security_context(),
        "affinity": affinity(cluster),
        "nodeSelector": spec.node_selector,
        "tolerations": spec.tolerations,
        "topologySpreadConstraints": spread(cluster),
        "containers": [security::secured(cluster, node)],
        "volumes": [{"name": "settings", "projected": {"defaultMode": FILE_MODE, "sources": config::sources(cluster)}}],
    }})
}

fn default_security_context() -> Value {
    json!({
        "runAsNonRoot": true,
        "runAsUser": USER,
        "runAsGroup": USER,
        "fsGroup": USER,
        "fsGroupChangePolicy": "OnRootMismatch",
        "seccompProfile": {"type": "RuntimeDefault"},
    })
}

/// The security context of the nodes' pods, after the spec's overrides.
pub(crate) fn security_context(spec: &StreamClusterSpec) -> Value {
    let template = json!({"spec": {"securityContext": default_security_context()}});
    overridden(template, spec.pod_template.as_ref())["spec"]["securityContext"].take()
}

fn container(cluster: &Blueprint<'_>) -> Value {
    let spec = cluster.spec;
    let advertised = |port: u16| format!("{}:{port}", cluster.host("$(HEADWATER_NAME)"));
    let port = |name: &str, port: u16| json!({"name": name, "containerPort": port, "protocol": "TCP"});
    let probe = |path: &str, period: u32, timeout: u32, failures: u32| {
        json!({
            "httpGet": {"path": path, "port": "http"},
            "periodSeconds": period, "timeoutSeconds": timeout, "failureThreshold": failures,
        })
    };
    let mut mounts = vec![
        json!({"name": "data", "mountPath": STORE}),
        json!({"name": "settings", "mountPath": CONFIG_DIR, "readOnly": true}),
    ];
    mounts.extend(cluster.mounts_wal().then(|| json!({"name": WAL_VOLUME, "mountPath": WAL_DIR})));
    json!({
        "name": "node",
        "image": spec.image.as_deref().unwrap_or(cluster.default_image),
        "imagePullPolicy": spec.image_pull_policy.map(headwater_crds::cluster::ImagePullPolicy::as_str),
        "command": ["headwater"],
        "args": ["node", "--config", format!("{CONFIG_DIR}/{FILE}")],
        "env": [
            {"name": "HEADWATER_NAME", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}},
            {"name": pod_services::ADVERTISE_ENV, "value": advertised(CLIENT_PORT)},
            {"name": "HEADWATER_CLUSTER_ADVERTISE", "value": advertised(CLUSTER_PORT)},
            // Not in the file, where release 0.1.0 (level 2) would reject it.
            {"name": "HEADWATER_SECRETS_BACKUP_FILE", "value": format!("{STORE}/secrets.backup")},
        ],
        "ports": [port("client", CLIENT_PORT), port("cluster", CLUSTER_PORT), port("http", HTTP_PORT)],
        "resources": resources(spec.resources.as_ref()),
        // These two probes check only that the process responds. A restart does not help a node that is recovering or
        // lacks a quorum.
        "startupProbe": probe("/livez", 1, 5, START_SECONDS),
        "livenessProbe": probe("/livez", 10, 10, 6),
        "readinessProbe": probe("/readyz", 2, 3, 2),
        "lifecycle": {"preStop": {"sleep": {"seconds": PRE_STOP_SECONDS}}},
        "securityContext": {
            "allowPrivilegeEscalation": false,
            "readOnlyRootFilesystem": true,
            "capabilities": {"drop": ["ALL"]},
        },
        // The status quotes a failed node's last log line.
        "terminationMessagePolicy": "FallbackToLogsOnError",
        "volumeMounts": mounts,
    })
}

/// Adds default requests. Without them, a node would be among the first pods to be evicted under memory pressure.
fn resources(given: Option<&Resources>) -> Value {
    let given = given.cloned().unwrap_or_default();
    let mut requests = given.requests;
    for (resource, least) in DEFAULT_REQUESTS {
        // If a resource has a limit but no request, Kubernetes uses the limit as the request.
        if !given.limits.contains_key(resource) {
            requests.entry(resource.to_owned()).or_insert_with(|| Quantity::from(least));
        }
    }
    json!({"requests": requests, "limits": (!given.limits.is_empty()).then_some(given.limits)})
}

/// Prefers separate Kubernetes nodes and zones, unless the spec says how to spread the pods.
fn affinity(cluster: &Blueprint<'_>) -> Value {
    let mut affinity = json!(cluster.spec.affinity);
    if cluster.spec.topology_spread_constraints.is_none() && affinity.get("podAntiAffinity").is_none() {
        let terms = [(100, "kubernetes.io/hostname"), (50, "topology.kubernetes.io/zone")].map(|(weight, key)| {
            let term = json!({"topologyKey": key, "labelSelector": match_labels(cluster.name)});
            json!({"weight": weight, "podAffinityTerm": term})
        });
        affinity["podAntiAffinity"] = json!({"preferredDuringSchedulingIgnoredDuringExecution": terms});
    }
    affinity
}

/// Zones are left to [`affinity`]: the scheduler skips every soft constraint on a node that lacks one of their keys.
fn spread(cluster: &Blueprint<'_>) -> Vec<Value> {
    let over = |topology: &str| json!({"maxSkew": 1, "topologyKey": topology, "whenUnsatisfiable": "ScheduleAnyway"});
    let mut constraints = match &cluster.spec.topology_spread_constraints {
        Some(given) => given.iter().map(|RawObject(given)| Value::Object(given.clone())).collect(),
        None => vec![over("kubernetes.io/hostname")],
    };
    for constraint in &mut constraints {
        if constraint.get("labelSelector").is_none() {
            merge(constraint, json!({"labelSelector": match_labels(cluster.name)}));
        }
    }
    constraints
}
