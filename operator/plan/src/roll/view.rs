//! The roll planner's input: an observation of a cluster's pods and nodes.

use crate::time::Now;
use crate::wire::{RecoveryReport, RestartCheck};

/// A node's report is ignored once it is older than this (ms). A pod can fail within seconds, so every reconcile polls
/// the nodes again.
pub const LOOK_AGE_MAX_MS: i64 = 5_000;

/// One observation of a cluster.
#[derive(Clone, Debug, PartialEq)]
pub struct ClusterView {
    /// The number of pods that the StatefulSet asks for.
    pub replicas: usize,
    /// Revision of the newest pod template; absent until the StatefulSet's controller has seen it.
    pub revision: Option<String>,
    /// Every pod of the cluster, listed from the API server by a label that no template changes.
    pub pods: Vec<PodView>,
    /// Another operation in progress, such as scaling. Until it ends, only pods that serve nothing are replaced.
    pub busy: Option<String>,
    /// The settings from `spec.rollout`.
    pub settings: Settings,
}

/// The settings from `spec.rollout`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// No pod is restarted.
    pub paused: bool,
    /// A pod that leads a group is restarted only after an administrator has transferred its leadership.
    pub manual: bool,
    /// The timeout for a pod's recovery, and for every other stage except the leadership transfer (ms).
    pub recovery_timeout_ms: i64,
    /// The timeout for a pod's leadership transfers (ms).
    pub leader_transfer_timeout_ms: i64,
}

/// One pod and its node's reports.
#[derive(Clone, Debug, PartialEq)]
pub struct PodView {
    /// Its name, which is also its node's.
    pub name: String,
    /// Its UID, which changes when the pod is recreated.
    pub uid: String,
    /// The resource version that was read.
    pub resource_version: String,
    /// Revision of the template it was made from.
    pub revision: Option<String>,
    /// The state that the kubelet reports.
    pub state: PodState,
    /// The node's reports.
    pub node: NodeAnswers,
}

/// A pod's state, which normally comes from the kubelet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PodState {
    /// It is Ready.
    Ready,
    /// It is running or starting, but is not Ready.
    Unready {
        /// What the readiness probe or the kubelet said.
        why: String,
    },
    /// It is not running, and is not expected to start without a fix. [`super::Trial::aim`] also gives this state to a
    /// pod with an unwanted revision whose recovery is no longer awaited, although that pod may still run and vote.
    Broken {
        /// Why.
        why: String,
    },
    /// It is being deleted.
    Terminating,
}

/// What a pod's node answered.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeAnswers {
    /// When it was asked.
    pub at: Now,
    /// `GET /v1/recovery`, which lists the node's replicas and their recovery phases, or why there is no answer.
    pub recovery: Result<RecoveryReport, String>,
    /// `GET /v1/restart-check`, the node's own list of the groups that its restart would interrupt, or why there is no
    /// answer.
    pub restart: Result<RestartCheck, String>,
}

impl NodeAnswers {
    /// The answers of a node that could not be reached.
    pub fn none(why: &str, at: Now) -> Self {
        Self { at, recovery: Err(why.to_owned()), restart: Err(why.to_owned()) }
    }
}

impl ClusterView {
    /// The pod of that name.
    pub fn pod(&self, name: &str) -> Option<&PodView> {
        self.pods.iter().find(|pod| pod.name == name)
    }

    /// Whether the pod's template differs from the newest one. False while the newest revision is unknown.
    pub fn is_outdated(&self, pod: &PodView) -> bool {
        self.revision.is_some() && pod.revision != self.revision
    }
}

impl PodView {
    /// The node's report, if it is its own and recent.
    ///
    /// # Errors
    /// Why there is no usable report.
    pub fn report(&self, now: Now) -> Result<&RecoveryReport, String> {
        let report = self.node.recovery.as_ref().map_err(Clone::clone)?;
        self.recent(now)?;
        if report.node != self.name {
            return Err(format!("node {} answers in its place", report.node));
        }
        Ok(report)
    }

    /// The node's restart check, if it is recent.
    ///
    /// # Errors
    /// Why there is no usable check.
    pub fn restart_check(&self, now: Now) -> Result<&RestartCheck, String> {
        let check = self.node.restart.as_ref().map_err(Clone::clone)?;
        self.recent(now)?;
        Ok(check)
    }

    /// Why the pod counts as serving nothing, if it does: it is [broken](PodState::Broken), or its node has not joined
    /// a cluster yet. Such a pod is deleted without checking the others.
    pub fn useless(&self, now: Now) -> Option<String> {
        match &self.state {
            PodState::Broken { why } => Some(why.clone()),
            PodState::Unready { .. } => {
                let has_no_cluster = self.report(now).is_ok_and(|report| report.cluster_id.is_empty());
                has_no_cluster.then(|| "its node has not joined a cluster yet".to_owned())
            }
            PodState::Ready | PodState::Terminating => None,
        }
    }

    fn recent(&self, now: Now) -> Result<(), String> {
        match now.since_ms(self.node.at) {
            age if age > LOOK_AGE_MAX_MS => Err(format!("its last answer is {} s old", age / 1_000)),
            _ => Ok(()),
        }
    }
}
