//! Adds and removes nodes.

use k8s_openapi::api::apps::v1::StatefulSet;
use kube_client::ResourceExt as _;
use tracing::{info, warn};

use headwater_admin_client::FailureClass;
use headwater_crds::ClusterOperation;
use headwater_plan::cluster::{Problem, operation};
use headwater_plan::events::cluster_events;
use headwater_plan::roll::{Operation, RollStep};
use headwater_plan::scale::{self, Electorate, ScaleStep, ScaleView};
use headwater_plan::wire::NodesReport;
use headwater_plan::wording::scale_refusal;

use super::rollout::Wanted;
use super::{ACTIVE_POLL, AFTER_STEP, Pass, STALLED, Seen, pods_wanted};
use crate::clock::now;
use crate::cluster::apply::apply;
use crate::observer::{MembershipChange, Observation};
use crate::reconciler::requeue::Next;
use crate::telemetry::metrics::{Kind, Outcome};

impl Pass<'_> {
    /// The next scaling step.
    pub(super) fn sizing(
        &self,
        set: Option<&StatefulSet>,
        observation: &Observation,
        members: Result<&NodesReport, &str>,
        roll: Option<&Operation>,
    ) -> ScaleStep {
        let count = |n: i32| usize::try_from(n).unwrap_or_default();
        let want = count(self.cluster.spec.replicas());
        let pods: Vec<String> = observation.pods.iter().map(|pod| pod.name_any()).collect();
        let reports = observation.answers.iter().filter_map(|answer| answer.report.as_ref().ok());
        let electorates: Vec<Electorate> = reports.filter_map(Electorate::of).collect();
        let restarting = roll.and_then(|roll| roll.pod.as_ref()).map(|pod| format!("{} is restarting", pod.name));
        scale::decide(&ScaleView {
            have: pods_wanted(set).map_or(want, count),
            want,
            cluster: &self.name,
            pods: &pods,
            nodes: members,
            electorates: &electorates,
            busy: restarting.as_deref(),
        })
    }

    /// Takes one step towards the number of nodes that the spec asks for.
    pub(super) async fn resize(&self, seen: &Seen<'_>) -> kube_client::Result<Next> {
        let Seen { set, observation, sizing: step, .. } = *seen;
        let change = match step {
            ScaleStep::Leave { node } => MembershipChange::Leave(node),
            ScaleStep::Stay { node } => MembershipChange::Stay(node),
            ScaleStep::Forget { node } => MembershipChange::Forget(node),
            ScaleStep::Grow { to } | ScaleStep::Resume { to } | ScaleStep::Shrink { to, .. } => {
                let replicas = i32::try_from(*to).unwrap_or(i32::MAX);
                let wanted = Wanted::new(&self.blueprint(set, replicas), &seen.rollout.prerequisites);
                let mut state = seen.rollout.state.clone();
                if let Ok(wanted) = &wanted
                    && wanted.set.revision != state.wanted
                {
                    // A single-node cluster is growing, and this change must never be rolled back: with its former peer
                    // list and an empty volume, the node would bootstrap a second cluster.
                    let Some(committed) = state.committed_to(&wanted.set.revision) else {
                        return Ok(Next::new(Outcome::Blocked, ACTIVE_POLL));
                    };
                    state = committed;
                }
                let set = wanted.ok().map(|wanted| wanted.set.manifest(&state));
                if let Some(set) = set
                    && let Err(problem) = apply(&self.context.client, &self.namespace, &set).await?
                {
                    warn!(cluster = %self.name, %step, why = problem.why, "step not taken");
                    self.context.note(&self.uid, |note| note.leave_refused = Some(problem.why));
                    return Ok(Next::new(Outcome::Blocked, STALLED));
                }
                return self.resized(step).await;
            }
            ScaleStep::Done | ScaleStep::Wait { .. } => return Ok(Next::new(Outcome::Blocked, ACTIVE_POLL)),
        };
        let observer = &self.context.observer;
        // No node leaves unless every stream fits on the final number of nodes.
        let possible = match step {
            ScaleStep::Leave { .. } => {
                let want = usize::try_from(self.cluster.spec.replicas()).unwrap_or_default();
                observer.may_shrink_to(observation, want).await
            }
            _ => Ok(()),
        };
        let done = match possible {
            Ok(()) => observer.order(observation, change).await,
            refused => refused,
        };
        match done {
            Ok(()) => self.resized(step).await,
            Err(error) => {
                warn!(cluster = %self.name, %step, %error, "step not taken");
                self.context.metrics.step(Kind::StreamCluster, step.kind(), false);
                let terminal = matches!(error.class(), FailureClass::Terminal);
                let why = scale_refusal(error.code(), &error.to_string());
                self.context.note(&self.uid, |note| {
                    (note.leave_refused, note.scaling_delayed) =
                        if terminal { (Some(why), None) } else { (None, Some(why)) };
                });
                Ok(Next::new(Outcome::Blocked, if terminal { STALLED } else { ACTIVE_POLL }))
            }
        }
    }

    /// The `status.operation` for a scaling step, with why the nodes have not taken it yet.
    pub(super) fn describe_sizing(
        &self,
        seen: &Seen<'_>,
        published: Option<&ClusterOperation>,
    ) -> Option<ClusterOperation> {
        let step = seen.sizing;
        let is_sent = matches!(step, ScaleStep::Leave { .. } | ScaleStep::Stay { .. } | ScaleStep::Forget { .. });
        let delayed = self.context.note(&self.uid, |note| {
            note.scaling_delayed.take_if(|_| !is_sent);
            note.scaling_delayed.clone()
        });
        let mut described = operation::of_sizing(step, published, now())?;
        if let Some(why) = delayed {
            described.blocked_by = Some(format!("cannot {step}: {why}"));
        }
        let grows_from_one = seen.view.replicas == 1 && matches!(step, ScaleStep::Grow { .. });
        let is_deferred = seen.rollout.deferred.is_some() && seen.rollout.state.fallback().is_some();
        if grows_from_one
            && is_deferred
            && let RollStep::Wait { why } = &seen.decision.step
        {
            described.blocked_by = why.first().map(|why| format!("a single node grows after its restart, but {why}"));
        }
        Some(described)
    }

    async fn resized(&self, step: &ScaleStep) -> kube_client::Result<Next> {
        info!(cluster = %self.name, %step, "step taken");
        self.context.metrics.step(Kind::StreamCluster, step.kind(), true);
        self.context.note(&self.uid, |note| (note.leave_refused, note.scaling_delayed) = (None, None));
        if let Some(events) = cluster_events::of_sizing(step) {
            self.publish_event(events).await;
        }
        Ok(Next::new(Outcome::Progressing, AFTER_STEP))
    }
}

/// Whether a scaling step may be taken now. `rolls` says whether a roll is in progress, and `have` is the number of
/// pods that the StatefulSet asks for.
pub(super) fn may_resize(sizing: &ScaleStep, have: usize, rolls: bool, problem: Option<&Problem>) -> bool {
    if matches!(sizing, ScaleStep::Done | ScaleStep::Wait { .. }) {
        return false;
    }
    // The replica count is applied together with the pod template, so scaling waits while the template has a problem.
    problem.is_none_or(Problem::spares_template) && (!rolls || sizing.goes_beside_a_roll(have))
}

#[cfg(test)]
mod tests {
    use headwater_crds::ClusterReason;

    use super::*;

    #[test]
    fn scaling_waits_while_the_template_has_a_problem() {
        let grow = ScaleStep::Grow { to: 5 };
        let leave = ScaleStep::Leave { node: "hw-4".to_owned() };
        let problem = |reason| Some(Problem::new(reason, "why"));
        for (step, rolls, problem, may) in [
            (&grow, false, None, true),
            (&grow, true, None, true),
            (&leave, true, None, false),
            (&leave, false, None, true),
            (&grow, false, problem(ClusterReason::SecretNotFound), false),
            (&grow, false, problem(ClusterReason::VolumeProblem), true),
            (&ScaleStep::Done, false, None, false),
        ] {
            assert_eq!(may_resize(step, 3, rolls, problem.as_ref()), may, "{step} {rolls} {problem:?}");
        }
    }
}
