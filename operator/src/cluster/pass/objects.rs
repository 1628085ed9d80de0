//! Keeps the cluster's Kubernetes objects as the spec describes them.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube_client::api::ListParams;
use kube_client::{Api, Resource as _};
use tracing::debug;

use headwater_plan::cluster::template::grown_bootstrap_size;
use headwater_plan::cluster::volumes::wal_conflict;
use headwater_plan::cluster::{Problem, TokenProblem};
use headwater_plan::roll;

use super::rollout::{Rollout, Wanted};
use super::{Pass, Seen, pods_wanted};
use crate::clock::now;
use crate::cluster::apply::{self, apply, ensure_secret};
use crate::observer::Observation;
use crate::reconciler::applied::Applied;
use crate::resources::{self, Blueprint, Manifest, bootstrap_size, generated_secrets};

impl Pass<'_> {
    pub(super) fn blueprint<'b>(&'b self, set: Option<&'b StatefulSet>, replicas: i32) -> Blueprint<'b> {
        let spec = &self.cluster.spec;
        Blueprint {
            namespace: &self.namespace,
            name: &self.name,
            uid: &self.uid,
            spec,
            default_image: &self.context.node_image,
            operator_namespace: self.context.client.default_namespace(),
            bootstrap_size: set
                .and_then(bootstrap_size)
                .map_or(spec.replicas(), |bootstrap_size| grown_bootstrap_size(bootstrap_size, replicas)),
            replicas,
            pvc_size: set.and_then(|set| resources::pvc_size(set, "data")),
            wal_size: set.and_then(|set| resources::pvc_size(set, headwater_crds::cluster::WAL_VOLUME)),
            wal_stage: self.wal_stage,
            security: self.security,
        }
    }

    /// Applies the objects unless they are known to be up to date. Returns the problem if one cannot be applied.
    pub(super) async fn ensure_objects(
        &self,
        set: Option<&StatefulSet>,
        rollout: &Rollout,
    ) -> kube_client::Result<Option<Problem>> {
        let blueprint = self.current_blueprint(set);
        let Wanted { set, others: mut manifests } = match Wanted::new(&blueprint, &rollout.prerequisites) {
            Ok(wanted) => wanted,
            Err(problem) => return Ok(Some(problem)),
        };
        manifests.push(set.manifest(&rollout.state));
        // Keep the current disruption budget. `limit_disruptions` updates it once the pods have been observed.
        manifests.extend(self.context.note(&self.uid, |note| {
            note.applied.as_ref().and_then(|done| done.manifests.iter().find(|manifest| is_budget(manifest)).cloned())
        }));
        if self.context.note(&self.uid, |note| note.applied.as_ref().is_some_and(|done| done.holds(&manifests))) {
            return Ok(None);
        }
        if !self.context.tenure.holds() {
            // The Lease has expired, so this reconcile's data may be stale and a successor may be acting.
            return Ok(None);
        }
        // The record exists before the first call, so that a watch event from now on drops it.
        self.context.note(&self.uid, |note| note.applied = Some(Applied::resume(note.applied.take(), &manifests)));
        // First, because a Service that is no longer wanted may hold quota or a node port that another needs.
        Box::pin(self.remove_pod_services(blueprint.replicas)).await?;
        let problem = self.apply_all(&manifests).await?;
        self.record(|applied| applied.is_complete = problem.is_none());
        Ok(problem)
    }

    pub(super) async fn wal_conflict(&self, set: Option<&StatefulSet>) -> kube_client::Result<Option<Problem>> {
        let api: Api<PersistentVolumeClaim> = Api::namespaced(self.context.client.clone(), &self.namespace);
        let pvcs = if set.is_none() { api.list(&ListParams::default()).await?.items } else { Vec::new() };
        Ok(wal_conflict(self.cluster, set, &pvcs))
    }

    /// Changes the record of what was applied, unless a watch event has dropped it.
    fn record(&self, change: impl FnOnce(&mut Applied)) {
        self.context.note(&self.uid, |note| note.applied.as_mut().map(change));
    }

    fn is_applied(&self, manifest: &Manifest) -> bool {
        self.context.note(&self.uid, |note| note.applied.as_ref().is_some_and(|done| done.manifests.contains(manifest)))
    }

    /// Updates the PodDisruptionBudget to match the pods' health. Returns the problem if it cannot be applied.
    pub(super) async fn limit_disruptions(&self, seen: &Seen<'_>) -> kube_client::Result<Option<Problem>> {
        let Some(replicas) = pods_wanted(seen.set) else { return Ok(None) };
        let budget = roll::budget(seen.view, &seen.decision.step, now());
        let manifest = self.blueprint(seen.set, replicas).disruption_budget(budget);
        if self.is_applied(&manifest) || !self.context.tenure.holds() {
            return Ok(None);
        }
        self.record(|applied| applied.manifests.retain(|manifest| !is_budget(manifest)));
        if let Err(problem) = apply(&self.context.client, &self.namespace, &manifest).await? {
            return Ok(Some(problem));
        }
        self.record(|applied| applied.manifests.push(manifest));
        Ok(None)
    }

    async fn apply_all(&self, manifests: &[Manifest]) -> kube_client::Result<Option<Problem>> {
        let client = &self.context.client;
        for secret in generated_secrets(&self.name) {
            if let Some(problem) = ensure_secret(client, &self.namespace, &self.name, &secret).await? {
                return Ok(Some(problem));
            }
        }
        for manifest in manifests {
            if self.is_applied(manifest) {
                continue;
            }
            let applied = match manifest.resource.kind == StatefulSet::kind(&()) {
                true => Box::pin(self.apply_set(manifest)).await?,
                false => apply(client, &self.namespace, manifest).await?,
            };
            if let Err(problem) = applied {
                return Ok(Some(problem));
            }
            self.record(|applied| applied.manifests.push(manifest.clone()));
        }
        let policy = resources::policy_name(&self.name);
        if !manifests.iter().any(|manifest| manifest.resource.kind == NetworkPolicy::kind(&())) {
            apply::remove(&Api::<NetworkPolicy>::namespaced(client.clone(), &self.namespace), &self.name, policy)
                .await?;
        }
        Ok(None)
    }

    /// Schedules the regeneration of a missing admin token Secret, or checks whether the nodes accept a refused token
    /// by now.
    pub(super) async fn renew_token(&self, observation: &Observation) {
        match &observation.token {
            Ok(()) => {}
            Err(TokenProblem::NotFound(_)) => self.context.note(&self.uid, |note| note.applied = None),
            Err(TokenProblem::Refused(_)) if self.context.tenure.holds() => {
                if let Err(error) = self.context.observer.fence(observation).await {
                    debug!(cluster = %self.name, %error, "the token is still refused");
                }
            }
            Err(TokenProblem::Refused(_)) => {}
        }
    }
}

fn is_budget(manifest: &Manifest) -> bool {
    manifest.resource.kind == PodDisruptionBudget::kind(&())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_single_node_that_grows_gets_three_bootstrap_peers_at_once() {
        for (recorded, replicas, bootstrap_size) in [(1, 1, 1), (1, 2, 3), (1, 5, 3), (3, 1, 3), (3, 5, 3), (5, 3, 5)] {
            assert_eq!(grown_bootstrap_size(recorded, replicas), bootstrap_size, "{recorded} {replicas}");
        }
    }
}
