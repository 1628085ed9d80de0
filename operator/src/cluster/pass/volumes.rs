//! Carries out the volume planner's decisions: resizes PVCs, and deletes those of removed nodes.

use std::time::Duration;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube_client::api::{DeleteParams, ListParams, Patch, PatchParams, Preconditions};
use kube_client::{Api, ResourceExt as _};
use serde_json::json;
use tokio::time::Instant;
use tracing::{info, warn};

use headwater_plan::cluster::node_status::cluster_ids;
use headwater_plan::cluster::volumes::{self, Change, REMOVED_ANNOTATION, VolumePlan, VolumeStep, VolumeView};
use headwater_plan::events::Reason;
use headwater_plan::events::cluster_events::ClusterEvent;
use headwater_plan::scale::ScaleStep;
use headwater_plan::wire::NodesReport;

use super::{Pass, pods_wanted};
use crate::clock::now;
use crate::kubernetes::writes::{code, error_message};
use crate::observer::Observation;
use crate::resources;

/// The pause before a step that Kubernetes has refused is tried again, unless its PVC changes.
const REFUSAL_PAUSE: Duration = Duration::from_secs(30);
/// Lets a deletion pass the chart's deletion guard. The value is the object's name.
const CONFIRM_ANNOTATION: &str = "headwater.dev/confirm-delete";

/// What has become of the PVCs in this reconcile.
#[derive(Default)]
pub(super) struct Volumes {
    pub(super) plan: VolumePlan,
    /// A step that must precede the next scaling step has not been taken.
    pub(super) holds_scaling: bool,
}

enum StepOutcome {
    Taken,
    /// The PVC has changed since it was read, or this process may no longer lead. The next reconcile decides again.
    Skipped,
    Refused(String),
}

impl Pass<'_> {
    /// Takes the next step for each PVC. `members` is the catalog's list of nodes, if it has a leader.
    pub(super) async fn maintain_volumes(
        &self,
        set: Option<&StatefulSet>,
        observation: &Observation,
        members: Option<&NodesReport>,
        sizing: &ScaleStep,
    ) -> kube_client::Result<Volumes> {
        let Some(have) = pods_wanted(set).and_then(|have| usize::try_from(have).ok()) else {
            return Ok(Volumes::default());
        };
        let api: Api<PersistentVolumeClaim> = Api::namespaced(self.context.client.clone(), &self.namespace);
        let pvcs = api.list(&ListParams::default().labels(&resources::selector(&self.name))).await?.items;
        let pods: Vec<String> = observation.pods.iter().map(|pod| pod.name_any()).collect();
        let catalog = match cluster_ids(&observation.answers).as_slice() {
            [id] => members.map(|members| (*id, members)),
            _ => None,
        };
        let view = VolumeView { cluster: self.cluster, pvcs: &pvcs, have, pods: &pods, catalog, sizing, now: now() };
        let mut volumes = Volumes { plan: volumes::decide(&view), holds_scaling: false };
        for step in std::mem::take(&mut volumes.plan.steps) {
            match self.take_volume_step(&step).await? {
                StepOutcome::Taken => continue,
                StepOutcome::Skipped => {}
                StepOutcome::Refused(why) => volumes.plan.refused(&step, &pvcs, &why),
            }
            volumes.holds_scaling |= step.precedes_scaling();
        }
        Ok(volumes)
    }

    async fn take_volume_step(&self, step: &VolumeStep) -> kube_client::Result<StepOutcome> {
        let refusal = self.context.note(&self.uid, |note| {
            note.volume_refusals.retain(|(_, _, at)| at.elapsed() < REFUSAL_PAUSE);
            note.volume_refusals.iter().find(|(refused, ..)| refused == step).map(|(_, why, _)| why.clone())
        });
        if let Some(why) = refusal {
            return Ok(StepOutcome::Refused(why));
        }
        if !self.context.tenure.holds() {
            return Ok(StepOutcome::Skipped);
        }
        match self.change_pvc(step).await {
            Ok(()) => info!(cluster = %self.name, %step, "step taken"),
            Err(error) if matches!(code(&error), Some(404 | 409)) => return Ok(StepOutcome::Skipped),
            Err(error) if matches!(code(&error), Some(400 | 403 | 422)) => {
                let why = error_message(&error);
                warn!(cluster = %self.name, %step, why, "step not taken");
                let refusal = (step.clone(), why.clone(), Instant::now());
                self.context.note(&self.uid, |note| note.volume_refusals.push(refusal));
                return Ok(StepOutcome::Refused(why));
            }
            Err(error) => return Err(error),
        }
        if step.change == Change::Delete {
            let node = step.pvc.split_once('-').map_or(&*step.pvc, |(_, node)| node);
            let note = format!("PVC {} is deleted, because {node} has left (storage.whenScaled)", step.pvc);
            self.publish_event(ClusterEvent::of(node, Reason::VolumeDeleted, note)).await;
        }
        Ok(StepOutcome::Taken)
    }

    async fn change_pvc(&self, step: &VolumeStep) -> kube_client::Result<()> {
        let api: Api<PersistentVolumeClaim> = Api::namespaced(self.context.quick.clone(), &self.namespace);
        let VolumeStep { pvc, uid, resource_version, change } = step;
        let marked = |cluster_id: Option<&String>| {
            let confirmed = cluster_id.map(|_| pvc);
            json!({"metadata": {"annotations": {REMOVED_ANNOTATION: cluster_id, CONFIRM_ANNOTATION: confirmed}}})
        };
        let mut patch = match change {
            Change::Grow { size } | Change::Reduce { size } => {
                json!({"spec": {"resources": {"requests": {"storage": size}}}})
            }
            Change::Mark { cluster_id } => marked(Some(cluster_id)),
            Change::Unmark => marked(None),
            Change::Delete => {
                let exactly = Preconditions { uid: uid.clone(), resource_version: resource_version.clone() };
                let params = DeleteParams { preconditions: Some(exactly), ..DeleteParams::default() };
                return api.delete(pvc, &params).await.map(drop);
            }
        };
        // A recreated PVC has another resource version too.
        patch["metadata"]["resourceVersion"] = json!(resource_version);
        api.patch(pvc, &PatchParams::default(), &Patch::Merge(&patch)).await.map(drop)
    }
}
