//! An independent safety check of the roll planner's decisions.
//!
//! The rules are evaluated on the observation, without calling the planner's functions, so that a bug there is caught
//! here. The operator does not execute a decision that violates a rule.
//!
//! The observation is the planner's own, after [`super::Trial::aim`]. So the rules do not check which pods that
//! function marks as broken or outdated.

use headwater_crds::ReplicaRole;

use super::operation::Operation;
use super::step::{Decision, RollStep};
use super::view::{ClusterView, LOOK_AGE_MAX_MS, PodState, PodView};
use crate::time::Now;
use crate::wire::{RecoveryReport, RiskKind};

/// A broken rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RollRule {
    /// No pod is touched while the roll is paused.
    PausedMeansStill,
    /// Only outdated pods are touched, and only with the UID and resource version that were observed.
    OutdatedOnly,
    /// A working pod transfers leadership or is evicted only after `status.operation` names it.
    RecordedFirst,
    /// Only pods that serve nothing are deleted directly, bypassing the eviction API.
    UselessOnly,
    /// A working pod is evicted only if every other pod is ready, has a recent report and has recovered.
    OthersAtPost,
    /// A working pod is evicted only if it leads no group that has another voter.
    LeadsNothing,
    /// Every group with at least three voters keeps its quorum.
    QuorumStays,
    /// The node's own restart check allows the restart, or objects only to downtime that no wait avoids: that of a
    /// stream with one or two replicas, or of the catalog on a single node.
    NodeAgrees,
    /// The roll is done only when every pod has the newest template.
    DoneMeansNewest,
    /// Every wait has a reason.
    WaitingSaysWhy,
}

/// A broken rule, and what breaks it.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{rule:?}: {why}")]
pub struct RollViolation {
    /// The rule.
    pub rule: RollRule,
    /// What breaks it.
    pub why: String,
}

/// Checks a decision against every rule. `recorded` is the operation that was passed to the planner.
///
/// # Errors
/// Every violation at once.
pub fn lint(
    view: &ClusterView,
    recorded: Option<&Operation>,
    decision: &Decision,
    now: Now,
) -> Result<(), Vec<RollViolation>> {
    let mut lint = Lint { view, recorded, now, found: Vec::new() };
    match &decision.step {
        RollStep::Wait { why } => lint.require(!why.is_empty(), RollRule::WaitingSaysWhy, "no reason is given"),
        RollStep::Done => {
            let outdated = view.pods.iter().find(|pod| pod.revision != view.revision);
            let why = outdated.map(|pod| pod.name.clone()).unwrap_or_default();
            lint.require(view.revision.is_some() && outdated.is_none(), RollRule::DoneMeansNewest, why);
        }
        RollStep::Grant { pod } | RollStep::TransferLeaders { pod, .. } => lint.touch(pod, None, &decision.step),
        RollStep::Evict { pod, uid, resource_version } | RollStep::DeleteBroken { pod, uid, resource_version, .. } => {
            lint.touch(pod, Some((uid, resource_version)), &decision.step);
        }
    }
    if lint.found.is_empty() { Ok(()) } else { Err(lint.found) }
}

struct Lint<'a> {
    view: &'a ClusterView,
    recorded: Option<&'a Operation>,
    now: Now,
    found: Vec<RollViolation>,
}

impl<'a> Lint<'a> {
    fn require(&mut self, holds: bool, rule: RollRule, why: impl Into<String>) {
        if !holds {
            let why = why.into();
            self.found.push(RollViolation { rule, why });
        }
    }

    fn touch(&mut self, name: &str, exact: Option<(&String, &String)>, step: &RollStep) {
        let view = self.view;
        self.require(!view.settings.paused, RollRule::PausedMeansStill, name);
        let Some(pod) = view.pods.iter().find(|pod| pod.name == name) else {
            self.require(false, RollRule::OutdatedOnly, format!("{name} was not seen"));
            return;
        };
        let outdated = view.revision.is_some() && pod.revision != view.revision;
        let same = exact.is_none_or(|(uid, version)| *uid == pod.uid && *version == pod.resource_version);
        self.require(outdated && same, RollRule::OutdatedOnly, name);
        match step {
            RollStep::DeleteBroken { .. } => self.useless(pod),
            RollStep::TransferLeaders { .. } | RollStep::Evict { .. } => {
                let recorded = self.recorded.and_then(|operation| operation.pod.as_ref());
                let known = recorded.is_some_and(|recorded| recorded.uid == pod.uid);
                self.require(known, RollRule::RecordedFirst, name);
                if matches!(step, RollStep::Evict { .. }) {
                    self.evict(pod);
                }
            }
            RollStep::Grant { .. } | RollStep::Wait { .. } | RollStep::Done => {}
        }
    }

    fn useless(&mut self, pod: &PodView) {
        let has_no_cluster = self.fresh(pod).is_some_and(|report| report.cluster_id.is_empty());
        let useless = match pod.state {
            PodState::Broken { .. } => true,
            PodState::Unready { .. } => has_no_cluster,
            PodState::Ready | PodState::Terminating => false,
        };
        self.require(useless, RollRule::UselessOnly, &pod.name);
    }

    fn evict(&mut self, pod: &PodView) {
        let view = self.view;
        self.require(view.pods.len() == view.replicas, RollRule::OthersAtPost, "a pod is missing");
        for other in view.pods.iter().filter(|other| other.name != pod.name) {
            let has_recovered =
                self.fresh(other).is_some_and(|report| report.live_groups().all(|group| group.phase.serves()));
            self.require(has_recovered && other.state == PodState::Ready, RollRule::OthersAtPost, &other.name);
        }
        let Some(own) = self.fresh(pod) else {
            self.require(false, RollRule::NodeAgrees, "its node has no recent report");
            return;
        };
        for group in &own.groups {
            let led = group.role == ReplicaRole::Leader && group.voters.len() > 1;
            self.require(!led, RollRule::LeadsNothing, format!("group {} {}", group.group, group.stream));
            if group.voters.len() > 2 {
                let left =
                    group.voters.iter().filter(|voter| voter.node != pod.name && self.serves(&voter.node, group.group));
                let quorum = group.voters.len() / 2 + 1;
                let why = format!("group {} {}", group.group, group.stream);
                self.require(left.count() >= quorum, RollRule::QuorumStays, why);
            }
        }
        let alone = view.replicas == 1;
        let agrees = pod.node.restart.as_ref().is_ok_and(|check| {
            let accepted = |risk: &crate::wire::RestartRisk| {
                risk.kind == RiskKind::FewReplicas && (alone || !risk.stream.is_empty())
            };
            check.safe || (!check.blocked.is_empty() && check.blocked.iter().all(accepted))
        });
        self.require(agrees, RollRule::NodeAgrees, &pod.name);
    }

    fn serves(&self, node: &str, group: u64) -> bool {
        let pod = self.view.pods.iter().find(|pod| pod.name == node);
        let report = pod.and_then(|pod| self.fresh(pod));
        report.is_some_and(|report| report.groups.iter().any(|theirs| theirs.group == group && theirs.phase.serves()))
    }

    fn fresh(&self, pod: &'a PodView) -> Option<&'a RecoveryReport> {
        let report = pod.node.recovery.as_ref().ok()?;
        (self.now.since_ms(pod.node.at) <= LOOK_AGE_MAX_MS && report.node == pod.name).then_some(report)
    }
}
