//! Recreates a StatefulSet whose claim templates must change, while its pods keep running.
//!
//! The next StatefulSet is first stored as a standby without pods, so any operator process can finish the job.

use std::time::Duration;

use k8s_openapi::api::apps::v1::StatefulSet;
use kube_client::api::{DeleteParams, Patch, PatchParams, Preconditions};
use kube_client::core::Status;
use kube_client::{Api, ResourceExt as _};
use serde_json::json;
use tokio::time::Instant;
use tracing::info;

use headwater_crds::ClusterReason;
use headwater_crds::cluster::WAL_VOLUME;
use headwater_plan::cluster::Problem;
use headwater_plan::cluster::volumes::addition::{has_claim, needs_recreation};
use headwater_plan::roll::revisions::{RESTART_ANNOTATION, Revisions};

use super::Pass;
use crate::cluster::apply::{self, apply};
use crate::kubernetes::writes::{error_message, is_refusal};
use crate::ownership::{check_pvcs, is_ours};
use crate::resources::{Manifest, from_standby, standby, standby_name};

/// A deleted StatefulSet is polled at this interval, for this long per reconcile, until its pods are orphaned.
const ORPHAN_POLL: Duration = Duration::from_millis(100);
const ORPHAN_WATCH: Duration = Duration::from_secs(5);
/// Owns the annotation of `kubectl rollout restart` in its place, so that the operator's applies do not remove it.
const RESTART_MANAGER: &str = "headwater-rollout-restart";

impl Pass<'_> {
    fn sets(&self) -> Api<StatefulSet> {
        Api::namespaced(self.context.client.clone(), &self.namespace)
    }

    /// The StatefulSet of this name, if it is the cluster's.
    pub(super) async fn read_set(&self, name: &str) -> kube_client::Result<Option<StatefulSet>> {
        Ok(self.sets().get_opt(name).await?.filter(|set| is_ours(&set.metadata, &self.name)))
    }

    /// Applies the StatefulSet, and recreates it if it gains or loses the WAL's claim.
    pub(super) async fn apply_set(&self, manifest: &Manifest) -> kube_client::Result<Result<(), Problem>> {
        let client = &self.context.client;
        if let Some(live) = self.read_set(&self.name).await?.filter(|live| needs_recreation(live, &manifest.object)) {
            let ordinals = 0..manifest.object["spec"]["replicas"].as_u64().unwrap_or_default();
            let volumes: &[&str] = if has_claim(&live) { &["data"] } else { &["data", WAL_VOLUME] };
            let pvcs = Api::namespaced(client.clone(), &self.namespace);
            if let Some(problem) = check_pvcs(&pvcs, &self.name, volumes, ordinals).await? {
                return Ok(Err(problem));
            }
            let copy = standby(manifest, Revisions::of(&live, 1).restarted_at.as_deref());
            if let Err(problem) = apply(client, &self.namespace, &copy).await? {
                return Ok(Err(problem));
            }
            let preconditions = Some(Preconditions { uid: live.uid(), resource_version: None });
            match self.sets().delete(&self.name, &DeleteParams { preconditions, ..DeleteParams::orphan() }).await {
                Err(error) if is_refusal(&error) => {
                    let why =
                        format!("storage.wal needs StatefulSet {} recreated: {}", self.name, error_message(&error));
                    return Ok(Err(Problem::new(ClusterReason::Refused, why)));
                }
                deleted => drop(deleted?),
            }
            Box::pin(self.finish_recreation()).await?;
        }
        apply(client, &self.namespace, manifest).await
    }

    /// Creates the StatefulSet from its standby if it is gone, and removes the standby.
    ///
    /// # Errors
    /// Whatever leaves the cluster without its StatefulSet, so that the reconcile does not create one from the spec.
    pub(super) async fn finish_recreation(&self) -> kube_client::Result<()> {
        let name = standby_name(&self.name);
        let Some(copy) = self.read_set(&name).await? else { return Ok(()) };
        if !self.context.tenure.holds() {
            return Err(self.unfinished("this operator's Lease has expired"));
        }
        if !self.outlasts_deletion().await? {
            let manifest = from_standby(&self.name, &copy).ok_or_else(|| self.unfinished("that was edited"))?;
            let applied = apply(&self.context.client, &self.namespace, &manifest).await?;
            applied.map_err(|problem| self.unfinished(&problem.why))?;
            info!(cluster = %self.name, "StatefulSet recreated");
        }
        if let Some(time) = self.read_set(&self.name).await?.and_then(|set| Revisions::of(&set, 1).restarted_at) {
            let spec = json!({"template": {"metadata": {"annotations": {RESTART_ANNOTATION: time}}}});
            let patch = json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "spec": spec});
            self.sets().patch(&self.name, &PatchParams::apply(RESTART_MANAGER), &Patch::Apply(patch)).await?;
        }
        apply::remove(&self.sets(), &self.name, &name).await
    }

    /// Waits for a deletion of the StatefulSet that has begun. Returns whether one exists afterwards.
    async fn outlasts_deletion(&self) -> kube_client::Result<bool> {
        let deadline = Instant::now() + ORPHAN_WATCH;
        while let Some(set) = self.read_set(&self.name).await? {
            if set.metadata.deletion_timestamp.is_none() {
                return Ok(true);
            }
            if Instant::now() > deadline {
                return Err(self.unfinished(&format!("the old one still has the finalizers {:?}", set.finalizers())));
            }
            tokio::time::sleep(ORPHAN_POLL).await;
        }
        Ok(false)
    }

    fn unfinished(&self, why: &str) -> kube_client::Error {
        let message = format!("StatefulSet {} cannot be recreated from {}: {why}", self.name, standby_name(&self.name));
        kube_client::Error::Api(Status::failure(&message, "Unfinished").with_code(503).boxed())
    }
}
