//! `storage.whenScaled: Delete`: deletes the PVC of a node that a scale-in has removed (ADR 57).
//!
//! That the catalog does not list a node proves nothing about its PVC, which may be a restored one or belong to an
//! earlier cluster of this name. So a PVC is *marked* while the catalog shows that its node has left, just before the
//! node is forgotten. Only a marked PVC is deleted, and only once its node is forgotten, which cannot be undone.
//!
//! The mark is removed before the StatefulSet gets a pod for that PVC again. That changes the PVC's resource version, so
//! a deletion that was decided earlier fails. It is also removed under `Retain`, because a marked PVC passes the deletion
//! guard.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;

use headwater_crds::cluster::VolumeRetention;
use headwater_crds::conditions::Warning;

use super::{Change, VolumePlan, VolumeStep, VolumeView, name};
use crate::scale::ScaleStep;

/// On a PVC: the ID of the cluster that its node has left.
pub const REMOVED_ANNOTATION: &str = "headwater.dev/removed-from";

pub(super) fn decide(view: &VolumeView<'_>, ordinal: usize, pvc: &PersistentVolumeClaim, plan: &mut VolumePlan) {
    let spec = &view.cluster.spec;
    let Some((_, node)) = name(pvc).split_once('-') else { return };
    let mark = pvc.metadata.annotations.as_ref().and_then(|all| all.get(REMOVED_ANNOTATION)).map(String::as_str);
    let resumed = if let ScaleStep::Resume { to } = view.sizing { *to } else { 0 };
    let needed = usize::try_from(spec.replicas()).unwrap_or_default().max(view.have).max(resumed);
    let deletes = spec.storage.as_ref().and_then(|storage| storage.when_scaled) == Some(VolumeRetention::Delete);
    if !deletes || ordinal < needed || view.pods.iter().any(|pod| pod == node) {
        plan.steps.extend(mark.map(|_| VolumeStep::new(pvc, Change::Unmark)));
        return;
    }
    let Some((cluster_id, members)) = view.catalog else { return };
    let is_listed = members.nodes.iter().any(|member| member.name == node);
    let is_forgotten_next = matches!(view.sizing, ScaleStep::Forget { node: next } if next == node);
    match (mark == Some(cluster_id), is_listed) {
        (false, true) if is_forgotten_next => {
            plan.steps.push(VolumeStep::new(pvc, Change::Mark { cluster_id: cluster_id.to_owned() }));
        }
        (true, false) => plan.steps.push(VolumeStep::new(pvc, Change::Delete)),
        (false, false) => {
            let why = format!(
                "PVC {0} is kept, because {node} did not leave this cluster while storage.whenScaled was Delete. \
                 If you do not need it: kubectl delete pvc {0} -n {1}",
                name(pvc),
                pvc.metadata.namespace.as_deref().unwrap_or_default(),
            );
            plan.warnings.push((Warning::VolumeNotDeleted, "UnknownContent", why));
        }
        (_, true) => {}
    }
}
