//! Which pod template a cluster's StatefulSet holds.
//!
//! A *revision* names one version of the pod template. The spec describes the *wanted* one, and the *last good* one is
//! the last that worked.
//!
//! A StatefulSet recreates a deleted pod from its current template, so a pod that dies during a rollout would get an
//! untested one. The StatefulSet therefore keeps the last good template, and holds the wanted one only for a
//! [`Window`]: while the one pod that is being rolled is replaced. It holds the wanted one throughout once every pod
//! has it, or if there is no usable revision to return to. This state is an annotation of the StatefulSet, written
//! together with the template, so any operator process can continue from it.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{Pod, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use headwater_crds::ClusterReason;
use headwater_crds::cluster::{RolloutFailure, RolloutStatus};

use super::container;
use crate::time::Now;

/// On the StatefulSet: [`Revisions`] as JSON.
pub const STATE_ANNOTATION: &str = "headwater.dev/revisions";
/// On a template and its pods: the revision.
pub const REVISION_ANNOTATION: &str = "headwater.dev/revision";
/// Set on the template by `kubectl rollout restart`, which owns it.
#[doc(hidden)]
pub const RESTART_ANNOTATION: &str = "kubectl.kubernetes.io/restartedAt";
/// The revision of a template without the annotation, as release 0.1.0 (format level 2) wrote it.
const UNVERSIONED: &str = "unversioned";

/// The state of a cluster's rollout.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Revisions {
    /// The revision that the spec describes.
    pub wanted: String,
    /// The last revision that worked; none until a new cluster has served.
    pub good: Option<Good>,
    /// The pod that is being replaced with one of the wanted revision.
    pub window: Option<Window>,
    /// Every pod has the wanted revision, so the StatefulSet no longer needs to hold the last good template.
    pub is_everywhere: bool,
    /// The last failure, kept while its revision is wanted or any pod has it.
    pub failure: Option<RolloutFailure>,
    /// The last `kubectl rollout restart` that was seen. A new one retries a failed revision.
    pub restarted_at: Option<String>,
    /// Pods that were low on disk space before they were rolled. That does not fail the wanted revision on them.
    pub already_full: Vec<String>,
    /// After a refused eviction, no window opens before this time, in milliseconds since 1970.
    pub retry_unix_ms: i64,
}

/// A revision that worked.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Good {
    /// Its name.
    pub revision: String,
    /// Its pod template, which includes the node configuration. Null if it is not known.
    pub template: Value,
    /// The highest format level (the version of the cluster's disk and wire formats) at which it was seen to run.
    pub format_level: u16,
    /// The cluster's format level has risen above `format_level`. This revision may be unable to read the data, which
    /// rules out a rollback to it.
    pub is_obsolete: bool,
}

impl Good {
    pub(crate) fn is_usable(&self) -> bool {
        !self.is_obsolete && !self.template.is_null()
    }
}

/// The period in which the StatefulSet holds the wanted template, so that exactly one pod is recreated from it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Window {
    /// The pod's name.
    pub pod: String,
    /// The UID of the pod that is replaced; none if Kubernetes refuses to create pods of the last good revision.
    pub uid: Option<String>,
    /// When it opened, in milliseconds since 1970.
    pub opened_unix_ms: i64,
}

impl Window {
    /// Whether the pod to be replaced has not begun to terminate yet.
    pub fn is_unused(&self, pods: &[Pod]) -> bool {
        pods.iter().any(|pod| pod.metadata.uid == self.uid && pod.metadata.deletion_timestamp.is_none())
    }

    /// Whether the window may be open: the StatefulSet has yet to recreate this pod, and is about to create no other. A
    /// window without a `uid` may be open although other pods are missing, because the last good template cannot create
    /// them.
    pub(super) fn is_exclusive(&self, pods: &[Pod], replicas: usize, now: Now) -> bool {
        let (own, others): (Vec<&Pod>, Vec<&Pod>) =
            pods.iter().partition(|pod| pod.metadata.name.as_ref() == Some(&self.pod));
        // A pod that is 30 s past its grace period is stuck, as on a dead Kubernetes node, and must not block a repair.
        let is_leaving = |pod: &&Pod| {
            pod.metadata.deletion_timestamp.as_ref().is_some_and(|due| container::since_ms(due, now) < 30_000)
        };
        let others_stay = others.len() + 1 >= replicas && !others.iter().any(is_leaving);
        let is_stuck = own.iter().any(|pod| pod.metadata.deletion_timestamp.is_some() && !is_leaving(pod));
        let is_wanted = !own.is_empty() || others.len() < replicas;
        !is_stuck
            && is_wanted
            && own.iter().all(|pod| pod.metadata.uid == self.uid)
            && (others_stay || self.uid.is_none())
    }
}

fn annotation<'a>(metadata: &'a ObjectMeta, key: &str) -> Option<&'a str> {
    metadata.annotations.as_ref()?.get(key).map(String::as_str)
}

/// The revision of a pod or template.
pub fn revision_of(metadata: &ObjectMeta) -> &str {
    annotation(metadata, REVISION_ANNOTATION).unwrap_or(UNVERSIONED)
}

impl Revisions {
    /// The state that a StatefulSet records. Without a record, the template of its pods becomes the last good revision.
    /// It can be returned to only if all pods have it and one of them is ready.
    pub fn of(set: &StatefulSet, format_level: u16) -> Self {
        let mut template: PodTemplateSpec = set.spec.as_ref().map(|spec| spec.template.clone()).unwrap_or_default();
        let metadata = template.metadata.get_or_insert_default();
        let restarted_at = metadata.annotations.as_mut().and_then(|all| all.remove(RESTART_ANNOTATION));
        let revision = revision_of(metadata).to_owned();
        let recorded =
            annotation(&set.metadata, STATE_ANNOTATION).and_then(|text| serde_json::from_str::<Self>(text).ok());
        let mut state = recorded.unwrap_or_else(|| {
            let template = set.status.as_ref().filter(|status| status.replicas > 0).map(|status| {
                // A rollout that was left unfinished may have stalled on this very template.
                let is_proven = status.updated_replicas == Some(status.replicas) && status.ready_replicas > Some(0);
                serde_json::to_value(&template).ok().filter(|_| is_proven).unwrap_or_default()
            });
            let good = template.map(|template| Good {
                revision: revision.clone(),
                template,
                format_level,
                is_obsolete: false,
            });
            Self { wanted: revision, good, ..Self::default() }
        });
        if state.restarted_at != restarted_at {
            state.restarted_at = restarted_at;
            state.failure = None;
        }
        state
    }

    /// Records the revision that the spec describes.
    pub fn want(&mut self, revision: &str) {
        if self.wanted != revision {
            revision.clone_into(&mut self.wanted);
            self.window = None;
            self.retry_unix_ms = 0;
            self.is_everywhere = false;
        }
    }

    /// Whether the wanted revision differs from the last good one, and so must still pass as a canary on every pod.
    /// False while there is no good one.
    pub fn is_unproven(&self) -> bool {
        self.good.as_ref().is_some_and(|good| good.revision != self.wanted)
    }

    /// The revision to return to, if the wanted one is unproven and the format level allows it.
    pub fn fallback(&self) -> Option<&Good> {
        self.good.as_ref().filter(|good| good.revision != self.wanted && good.is_usable())
    }

    /// Why the wanted revision was abandoned.
    pub fn abandoned(&self) -> Option<&RolloutFailure> {
        self.failure.as_ref().filter(|failure| failure.revision == self.wanted && self.fallback().is_some())
    }

    /// The revision that the StatefulSet must hold in place of the wanted one.
    pub fn held(&self) -> Option<&Good> {
        self.fallback().filter(|_| self.abandoned().is_some() || (self.window.is_none() && !self.is_everywhere))
    }

    /// The state after a change that must never be rolled back, or `None` while another change is on trial. It forgets
    /// the last good revision. A single node that gains peers needs this: with its former peer list and an empty
    /// volume, it would bootstrap a second cluster.
    pub fn committed_to(&self, revision: &str) -> Option<Self> {
        let restarted_at = self.restarted_at.clone();
        self.fallback().is_none().then(|| Self { wanted: revision.to_owned(), restarted_at, ..Self::default() })
    }

    /// Abandons the wanted revision.
    pub fn fail(&mut self, pod: &str, reason: ClusterReason, message: String, now: Now) {
        let (revision, pod) = (self.wanted.clone(), pod.to_owned());
        self.failure =
            Some(RolloutFailure { revision, pod, reason: reason.to_string(), message, time: now.to_string() });
        self.window = None;
        self.is_everywhere = false;
    }

    /// Closes the window once its pod is replaced, or as soon as another pod could be created in it. Also updates
    /// `is_everywhere`.
    pub fn follow(&mut self, pods: &[Pod], replicas: usize, now: Now) {
        self.window = self.window.take().filter(|window| window.is_exclusive(pods, replicas, now));
        self.is_everywhere = self.is_unproven()
            && self.abandoned().is_none()
            && (self.is_everywhere || pods.len() >= replicas)
            && pods.iter().all(|pod| revision_of(&pod.metadata) == self.wanted);
    }

    /// `status.rollout`.
    pub fn status(&self) -> RolloutStatus {
        RolloutStatus {
            revision: self.wanted.clone(),
            last_good_revision: self.good.as_ref().filter(|good| good.is_usable()).map(|good| good.revision.clone()),
            failure: self.abandoned().cloned(),
            ..RolloutStatus::default()
        }
    }
}
