//! Nodes of the cluster.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::ids::{NodeId, RaftNodeId, Timestamp};

/// A node's configured name: stable over restarts and new disks.
#[derive(Clone, Debug, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
#[serde(transparent)]
pub struct NodeName(String);

impl NodeName {
    /// Wraps a name.
    pub fn new(name: impl Into<String>) -> Self {
        Self(name.into())
    }

    /// The name.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl std::fmt::Display for NodeName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

/// Where a node listens, as `host:port`.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub struct Addresses {
    /// For NATS clients.
    pub client: String,
    /// For other nodes.
    pub cluster: String,
    /// Admin and monitoring.
    pub http: String,
}

/// Whether a node may get replicas.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    /// The node may get new replicas.
    #[default]
    Active,
    /// The node gets no new replicas, and its existing ones move away.
    Draining,
    /// The node has left the cluster. Its name can return, but only with a new store.
    Removed,
}

/// One node.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct NodeEntry {
    /// Its name.
    pub name: NodeName,
    /// The random id of its current store. A new disk gives the node a new incarnation.
    pub incarnation: RaftNodeId,
    /// Incarnations that are never valid again, for this node or any other: its earlier ones, and the current one if it
    /// was declared lost.
    #[serde(default)]
    pub past: BTreeSet<RaftNodeId>,
    /// Where it listens.
    pub addresses: Addresses,
    /// The number of this incarnation's last registered boot. A store that does not remember that boot was rolled back;
    /// see [`super::Catalog::admits`].
    pub boot_epoch: u64,
    /// Labels that placement can ask for.
    #[serde(default)]
    pub tags: BTreeSet<String>,
    /// Failure domain that placement spreads over.
    #[serde(default)]
    pub zone: Option<String>,
    /// Whether it may get replicas.
    #[serde(default)]
    pub state: NodeState,
    /// When it first registered, by log time.
    pub joined: Timestamp,
}

impl NodeEntry {
    /// Its current incarnation.
    #[doc(hidden)]
    pub fn id(&self) -> NodeId {
        NodeId::from_untyped(self.incarnation)
    }

    /// Whether an administrator has declared this incarnation permanently lost, so that it is never admitted again.
    pub fn is_lost(&self) -> bool {
        self.past.contains(&self.incarnation)
    }
}
