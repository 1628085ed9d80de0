//! `StreamCluster`: the nodes that store streams. They are either pods that the operator manages, or external.

#![expect(unreachable_pub, reason = "the schema derive repeats each type, with its visibility, inside a function")]

use std::collections::BTreeMap;

use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

mod limits;
mod managed;
mod namespaces;
mod overrides;
mod pod_services;
mod revision;
mod security;
mod status;
mod stream_policy;
mod topology;
mod websocket;
mod window;

pub use limits::CountLimits;
pub use managed::{
    AuthSource, ImagePullPolicy, NetworkPolicySettings, NodeConfig, Quantity, QuantityError, RawObject, RemotesSource,
    Resources, Rollout, RolloutStrategy, SecretName, TlsSource, Toleration, VolumeRetention, VolumeSettings,
    WAL_VOLUME, WalVolume,
};
pub use namespaces::AllowedNamespace;
pub use overrides::{MetadataOverride, ObjectOverride};
pub use pod_services::PodServices;
pub use revision::{RolloutFailure, RolloutStatus};
pub use security::{CertificateStatus, PeerTlsMode, PortTls, SecuritySettings, SecurityStatus};
pub use status::{
    ClusterOperation, ClusterOperationType, ClusterStep, GroupCount, NodeStatus, PodStatus, QuorumStatus,
    StreamClusterStatus,
};
pub use stream_policy::StreamPolicy;
pub use topology::{BalanceMode, TopologySettings};
pub use websocket::{WebSocketSettings, WebSocketTls};
pub use window::{RolloutWindow, Weekday};

/// Desired state of the cluster.
///
/// Unless `external` is set, the operator runs the nodes as pods. Every field has a default: an empty spec gives a
/// three-node cluster.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[kube(
    group = "headwater.dev",
    version = "v1alpha1",
    kind = "StreamCluster",
    plural = "streamclusters",
    singular = "streamcluster",
    shortname = "stc",
    category = "headwater",
    namespaced,
    status = "StreamClusterStatus",
    derive = "PartialEq",
    doc = "A cluster of Headwater nodes that stores streams.",
    scale(
        spec_replicas_path = ".spec.replicas",
        status_replicas_path = ".status.replicas",
        label_selector_path = ".status.selector"
    ),
    printcolumn(
        name = "Ready",
        type_ = "string",
        json_path = r#".status.conditions[?(@.type=="Ready")].status"#,
        description = "Whether a quorum of nodes is serving"
    ),
    printcolumn(
        name = "Status",
        type_ = "string",
        json_path = r#".status.conditions[?(@.type=="Ready")].reason"#,
        description = "Reason of the Ready condition"
    ),
    printcolumn(
        name = "Replicas",
        type_ = "string",
        json_path = ".status.nodesReady",
        description = "Reachable nodes out of the total"
    ),
    printcolumn(
        name = "Recovered",
        type_ = "integer",
        json_path = ".status.recoveredReplicas",
        description = "Nodes whose replicas have all recovered since startup"
    ),
    printcolumn(
        name = "Updated",
        type_ = "integer",
        json_path = ".status.updatedReplicas",
        description = "Pods that match the current spec"
    ),
    printcolumn(
        name = "Operation",
        type_ = "string",
        json_path = ".status.operation.type",
        description = "Operation in progress"
    ),
    printcolumn(
        name = "Version",
        type_ = "string",
        json_path = ".status.version",
        description = "Version that all nodes run"
    ),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    printcolumn(
        name = "Pod",
        type_ = "string",
        json_path = ".status.operation.pod",
        priority = 1,
        description = "Pod that the operation acts on"
    ),
    printcolumn(
        name = "URL",
        type_ = "string",
        json_path = ".status.clientURL",
        priority = 1,
        description = "Where clients connect"
    ),
    validation = Rule::new(
        "!(has(self.spec.users) && self.spec.users.enabled && has(self.spec.auth)) \
         || self.spec.auth.secretName != self.metadata.name + '-auth-file'"
    ).message("spec.auth.secretName names the Secret that users.enabled generates; give your own file another name"),
    validation = Rule::new(
        "has(self.spec.external) || (size(self.metadata.name) <= 50 && !self.metadata.name.contains('.'))"
    ).message("metadata.name may have at most 50 characters and no dot: pods and Services are called after it"),
    validation = Rule::new(
        "(has(self.spec.storage) && has(self.spec.storage.wal)) || !(has(oldSelf.spec.storage) && has(oldSelf.spec.storage.wal)) \
         || (has(oldSelf.status) && has(oldSelf.status.rollout) && has(oldSelf.status.rollout.walVolume) \
         && oldSelf.status.rollout.walVolume == 'Mounting')"
    ).message("spec.storage.wal can be removed only while status.rollout.walVolume is Mounting: otherwise its volumes may hold the WALs")
)]
#[x_kube(
    validation = Rule::new(
        "!has(self.external) || !(has(self.replicas) || has(self.stopped) || has(self.image) || has(self.imagePullPolicy) || has(self.imagePullSecrets) || has(self.storage) || has(self.resources) || has(self.affinity) || has(self.nodeSelector) || has(self.tolerations) || has(self.topology) || has(self.topologySpreadConstraints) || has(self.podLabels) || has(self.podAnnotations) || has(self.config) || has(self.tls) || has(self.auth) || has(self.users) || has(self.rollout) || has(self.networkPolicy) || has(self.podTemplate) || has(self.service) || has(self.podServices) || has(self.security) || has(self.remotes) || has(self.websocket))"
    ).message("external excludes every other field but allowedNamespaces, awaitRestore and streamPolicy: nodes that run elsewhere are not the operator's to run").field_path(".external"),
    validation = Rule::new(
        "!has(self.users) || !self.users.enabled || has(self.users.allowAnonymous) \
         || has(oldSelf.auth) || (has(oldSelf.users) && oldSelf.users.enabled)"
    ).message("this cluster admits clients without credentials: set users.allowAnonymous to true to keep them, \
         or to false to lock them out").field_path(".users"),
    validation = Rule::new(
        "!(has(self.auth) && has(self.users) && has(self.users.allowAnonymous) && self.users.allowAnonymous)"
    ).message("users.allowAnonymous cannot be combined with auth; set no_auth_user in that file").field_path(".users"),
    validation = Rule::new(
        "has(self.external) || !has(self.allowedNamespaces) || size(self.allowedNamespaces) == 0 \
         || (has(self.security) && has(self.security.tokenForReads) && self.security.tokenForReads)"
    ).message("allowedNamespaces needs security.tokenForReads: true, or a team could read about the others' streams \
         from the admin port").field_path(".allowedNamespaces"),
    validation = Rule::new(
        "!has(self.websocket) || (has(self.websocket.enabled) && !self.websocket.enabled) \
         || !has(self.websocket.tls) || has(self.websocket.tls.secretName) || has(self.tls) \
         || (has(self.websocket.tls.enabled) ? !self.websocket.tls.enabled : !has(self.websocket.tls.clientCertificates))"
    ).message("websocket.tls has no certificate: set websocket.tls.secretName or tls.secretName").field_path(".websocket"),
    validation = Rule::new(
        "!(has(self.tls) && has(self.tls.clientCertificates) && self.tls.clientCertificates) \
         || !has(self.websocket) || (has(self.websocket.enabled) && !self.websocket.enabled) \
         || !has(self.websocket.tls) || has(self.websocket.tls.clientCertificates) \
         || !(has(self.websocket.tls.secretName) || (has(self.websocket.tls.enabled) && !self.websocket.tls.enabled))"
    ).message("tls.clientCertificates does not cover a WebSocket port with another Secret or without TLS: set \
         websocket.tls.clientCertificates, where false admits WebSocket clients without a certificate").field_path(".websocket"),
    validation = Rule::new(
        "!has(self.websocket) || (has(self.websocket.enabled) && !self.websocket.enabled) \
         || !has(self.websocket.noAuthUser) || has(self.auth) || (has(self.users) && self.users.enabled)"
    ).message("websocket.noAuthUser needs auth or users.enabled; without them, every client may do everything").field_path(".websocket"),
    validation = Rule::new(
        "!has(self.streamPolicy) || !has(self.streamPolicy.enforce) || !self.streamPolicy.enforce || !has(self.external)"
    ).message("streamPolicy.enforce cannot configure external nodes: start them with --min-sync-mode or --min-replicas").field_path(".streamPolicy"),
    validation = Rule::new(
        "!has(self.streamPolicy) || !has(self.streamPolicy.enforce) || !self.streamPolicy.enforce \
         || has(self.streamPolicy.minSyncMode) || has(self.streamPolicy.minReplicas)"
    ).message("streamPolicy.enforce needs minSyncMode or minReplicas").field_path(".streamPolicy"),
    validation = Rule::new(
        "has(self.external) || !has(self.streamPolicy) || !has(self.streamPolicy.minReplicas) \
         || self.streamPolicy.minReplicas <= (has(self.replicas) ? self.replicas : 3)"
    ).message("streamPolicy.minReplicas exceeds replicas, so no stream could be created").field_path(".streamPolicy"),
    validation = Rule::new("has(self.external) == has(oldSelf.external)")
        .message("external can neither be added nor removed: data does not move between clusters; create another StreamCluster")
        .field_path(".external"),
    validation = Rule::new(
        "(has(self.storage) && has(self.storage.storageClassName) ? self.storage.storageClassName : '') == (has(oldSelf.storage) && has(oldSelf.storage.storageClassName) ? oldSelf.storage.storageClassName : '')"
    ).message("storage.storageClassName is immutable").field_path(".storage"),
    validation = Rule::new(
        "!(has(self.storage) && has(self.storage.wal) && has(oldSelf.storage) && has(oldSelf.storage.wal)) \
         || (has(self.storage.wal.storageClassName) ? self.storage.wal.storageClassName : '') \
         == (has(oldSelf.storage.wal.storageClassName) ? oldSelf.storage.wal.storageClassName : '')"
    ).message("storage.wal.storageClassName is immutable").field_path(".storage")
)]
#[serde(rename_all = "camelCase")]
pub struct StreamClusterSpec {
    /// Connects to nodes that the operator does not run. Excludes every other field but `allowedNamespaces`,
    /// `awaitRestore` and `streamPolicy`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub external: Option<ExternalCluster>,

    /// Number of nodes: 1, 3, 5, 7 or 9. Default: 3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 9))]
    #[x_kube(validation = Rule::new("self in [1, 3, 5, 7, 9]").message("replicas must be 1, 3, 5, 7 or 9: an even number tolerates no more failures than the odd one below it"))]
    pub replicas: Option<i32>,

    /// Stops all pods at once, which empties in-memory streams. Volumes, Services and Secrets stay. Changes to pods and
    /// volumes wait for the start. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stopped: Option<bool>,

    /// Image of the nodes, as `repository[:tag][@digest]`. Default: the operator's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 512), regex(pattern = r"^[a-z0-9][A-Za-z0-9._:/@-]*$"))]
    pub image: Option<String>,

    /// Image pull policy. Default: the Kubernetes default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image_pull_policy: Option<ImagePullPolicy>,

    /// Image pull Secrets in the same namespace, as in a pod spec.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 8))]
    pub image_pull_secrets: Option<Vec<SecretName>>,

    /// Persistent volume of each node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage: Option<VolumeSettings>,

    /// Resource requests and limits of each pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<Resources>,

    /// Affinity of the pods, as in a pod's spec.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub affinity: Option<RawObject>,

    /// Labels that a Kubernetes node must have to run the pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend(
        "maxProperties" = 32,
        "additionalProperties" = serde_json::json!({"type": "string", "maxLength": 63})
    ))]
    pub node_selector: Option<BTreeMap<String, String>>,

    /// Tolerations of the pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    pub tolerations: Option<Vec<Toleration>>,

    /// Topology spread constraints, as in a pod spec; one without `labelSelector` gets the cluster's selector.
    /// Default: best-effort spread across Kubernetes nodes and zones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 16))]
    pub topology_spread_constraints: Option<Vec<RawObject>>,

    /// Tags that a stream's `placement` can require, besides `host:NAME` and `zone:NAME`. A change restarts no pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topology: Option<TopologySettings>,

    /// Additional pod labels.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend(
        "maxProperties" = 32,
        "additionalProperties" = serde_json::json!({"type": "string", "maxLength": 63})
    ))]
    #[x_kube(validation = Rule::new("self.all(k, !k.startsWith('headwater.dev/') && !k.startsWith('app.kubernetes.io/'))").message("podLabels starting with headwater.dev/ or app.kubernetes.io/ are the operator's"))]
    pub pod_labels: Option<BTreeMap<String, String>>,

    /// Additional pod annotations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend(
        "maxProperties" = 32,
        "additionalProperties" = serde_json::json!({"type": "string", "maxLength": 4096})
    ))]
    #[x_kube(validation = Rule::new("self.all(k, !k.startsWith('headwater.dev/'))").message("podAnnotations starting with headwater.dev/ are the operator's"))]
    pub pod_annotations: Option<BTreeMap<String, String>>,

    /// Patch for the pod template: sidecars, init containers, environment, volumes, priority, security context. The
    /// Headwater container is named `node`. Containers, env, ports and volumes merge by name, and volume mounts by path.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod_template: Option<ObjectOverride>,

    /// Patch for the client Service: type, ports, annotations. Ports merge by name; the NATS port is named `client`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<ObjectOverride>,

    /// One Service for each pod, named after it, for clients outside Kubernetes. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod_services: Option<PodServices>,

    /// Node configuration. A change triggers a rolling restart.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub config: Option<NodeConfig>,

    /// TLS for clients. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<TlsSource>,

    /// A port for WebSocket clients, such as browsers. A change triggers a rolling restart. Nodes of release 0.1.0 do not
    /// start with it. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub websocket: Option<WebSocketSettings>,

    /// Client authentication. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub auth: Option<AuthSource>,

    /// Client authentication with Account and User objects. Default: disabled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub users: Option<crate::UserSettings>,

    /// Other namespaces whose Streams, Consumers, buckets and Users may use this cluster, each in an account of its
    /// own. A change restarts no pod. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 200))]
    #[x_kube(
        merge_strategy = ListMerge::Map(vec!["name".into()]),
        validation = Rule::new("self.all(a, self.exists_one(b, b.account == a.account))").message("two namespaces cannot share an account")
    )]
    pub allowed_namespaces: Vec<AllowedNamespace>,

    /// TLS between nodes, and protection of the admin port. Nodes of release 0.1.0 (level 2) support none of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub security: Option<SecuritySettings>,

    /// Other clusters that mirrors and sources may copy from. Setting it triggers a rolling restart. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remotes: Option<RemotesSource>,

    /// Name of a Restore in the same namespace. While the cluster has no stream, none is created from a manifest until
    /// that Restore exists, so the manifests can be applied in any order. Allowed with `external`. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 45), regex(pattern = r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?$"))]
    pub await_restore: Option<String>,

    /// What the cluster's Streams, KeyValues and ObjectStores may ask for. Without `enforce`, it does not bind NATS
    /// clients, and a change restarts no pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stream_policy: Option<StreamPolicy>,

    /// Rolling restart settings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollout: Option<Rollout>,

    /// NetworkPolicy settings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network_policy: Option<NetworkPolicySettings>,
}

impl StreamClusterSpec {
    /// The number of nodes that the operator runs; 0 for an external cluster.
    pub fn replicas(&self) -> i32 {
        if self.external.is_some() { 0 } else { self.replicas.unwrap_or(DEFAULT_REPLICAS) }
    }

    /// Whether the cluster is to have no pods for now.
    #[doc(hidden)]
    pub fn is_stopped(&self) -> bool {
        self.stopped == Some(true)
    }

    /// The security settings, or their defaults.
    pub fn security(&self) -> SecuritySettings {
        self.security.clone().unwrap_or_default()
    }

    /// The settings for Accounts and Users, if the cluster accepts them.
    pub fn enabled_users(&self) -> Option<&crate::UserSettings> {
        self.users.as_ref().filter(|users| users.enabled)
    }

    /// The settings for the pods' own Services, if the cluster has those.
    #[doc(hidden)]
    pub fn enabled_pod_services(&self) -> Option<&PodServices> {
        self.pod_services.as_ref().filter(|services| services.enabled != Some(false))
    }

    /// The settings of the WebSocket port, if the cluster has one.
    #[doc(hidden)]
    pub fn enabled_websocket(&self) -> Option<&WebSocketSettings> {
        self.websocket.as_ref().filter(|websocket| websocket.enabled != Some(false))
    }

    /// The TLS of the WebSocket port, if the cluster has that port and it has TLS.
    #[doc(hidden)]
    pub fn websocket_tls(&self) -> Option<TlsSource> {
        self.enabled_websocket()?.tls_source(self.tls.as_ref())
    }

    /// The rolling restart settings, or their defaults.
    pub fn rollout(&self) -> Rollout {
        self.rollout.clone().unwrap_or_default()
    }
}

/// The number of nodes if the spec sets none.
const DEFAULT_REPLICAS: i32 = 3;

/// Nodes that the operator does not run: it manages only their streams.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct ExternalCluster {
    /// URL for NATS clients; informational, and copied to the status.
    #[serde(rename = "clientURL")]
    #[schemars(length(min = 1, max = 1024), regex(pattern = r"^(nats|tls)://[^\s]+$"))]
    pub client_url: String,
    /// Admin API base URL of every node. A node that is not listed counts as missing.
    #[serde(rename = "adminURLs")]
    #[schemars(length(min = 1, max = 16), inner(length(min = 1, max = 1024), regex(pattern = r"^https?://[^\s]+$")))]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub admin_urls: Vec<String>,
    /// Secret, in the same namespace, with the admin token. Without it, calls carry no token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub admin_token_secret_ref: Option<SecretKeyRef>,
}

/// One key of a Secret in the same namespace.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct SecretKeyRef {
    /// Name of the Secret.
    #[schemars(length(min = 1, max = 253))]
    pub name: String,
    /// Key in the Secret. Default: token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub key: Option<String>,
}

impl SecretKeyRef {
    /// The key to read.
    pub fn key(&self) -> &str {
        self.key.as_deref().unwrap_or("token")
    }
}
