//! Whether a pod may be replaced by one with an empty volume. `kubectl headwater replace` and the operator's
//! `rollout.replaceAfter` share this decision.

use k8s_openapi::api::core::v1::Node;

use crate::redundancy::{ReplaceCheck, Risk, summary};
use crate::time::Now;

/// One pod that the StatefulSet asks for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// Name of the pod, and of the Headwater node in it.
    pub name: String,
    /// Whether the pod exists and is Ready.
    pub ready: bool,
    /// Since when its Kubernetes node has been dead. For an unscheduled pod: every node that can reach its volume.
    pub dead_since: Option<Now>,
    /// A replacement has deleted its PVC, but not yet the pod.
    pub begun: bool,
}

impl Member {
    /// Whether an unattended replacement is due.
    pub fn is_due(&self, after_ms: i64, now: Now) -> bool {
        self.begun || self.dead_since.is_some_and(|since| now.since_ms(since) >= after_ms)
    }
}

/// Who asks for the replacement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trigger {
    /// An administrator.
    Command {
        /// Go ahead even if streams lose their quorum or their only replica.
        accept_loss: bool,
    },
    /// The operator, unattended.
    Timeout {
        /// How long the Kubernetes node must have been dead.
        after_ms: i64,
        /// The current time.
        now: Now,
    },
}

/// Why a pod is not replaced.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal {
    /// The timeout has not passed.
    #[error("its Kubernetes node has not been dead for long enough")]
    NotDue,
    /// It still serves, perhaps under a dead kubelet, so its successor could not join.
    #[error("it is still running and part of the cluster")]
    StillRunning,
    /// Another pod has to recover first.
    #[error("{0} has not recovered yet, and pods are replaced one at a time")]
    WaitingFor(String),
    /// The live catalog is unavailable.
    #[error("the catalog could not be checked: {0}")]
    Unchecked(String),
    /// Groups depend on the pod's volume.
    #[error("{}", summary(.0))]
    AtRisk(Vec<Risk>),
}

impl Refusal {
    /// Whether an administrator can override it by accepting the loss.
    pub fn can_be_accepted(&self) -> bool {
        matches!(self, Self::Unchecked(_) | Self::AtRisk(_))
    }
}

/// Decides about `target`, which is one of `members`. `check` is the live catalog's answer, or why there is none.
///
/// # Errors
/// Why the pod must stay.
pub fn decide(
    target: &Member,
    members: &[Member],
    check: &Result<ReplaceCheck, String>,
    trigger: Trigger,
) -> Result<(), Refusal> {
    if let Trigger::Timeout { after_ms, now } = trigger
        && !target.is_due(after_ms, now)
    {
        return Err(Refusal::NotDue);
    }
    let running = (target.ready && target.dead_since.is_none()) || check.as_ref().is_ok_and(|check| check.up);
    // The deletion of a PVC cannot be undone, so a replacement that has begun is finished even if the node is back.
    if running && !target.begun {
        return Err(Refusal::StillRunning);
    }
    if matches!(trigger, Trigger::Command { accept_loss: true }) {
        return Ok(());
    }
    let check = check.as_ref().map_err(|why| Refusal::Unchecked(why.clone()))?;
    if !check.at_risk.is_empty() {
        return Err(Refusal::AtRisk(check.at_risk.clone()));
    }
    if matches!(trigger, Trigger::Command { .. }) || target.begun {
        return Ok(());
    }
    // A pod that is dead too does not hold this one up, or neither would ever be replaced.
    let settled =
        |m: &Member| !m.begun && (m.dead_since.is_some() || (m.ready && check.healthy_nodes.contains(&m.name)));
    match members.iter().find(|member| member.name != target.name && !settled(member)) {
        Some(member) => Err(Refusal::WaitingFor(member.name.clone())),
        None => Ok(()),
    }
}

/// Since when none of the Kubernetes nodes that could run a pod has been Ready. If their objects were deleted,
/// `unready_since`, the time when the pod itself stopped being Ready, stands in.
pub fn dead_since(hosts: &[Node], unready_since: Option<Now>) -> Option<Now> {
    let mut latest = None;
    for host in hosts {
        let ready = host.status.as_ref()?.conditions.as_ref()?.iter().find(|condition| condition.type_ == "Ready")?;
        if ready.status == "True" {
            return None;
        }
        latest = latest.max(Some(Now::from_unix_ms(ready.last_transition_time.as_ref()?.0.as_millisecond())));
    }
    latest.or(unready_since)
}
