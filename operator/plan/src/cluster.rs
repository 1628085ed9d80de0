//! The status of a StreamCluster, computed from its pods and the answers of its nodes.

#[doc(hidden)]
pub mod addresses;
pub mod names;
pub mod node_status;
pub mod operation;
#[doc(hidden)]
pub mod pause;
pub mod pod_status;
pub mod rotation;
pub mod security;
#[doc(hidden)]
pub mod stop;
#[doc(hidden)]
pub mod template;
#[doc(hidden)]
pub mod volumes;

use headwater_crds::ClusterReason;

/// The most voters in the catalog's Raft group. In a larger cluster, the other nodes remain learners.
#[doc(hidden)]
pub const CATALOG_VOTERS_MAX: usize = 5;

/// Why a cluster cannot match its spec.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    pub reason: ClusterReason,
    pub why: String,
}

impl Problem {
    pub fn new(reason: ClusterReason, why: impl Into<String>) -> Self {
        Self { reason, why: why.into() }
    }

    /// Whether the pod template can match the spec despite this problem. The node count and the volume size are not
    /// part of the template.
    pub fn spares_template(&self) -> bool {
        matches!(self.reason, ClusterReason::ScaleBlocked | ClusterReason::VolumeProblem)
    }
}

/// Why the admin token of a cluster does not work.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenProblem {
    /// The Secret or its key is missing, or may not be read.
    NotFound(String),
    /// A node refused it.
    Refused(String),
}
