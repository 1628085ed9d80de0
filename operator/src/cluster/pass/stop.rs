//! Stops and starts all pods of a cluster, for `spec.stopped`.

use k8s_openapi::api::apps::v1::StatefulSet;
use kube_client::Api;
use kube_client::api::{Patch, PatchParams};
use serde_json::Value;
use tracing::info;

use headwater_plan::cluster::stop;

use super::{ACTIVE_POLL, Pass};
use crate::clock::now;
use crate::cluster::controller::{IDLE_POLL, outcome};
use crate::kubernetes::writes::FIELD_MANAGER;
use crate::reconciler::requeue::Next;
use crate::telemetry::metrics::Outcome;

impl Pass<'_> {
    /// The whole reconcile of a cluster that is to be stopped.
    pub(super) async fn stop(&self, set: Option<&StatefulSet>) -> kube_client::Result<Next> {
        // A start must apply the StatefulSet, although its manifest is the same as before.
        self.context.note(&self.uid, |note| note.applied = None);
        if let Some(patch) = set.and_then(stop::stopping_patch) {
            let before = self.context.observer.poll_now(self.cluster).await;
            if !self.context.tenure.holds() {
                return Ok(Next::new(Outcome::Blocked, ACTIVE_POLL));
            }
            self.patch_set(&patch).await?;
            info!(cluster = %self.name, "stopping all pods");
            Box::pin(self.report_emptied(&before, None)).await;
        }
        let pods = self.list_pods().await?;
        if pods.is_empty() {
            // The new status triggers the streams' reconciles, which must not use a poll from before the stop.
            self.context.observer.poll_now(self.cluster).await;
        }
        let computed = stop::status(self.cluster, &pods, now());
        let next = Next::new(outcome(&computed), if pods.is_empty() { IDLE_POLL } else { ACTIVE_POLL });
        self.write_status(computed, false).await?;
        Ok(next)
    }

    /// Ends a stop. It comes after the certificates are renewed and the template is settled, and before any scaling.
    pub(super) async fn start(&self, set: Option<&StatefulSet>) -> kube_client::Result<()> {
        if let Some(patch) = set.and_then(stop::starting_patch).filter(|_| self.context.tenure.holds()) {
            self.patch_set(&patch).await?;
            info!(cluster = %self.name, "starting all pods");
        }
        Ok(())
    }

    async fn patch_set(&self, patch: &Value) -> kube_client::Result<()> {
        let sets: Api<StatefulSet> = Api::namespaced(self.context.client.clone(), &self.namespace);
        let params = PatchParams { field_manager: Some(FIELD_MANAGER.to_owned()), ..PatchParams::default() };
        sets.patch(&self.name, &params, &Patch::Merge(patch)).await.map(drop)
    }
}
