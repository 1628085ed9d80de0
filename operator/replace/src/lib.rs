//! Replaces a pod and its PVCs through the Kubernetes API, for the operator and for `kubectl headwater`.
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
    /// The PVC of its store, and then that of its WAL if it has one. Each comes with its volume, if it is bound.
    storage: Vec<(PersistentVolumeClaim, Option<PersistentVolume>)>,
    is_dead: bool,
}

impl Target {
    /// Name of the PersistentVolume with the store, which [`Self::replace`] keeps.
    pub fn volume(&self) -> String {
        self.volumes().next().map(PersistentVolume::name_any).unwrap_or_default()
    }

    /// Names all the PersistentVolumes that [`Self::replace`] keeps, for a message.
    pub fn kept(&self) -> String {
        let wal = self.volumes().nth(1).map(|wal| format!(" (with {} for its WAL)", wal.name_any()));
        format!("PersistentVolume {}{}", self.volume(), wal.unwrap_or_default())
    }

    fn volumes(&self) -> impl Iterator<Item = &PersistentVolume> {
        self.storage.iter().filter_map(|(_, volume)| volume.as_ref())
    }

    /// Retains the volumes, then deletes the PVCs and the pod, which the StatefulSet recreates. It can be repeated after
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
        let pod = self.pod.name_any();
        let patch = PatchParams { dry_run, field_manager: Some(FIELD_MANAGER.to_owned()), ..PatchParams::default() };
        let delete = |uid: Option<String>, grace_period_seconds: Option<u32>| DeleteParams {
            dry_run,
            grace_period_seconds,
            preconditions: Some(Preconditions { uid, resource_version: None }),
            ..DeleteParams::default()
        };

        for volume in self.volumes() {
            let retain = json!({
                "metadata": {"uid": volume.uid(), "labels": {REPLACED: pod}},
                "spec": {"persistentVolumeReclaimPolicy": "Retain"},
            });
            volumes.patch(&volume.name_any(), &patch, &Patch::Merge(retain)).await?;
        }
        // The store's PVC is annotated and deleted last, because the next survey finds the pod by it.
        for (pvc, _) in self.storage.iter().rev() {
            let annotations = json!({REPLACED: pod, "headwater.dev/confirm-delete": pvc.name_any()});
            let confirm = json!({"metadata": {"uid": pvc.uid(), "annotations": annotations}});
            pvcs.patch(&pvc.name_any(), &patch, &Patch::Merge(confirm)).await?;
        }
        // The deletion guard would deny a dry run, which has not stored the confirmation.
        for (pvc, _) in self.storage.iter().rev().filter(|_| !dry_run) {
            pvcs.delete(&pvc.name_any(), &delete(pvc.uid(), None)).await?;
        }
        // A dead kubelet never confirms that the pod has stopped. If it still runs, the cluster bans its incarnation.
        pods.delete(&pod, &delete(self.pod.uid(), self.is_dead.then_some(0))).await?;
        Ok(())
    }
}
