//! Plans the changes to a cluster's PVCs: their size, and their deletion after a scale-in.
//!
//! The PVCs are patched directly, because a StatefulSet's `volumeClaimTemplates` are immutable.

pub mod addition;
mod layout;
mod removal;
mod size;

use std::fmt;

use k8s_openapi::api::core::v1::PersistentVolumeClaim;

use headwater_crds::cluster::WAL_VOLUME;
use headwater_crds::conditions::Warning;
use headwater_crds::{ClusterReason, Condition, StreamCluster};

use crate::Now;
use crate::cluster::Problem;
use crate::conditions::raised_on;
use crate::scale::{self, ScaleStep};
use crate::wire::NodesReport;

#[doc(hidden)]
pub use layout::wal_conflict;
pub use removal::REMOVED_ANNOTATION;

/// The planner's input.
#[derive(Clone, Copy, Debug)]
pub struct VolumeView<'a> {
    pub cluster: &'a StreamCluster,
    /// The PVCs with the cluster's label.
    pub pvcs: &'a [PersistentVolumeClaim],
    /// The number of pods that the StatefulSet asks for.
    pub have: usize,
    /// Names of the pods that exist.
    pub pods: &'a [String],
    /// The cluster's ID and its nodes, if the catalog has a leader.
    pub catalog: Option<(&'a str, &'a NodesReport)>,
    /// The scaling step that follows these steps.
    pub sizing: &'a ScaleStep,
    pub now: Now,
}

/// What is done to a PVC.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Raise its request.
    Grow {
        size: String,
    },
    /// Lower the request of an expansion that has not happened.
    Reduce {
        size: String,
    },
    /// Record that its node has left the cluster with this ID.
    Mark {
        cluster_id: String,
    },
    /// Remove that record, because a pod is to use it again or the spec retains it.
    Unmark,
    Delete,
}

/// One change, which must fail unless the PVC still has this UID and resource version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeStep {
    pub pvc: String,
    pub uid: Option<String>,
    pub resource_version: Option<String>,
    pub change: Change,
}

impl VolumeStep {
    fn new(pvc: &PersistentVolumeClaim, change: Change) -> Self {
        let (uid, resource_version) = (pvc.metadata.uid.clone(), pvc.metadata.resource_version.clone());
        Self { pvc: name(pvc).to_owned(), uid, resource_version, change }
    }

    /// Whether the next scaling step must wait until this one has been taken.
    pub fn precedes_scaling(&self) -> bool {
        matches!(self.change, Change::Mark { .. } | Change::Unmark)
    }
}

impl fmt::Display for VolumeStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pvc = &self.pvc;
        match &self.change {
            Change::Grow { size } | Change::Reduce { size } => write!(f, "request {size} for PVC {pvc}"),
            Change::Mark { .. } => write!(f, "mark PVC {pvc} for deletion"),
            Change::Unmark => write!(f, "keep PVC {pvc}, which was marked for deletion"),
            Change::Delete => write!(f, "delete PVC {pvc}"),
        }
    }
}

/// What to do, and what to report.
#[derive(Clone, Debug, Default)]
pub struct VolumePlan {
    pub steps: Vec<VolumeStep>,
    /// The first problem that needs an administrator. It holds back neither a roll nor other volumes.
    pub problem: Option<Problem>,
    /// Each with its reason and message. The first of each type is reported.
    warnings: Vec<(Warning, &'static str, String)>,
}

/// Decides the next step for each PVC.
pub fn decide(view: &VolumeView<'_>) -> VolumePlan {
    let (storage, mut plan) = (view.cluster.spec.storage.clone().unwrap_or_default(), VolumePlan::default());
    for (volume, wanted) in storage.volumes() {
        let prefix = format!("{volume}-{}", view.cluster.metadata.name.as_deref().unwrap_or_default());
        let pvcs = view.pvcs.iter().filter(|pvc| pvc.metadata.deletion_timestamp.is_none());
        let numbered: Vec<_> = pvcs.filter_map(|pvc| Some((scale::ordinal(&prefix, name(pvc))?, pvc))).collect();
        for (ordinal, pvc) in &numbered {
            removal::decide(view, *ordinal, pvc, &mut plan);
        }
        // The file system of a volume without a pod cannot grow. It is resized once it has a pod again.
        let used: Vec<_> = numbered.iter().filter(|(ordinal, _)| *ordinal < view.have).map(|(_, pvc)| *pvc).collect();
        size::decide(view, wanted, &used, &mut plan);
        if volume == WAL_VOLUME || storage.wal.is_none() {
            size::check_wal_fits(volume, wanted, &used, &mut plan);
        }
    }
    plan
}

impl VolumePlan {
    /// Records that Kubernetes has refused a step. `why` is its message.
    pub fn refused(&mut self, step: &VolumeStep, pvcs: &[PersistentVolumeClaim], why: &str) {
        let Some(pvc) = pvcs.iter().find(|pvc| name(pvc) == step.pvc) else { return };
        match &step.change {
            Change::Grow { size } => size::growth_refused(pvc, size, why, self),
            Change::Reduce { .. } => size::reduction_refused(pvc, why, self),
            Change::Mark { .. } => self.stall(
                ClusterReason::ScaleBlocked,
                format!("cannot {step}; allow that, or set storage.whenScaled to Retain: {why}"),
            ),
            Change::Unmark => self.stall(
                ClusterReason::ScaleBlocked,
                format!("cannot {step}; remove its annotation {REMOVED_ANNOTATION}: {why}"),
            ),
            Change::Delete => {
                let why = format!(
                    "cannot {step}; storage.whenScaled needs the operator's chart value rbac.deleteVolumes: {why}"
                );
                self.warnings.insert(0, (Warning::VolumeNotDeleted, "Refused", why));
            }
        }
    }

    /// The conditions that warn of the volumes.
    pub fn conditions(&self, cluster: &StreamCluster, now: Now) -> Vec<Condition> {
        let mut conditions: Vec<Condition> = Vec::new();
        for (warning, reason, message) in &self.warnings {
            if conditions.iter().all(|known| known.r#type != warning.as_str()) {
                conditions.push(raised_on(cluster, warning, reason, message.clone(), now));
            }
        }
        conditions
    }

    fn stall(&mut self, reason: ClusterReason, why: String) {
        self.problem.get_or_insert(Problem::new(reason, why));
    }
}

fn name(pvc: &PersistentVolumeClaim) -> &str {
    pvc.metadata.name.as_deref().unwrap_or_default()
}
