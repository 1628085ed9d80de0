//! The next step of a roll.
//!
//! Unless the roll is paused, the checks run in this order:
//!
//! 1. An outdated pod that serves nothing is replaced at once, because that costs no availability.
//! 2. The pod that was restarted last must be back, with all its replicas recovered.
//! 3. Every other pod and every Raft group must be healthy, and the next pod's own restart check must agree.
//! 4. The next pod is recorded in the status, then transfers its leaderships, and is then evicted.
//!
//! Each reconcile takes one step and repeats all checks, so they also hold immediately before the eviction.

use super::candidate;
use super::fitness;
use super::operation::{Operation, PodRef, Stage};
use super::step::{Decision, RollStep, RollWait};
use super::view::{ClusterView, PodState, PodView};
use crate::time::Now;

/// Decides the next step for a cluster's pods. `operation` is the current `status.operation`.
///
/// Pass only a roll's operation here. Report any other, such as scaling, in [`ClusterView::busy`].
pub fn decide(view: &ClusterView, operation: Option<&Operation>, now: Now) -> Decision {
    let Some(revision) = &view.revision else {
        // Without the newest revision, it is unknown which pods are outdated.
        return Decision {
            step: RollStep::Wait { why: vec![RollWait::Revision] },
            operation: operation.cloned(),
            overdue: operation.is_some_and(|operation| now > operation.deadline),
            order: Vec::new(),
            interrupts: Vec::new(),
        };
    };
    let chosen = operation.and_then(|operation| operation.pod.as_ref());
    let order = candidate::order(view, chosen, now);
    Pass { view, operation, revision, order, now }.decide()
}

struct Pass<'a> {
    view: &'a ClusterView,
    operation: Option<&'a Operation>,
    revision: &'a str,
    order: Vec<&'a PodView>,
    now: Now,
}

impl<'a> Pass<'a> {
    fn decide(&self) -> Decision {
        let down = self.removed_pod();
        let next = self.order.first().copied();
        if next.is_some() && self.view.settings.paused {
            // A pod that is already down returns even while the roll is paused, so keep its operation.
            let kept = down.and(self.operation).cloned();
            return self.without_deadline(RollStep::Wait { why: vec![RollWait::Paused] }, kept);
        }
        // Replace a pod that serves nothing at once: that costs no availability, and the other pods may need its
        // replacement for a quorum.
        if let Some(pod) = next
            && let Some(why) = pod.useless(self.now)
        {
            return self.replace(pod, why, down);
        }
        if let Some(restarted) = down
            && let Some((stage, why)) = self.pending_recovery(restarted)
        {
            return self.wait(vec![why], stage, Some(restarted.clone()));
        }
        match (next, &self.view.busy) {
            // Without a roll in progress, an unhealthy pod is not this planner's concern.
            (None, _) if self.operation.is_none() => self.conclude(RollStep::Done, None),
            (None, _) => self.finish(),
            (Some(_), Some(why)) => {
                self.without_deadline(RollStep::Wait { why: vec![RollWait::Busy { why: why.clone() }] }, None)
            }
            (Some(next), None) => self.next(next),
        }
    }

    /// The pod of the recorded operation, if it is terminating or has been deleted. Pods are compared by UID, so this
    /// stays true after a replacement with the same name exists.
    fn removed_pod(&self) -> Option<&'a PodRef> {
        let pod = self.operation?.pod.as_ref()?;
        let exists = self.view.pods.iter().any(|live| live.uid == pod.uid && live.state != PodState::Terminating);
        (!exists).then_some(pod)
    }

    /// What the restarted pod has yet to do before the roll continues, if anything.
    fn pending_recovery(&self, restarted: &PodRef) -> Option<(Stage, RollWait)> {
        let Some(pod) = self.view.pod(&restarted.name) else {
            // If no pod is missing, the cluster has been scaled in and this pod will not return.
            let missing = self.view.pods.len() < self.view.replicas;
            return missing.then(|| (Stage::WaitReady, RollWait::Gone { pod: restarted.name.clone() }));
        };
        let stage = if pod.state == PodState::Ready { Stage::WaitRecovered } else { Stage::WaitReady };
        if let Some(why) = fitness::unfit(pod, self.now) {
            return Some((stage, why));
        }
        let boot_id = pod.report(self.now).ok().map(|report| &report.boot_id);
        if boot_id.is_some() && boot_id == restarted.boot_id.as_ref() {
            // A node has a new boot ID at each start, so this report predates the restart.
            return Some((stage, RollWait::SameBoot { pod: pod.name.clone() }));
        }
        fitness::missing(self.view, pod, self.now).map(|why| (stage, why))
    }

    fn replace(&self, pod: &PodView, why: String, down: Option<&PodRef>) -> Decision {
        let step = RollStep::DeleteBroken {
            pod: pod.name.clone(),
            uid: pod.uid.clone(),
            resource_version: pod.resource_version.clone(),
            why,
        };
        // Keep the record of another, working pod that is still down: its boot ID is needed to recognize its return.
        // The broken pod needs no such record.
        let operation = match self.operation {
            Some(kept) if down.is_some_and(|restarted| restarted.name != pod.name && restarted.boot_id.is_some()) => {
                kept.clone()
            }
            _ => self.operation(Stage::DeleteBroken, Some(self.reference(pod))),
        };
        self.conclude(step, Some(operation))
    }

    /// Every pod has the newest template. The roll is complete once all of them are ready.
    fn finish(&self) -> Decision {
        let (have, want) = (self.view.pods.len(), self.view.replicas);
        let missing = (have < want).then_some(RollWait::PodCount { have, want });
        let unready = self.view.pods.iter().filter(|pod| pod.state != PodState::Ready);
        let why: Vec<RollWait> =
            missing.into_iter().chain(unready.filter_map(|pod| fitness::unfit(pod, self.now))).collect();
        if why.is_empty() { self.conclude(RollStep::Done, None) } else { self.wait(why, Stage::WaitReady, None) }
    }

    /// The step for a working pod, which is evicted once all other pods are healthy and it leads no group.
    fn next(&self, pod: &PodView) -> Decision {
        let (name, settings) = (&pod.name, &self.view.settings);
        let chosen = self.operation.filter(|o| o.pod.as_ref().is_some_and(|chosen| chosen.uid == pod.uid));
        let mut why = fitness::blockers(self.view, Some(name), self.now);
        if why.is_empty() {
            // Checked only if the other pods are healthy, because the node's restart check would repeat their problems.
            why = candidate::own_blockers(self.view, pod, self.now);
        }
        if !why.is_empty() {
            // A chosen pod stays chosen, since the wait may be short.
            return self.wait(why, Stage::Choose, chosen.and_then(|operation| operation.pod.clone()));
        }
        let leads = candidate::leads(pod, self.now);
        if settings.manual && leads > 0 {
            return self
                .without_deadline(RollStep::Wait { why: vec![RollWait::Manual { pod: name.clone(), leads }] }, None);
        }
        let stage = if leads > 0 { Stage::TransferLeaders } else { Stage::Evict };
        let step = match stage {
            // Touch no pod until an earlier reconcile has recorded it in the status.
            _ if chosen.is_none() => RollStep::Grant { pod: name.clone() },
            Stage::TransferLeaders => {
                // Keep the node from leading until the eviction that follows. Its restart ends maintenance mode in any
                // case.
                let ttl_ms = settings.leader_transfer_timeout_ms.saturating_mul(2);
                RollStep::TransferLeaders { pod: name.clone(), ttl_ms: ttl_ms.unsigned_abs() }
            }
            _ => RollStep::Evict {
                pod: name.clone(),
                uid: pod.uid.clone(),
                resource_version: pod.resource_version.clone(),
            },
        };
        let mut decision = self.conclude(step, Some(self.operation(stage, Some(self.reference(pod)))));
        decision.interrupts = candidate::interrupts(pod, self.now);
        decision
    }

    fn reference(&self, pod: &PodView) -> PodRef {
        let boot_id = pod.report(self.now).ok().map(|report| report.boot_id.clone());
        PodRef { name: pod.name.clone(), uid: pod.uid.clone(), boot_id }
    }

    fn wait(&self, why: Vec<RollWait>, stage: Stage, pod: Option<PodRef>) -> Decision {
        self.conclude(RollStep::Wait { why }, Some(self.operation(stage, pod)))
    }

    /// A decision that never counts as overdue, for waits that no timeout applies to.
    fn without_deadline(&self, step: RollStep, operation: Option<Operation>) -> Decision {
        Decision { overdue: false, ..self.conclude(step, operation) }
    }

    /// The operation for that stage. It keeps its start time if the stage, pod and revision are unchanged.
    fn operation(&self, stage: Stage, pod: Option<PodRef>) -> Operation {
        let settings = &self.view.settings;
        let limit_ms = match stage {
            Stage::TransferLeaders => settings.leader_transfer_timeout_ms,
            Stage::Choose | Stage::Evict | Stage::DeleteBroken | Stage::WaitReady | Stage::WaitRecovered => {
                settings.recovery_timeout_ms
            }
        };
        let same = |old: &&Operation| old.stage == stage && old.pod == pod && old.revision == self.revision;
        let started_at = self.operation.filter(same).map_or(self.now, |old| old.started_at);
        let deadline = Now::from_unix_ms(started_at.unix_ms().saturating_add(limit_ms));
        Operation { revision: self.revision.to_owned(), pod, stage, started_at, deadline }
    }

    fn conclude(&self, step: RollStep, operation: Option<Operation>) -> Decision {
        Decision {
            overdue: operation.as_ref().is_some_and(|operation| self.now > operation.deadline),
            step,
            operation,
            order: self.order.iter().map(|pod| pod.name.clone()).collect(),
            interrupts: Vec::new(),
        }
    }
}
