//! Replaces a pod and its PVC through the Kubernetes API, for the operator and for `kubectl headwater`.
//! Whether that is allowed is decided in [`headwater_plan::replace`].

mod survey;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use kube_client::api::{DeleteParams, Patch, PatchParams, Preconditions};
use kube_client::{Api, Client, ResourceExt as _};
use serde_json::json;

pub use survey::{Survey, survey};

/// Labels a retained PersistentVolume, and annotates the PVC that is being replaced. The value is the pod's name.
pub const REPLACED: &str = "headwater.dev/replaced";

/// The name under which Kubernetes records these changes.
const FIELD_MANAGER: &str = "headwater-replace";

/// A pod with its storage, as it was surveyed.
#[derive(Clone, Debug)]
pub struct Target {
    pod: Pod,
    pvc: PersistentVolumeClaim,
    volume: PersistentVolume,
    is_dead: bool,
}

impl Target {
    /// Name of the PersistentVolume that [`Self::replace`] keeps.
    pub fn volume(&self) -> String {
        self.volume.name_any()
    }

    /// Retains the volume, then deletes the PVC and the pod, which the StatefulSet recreates. It can be repeated after
    /// an interruption, and never touches a successor of the surveyed objects.
    ///
    /// # Errors
    /// The API server's.
    pub async fn replace(&self, client: &Client) -> kube_client::Result<()> {
        // A PVC's deletion cannot be undone, so a missing permission must show before the first change.
        self.apply(client, true).await?;
        self.apply(client, false).await
    }

    async fn apply(&self, client: &Client, dry_run: bool) -> kube_client::Result<()> {
        let namespace = self.pod.namespace().unwrap_or_default();
        let volumes: Api<PersistentVolume> = Api::all(client.clone());
        let pvcs: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), &namespace);
        let pods: Api<Pod> = Api::namespaced(client.clone(), &namespace);
        let (pod, pvc) = (self.pod.name_any(), self.pvc.name_any());
        let patch = PatchParams { dry_run, field_manager: Some(FIELD_MANAGER.to_owned()), ..PatchParams::default() };
        let delete = |uid: Option<String>, grace_period_seconds: Option<u32>| DeleteParams {
            dry_run,
            grace_period_seconds,
            preconditions: Some(Preconditions { uid, resource_version: None }),
            ..DeleteParams::default()
        };

        let retain = json!({
            "metadata": {"uid": self.volume.uid(), "labels": {REPLACED: pod}},
            "spec": {"persistentVolumeReclaimPolicy": "Retain"},
        });
        volumes.patch(&self.volume(), &patch, &Patch::Merge(retain)).await?;
        let annotations = json!({REPLACED: pod, "headwater.dev/confirm-delete": pvc});
        let confirm = json!({"metadata": {"uid": self.pvc.uid(), "annotations": annotations}});
        pvcs.patch(&pvc, &patch, &Patch::Merge(confirm)).await?;
        // The deletion guard would deny a dry run, which has not stored the confirmation.
        if !dry_run {
            pvcs.delete(&pvc, &delete(self.pvc.uid(), None)).await?;
        }
        // A dead kubelet never confirms that the pod has stopped. If it still runs, the cluster bans its incarnation.
        pods.delete(&pod, &delete(self.pod.uid(), self.is_dead.then_some(0))).await?;
        Ok(())
    }
}
