//! What revisions and loaded configuration mean for a StreamCluster's status.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;

use headwater_admin::loaded_config::LoadedConfig;
use headwater_crds::cluster::SecurityStatus;
use headwater_crds::{ClusterReason, PodStatus};

use super::Findings;
use crate::Now;
use crate::cluster::Problem;
use crate::roll::revisions::{Revisions, revision_of};

/// Optional inputs of the status.
#[derive(Debug, Default)]
pub struct Details {
    pub revisions: Revisions,
    /// What each node has loaded, by pod.
    pub loaded: BTreeMap<String, LoadedConfig>,
    /// The pods that an autoscaler is adding a Kubernetes node for.
    pub awaiting_autoscaler: Vec<String>,
    pub security: Option<SecurityStatus>,
}

impl Details {
    fn on_wanted(&self, pods: &[Pod]) -> usize {
        pods.iter().filter(|pod| revision_of(&pod.metadata) == self.revisions.wanted).count()
    }

    /// The number of pods that match the spec.
    pub(super) fn updated(&self, found: Findings<'_>) -> usize {
        if self.revisions.is_unproven() {
            return self.on_wanted(found.pods);
        }
        found.view.pods.iter().filter(|pod| !found.view.is_outdated(pod) && found.view.revision.is_some()).count()
    }

    /// How far the rollback is, and its cause.
    pub(super) fn rollback(&self, found: Findings<'_>) -> Option<(ClusterReason, Problem)> {
        let (failure, good) = (self.revisions.abandoned()?, &self.revisions.fallback()?.revision);
        let (stage, progress) = match self.on_wanted(found.pods) {
            0 if found.decision.operation.is_none() => (ClusterReason::RolledBack, "Rolled back"),
            1.. if found.view.settings.paused => {
                (ClusterReason::Paused, "A pause (see status.rollout.pausedBy) blocks the rollback")
            }
            _ => (ClusterReason::RollingBack, "Rolling back"),
        };
        let metadata = &found.cluster.metadata;
        let why = format!(
            "revision {} failed on {}: {}. {progress} to revision {good}. Correct the spec, or retry with kubectl rollout restart statefulset/{} -n {}",
            failure.revision,
            failure.pod,
            failure.message.trim_end_matches('.'),
            metadata.name.as_deref().unwrap_or_default(),
            metadata.namespace.as_deref().unwrap_or_default(),
        );
        let reason = ClusterReason::ALL.iter().copied().find(|reason| reason.as_str() == failure.reason);
        Some((stage, Problem::new(reason.unwrap_or(ClusterReason::PodFailed), why)))
    }

    /// Puts a rollback's cause before any other trouble, or says why there is no rollback.
    pub(super) fn explain(&self, found: Findings<'_>, trouble: Option<Problem>) -> Option<Problem> {
        if let Some((_, mut cause)) = self.rollback(found) {
            // Trouble of the failed revision's own pods would repeat the cause.
            if let Some(other) = trouble.filter(|other| other.reason != cause.reason || self.on_wanted(found.pods) == 0)
            {
                cause.why = format!("{}. Also, {}", cause.why, other.why);
            }
            return Some(cause);
        }
        let mut trouble = trouble.or_else(|| self.failed_reload())?;
        if let Some(good) = self.revisions.good.as_ref().filter(|good| good.is_obsolete && self.revisions.is_unproven())
        {
            trouble.why = format!(
                "{}. No rollback to revision {} is possible: the format level has risen above {}",
                trouble.why, good.revision, good.format_level
            );
        }
        Some(trouble)
    }

    fn reload_error(&self, pod: &str) -> Option<String> {
        self.loaded.get(pod)?.files.iter().find_map(|files| files.reload_error.clone())
    }

    fn failed_reload(&self) -> Option<Problem> {
        let (pod, why) = self.loaded.keys().find_map(|pod| Some((pod, self.reload_error(pod)?)))?;
        let why = format!("{pod} rejected a changed Secret and keeps its last valid content: {why}");
        Some(Problem::new(ClusterReason::SecretInvalid, why))
    }

    /// Adds what the pod's node has loaded.
    pub(super) fn describe(&self, pod: PodStatus) -> PodStatus {
        let loaded =
            self.loaded.get(&pod.name).and_then(|config| config.files.iter().map(|files| files.loaded_unix_ms).max());
        PodStatus {
            secrets_loaded_at: loaded.map(|ms| Now::from_unix_ms(ms).to_string()),
            reload_error: self.reload_error(&pod.name),
            ..pod
        }
    }
}
