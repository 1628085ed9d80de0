//! Computes the cluster's PodDisruptionBudget. A drain of a Kubernetes node bypasses the roll planner and obeys only
//! that budget.

use super::fitness;
use super::step::RollStep;
use super::view::{ClusterView, PodState};
use crate::time::Now;

/// Which pods may be evicted now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Budget {
    /// Any one pod.
    One,
    /// Only pods that are not ready, since evicting them costs no availability.
    Unready,
    /// No pod.
    Nobody,
}

/// Which pods may be evicted while the roll takes `step`.
///
/// Kubernetes counts a pod as healthy once it is Ready, but its replicas may still be replaying what they missed. So
/// the budget allows no eviction of a ready pod from when one pod stops until all its replicas have recovered (I-12).
pub fn budget(view: &ClusterView, step: &RollStep, now: Now) -> Budget {
    let is_healthy = || {
        view.pods.len() == view.replicas
            && view
                .pods
                .iter()
                .all(|pod| fitness::unfit(pod, now).or_else(|| fitness::missing(view, pod, now)).is_none())
    };
    // A single node has no peer to wait for. The roll's own eviction must be allowed too: its target may be the one
    // unrecovered pod, and the planner has already checked all the others.
    if view.replicas <= 1 || matches!(step, RollStep::Evict { .. }) || is_healthy() {
        return Budget::One;
    }
    let ready = view.pods.iter().filter(|pod| pod.state == PodState::Ready).count();
    let is_starting = view.pods.iter().any(|pod| matches!(pod.state, PodState::Unready { .. }));
    // Protect a pod that is starting if another pod is down as well.
    if is_starting && ready + 1 < view.replicas { Budget::Nobody } else { Budget::Unready }
}
