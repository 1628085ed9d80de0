//! `StreamCluster.status`: the state of each node, and the operation in progress.
//!
//! An unknown value is absent, never zero.

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{RolloutStatus, SecurityStatus};
use crate::conditions::Condition;

/// Observed state of the cluster.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct StreamClusterStatus {
    /// The `metadata.generation` that this status was computed from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// Namespace and name of the managing operator's Lease. Other operators ignore the cluster while that one runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operator: Option<String>,
    /// Cluster ID, generated at bootstrap and stored on every node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<String>,
    /// URL for NATS clients.
    #[serde(rename = "clientURL", default, skip_serializing_if = "Option::is_none")]
    pub client_url: Option<String>,
    /// URL for WebSocket clients inside Kubernetes. Absent if the client Service has no WebSocket port.
    #[serde(rename = "websocketURL", default, skip_serializing_if = "Option::is_none")]
    pub websocket_url: Option<String>,
    /// Version that all nodes run, or several while they differ.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// Format level that the nodes write. They cannot be downgraded to a version that does not support it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 65535))]
    pub format_level: Option<i32>,
    /// Reachable nodes out of the total, such as `2/3`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nodes_ready: Option<String>,
    /// Number of pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub replicas: Option<i32>,
    /// Number of ready pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub ready_replicas: Option<i32>,
    /// Number of nodes whose replicas have all recovered since startup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub recovered_replicas: Option<i32>,
    /// Number of pods that match the current spec.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub updated_replicas: Option<i32>,
    /// Label selector of the pods, for the scale subresource.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub selector: Option<String>,
    /// How many more nodes may fail.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quorum: Option<QuorumStatus>,
    /// The disruptive operation in progress. Each step is recorded before it runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operation: Option<ClusterOperation>,
    /// Revisions of the pod template, and why the newest one failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollout: Option<RolloutStatus>,
    /// The state of TLS and its certificates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub security: Option<SecurityStatus>,
    /// One entry per pod, by name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub pods: Vec<PodStatus>,
    /// One entry per node of an external cluster, by admin URL.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["url".into()]))]
    pub nodes: Vec<NodeStatus>,
    /// Conditions of the cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub conditions: Vec<Condition>,
}

/// How many more nodes may fail.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct QuorumStatus {
    /// Number of nodes that vote in the catalog's Raft group: up to five.
    #[schemars(range(min = 0))]
    pub voters: i32,
    /// Number of voters that are reachable and have recovered.
    #[schemars(range(min = 0))]
    pub healthy: i32,
    /// Number of further failures that the quorum tolerates; negative once quorum is lost.
    pub margin: i32,
}

/// The disruptive operation in progress.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct ClusterOperation {
    /// Kind of operation.
    pub r#type: ClusterOperationType,
    /// Current step.
    pub step: ClusterStep,
    /// Target StatefulSet revision of the pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<String>,
    /// Pod that the operation acts on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod: Option<String>,
    /// UID of the pod when it was selected, which distinguishes it from its replacement.
    #[serde(rename = "podUID", default, skip_serializing_if = "Option::is_none")]
    pub pod_uid: Option<String>,
    /// Boot ID of the node before the restart.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boot_id: Option<String>,
    /// Fencing token of the operator that began this step; nodes reject older tokens.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub fence: Option<i64>,
    /// When the operation on this pod began.
    #[schemars(extend("format" = "date-time"))]
    pub started_at: String,
    /// When the cluster becomes `Stalled` unless this step is done.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    pub deadline: Option<String>,
    /// What the step is waiting for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blocked_by: Option<String>,
    /// Remaining pods, in the currently planned order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    pub plan: Vec<String>,
}

/// Kind of operation.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterOperationType {
    /// Pods are restarted, one at a time.
    Roll,
    /// Nodes join.
    ScaleOut,
    /// A node moves its replicas to other nodes, and leaves.
    ScaleIn,
}

impl ClusterOperationType {
    /// The spelling in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Roll => "Roll",
            Self::ScaleOut => "ScaleOut",
            Self::ScaleIn => "ScaleIn",
        }
    }
}

/// Step of an operation.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterStep {
    /// Waiting until a pod may be restarted.
    Choose,
    /// The pod transfers its leaderships.
    TransferLeaders,
    /// The pod leads no group and is being evicted.
    Evict,
    /// The pod serves nothing and is being deleted.
    DeleteBroken,
    /// The replacement pod is starting.
    WaitReady,
    /// The replacement pod is recovering.
    WaitRecovered,
    /// The node moves its replicas to other nodes.
    Leave,
    /// The pod is stopped.
    Shrink,
    /// The node is removed from the catalog.
    Forget,
    /// New nodes join.
    Join,
}

impl ClusterStep {
    /// The spelling in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Choose => "Choose",
            Self::TransferLeaders => "TransferLeaders",
            Self::Evict => "Evict",
            Self::DeleteBroken => "DeleteBroken",
            Self::WaitReady => "WaitReady",
            Self::WaitRecovered => "WaitRecovered",
            Self::Leave => "Leave",
            Self::Shrink => "Shrink",
            Self::Forget => "Forget",
            Self::Join => "Join",
        }
    }
}

/// Observed state of a pod and its Headwater node.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct PodStatus {
    /// Name of the pod, and of its node.
    #[schemars(length(min = 1, max = 253))]
    pub name: String,
    /// Whether the pod is Ready.
    pub ready: bool,
    /// UID of the pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uid: Option<String>,
    /// StatefulSet revision of the pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<String>,
    /// Kubernetes node that runs the pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<String>,
    /// Address that the node advertises to clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub advertised_address: Option<String>,
    /// Raft ID of the node, as a string because it exceeds 2^53.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_id: Option<String>,
    /// ID that changes each time the node starts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boot_id: Option<String>,
    /// Number of Raft groups that the node leads.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub leader_of: Option<i32>,
    /// Raft groups with a replica on the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub groups: Option<GroupCount>,
    /// When the node last loaded a certificate or credential file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    pub secrets_loaded_at: Option<String>,
    /// Why the node rejected a changed certificate or credential file. It keeps using the previous content.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reload_error: Option<String>,
    /// Why the pod is not ready or not reachable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}

/// Groups a node takes part in.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupCount {
    /// Number of groups.
    #[schemars(range(min = 0))]
    pub total: i32,
    /// Number of groups that have recovered since the node started.
    #[schemars(range(min = 0))]
    pub recovered: i32,
}

/// Observed state of a node of an external cluster.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct NodeStatus {
    /// Admin URL of the node.
    #[schemars(length(min = 1, max = 1024))]
    pub url: String,
    /// Name that the node reports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Whether the node responded.
    pub reachable: bool,
    /// Raft ID of the node, as a string because it exceeds 2^53.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_id: Option<String>,
    /// ID that changes each time the node starts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boot_id: Option<String>,
    /// Number of Raft groups that the node leads.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub leader_of: Option<i32>,
    /// Number of Raft groups with a replica on the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub groups: Option<i32>,
    /// Number of groups that have recovered since the node started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub groups_recovered: Option<i32>,
    /// Why the node is unreachable, or what it is doing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}
