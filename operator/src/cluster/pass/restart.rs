//! Transfers leadership away from pods and evicts them.

use k8s_openapi::api::core::v1::Pod;
use kube_client::Api;
use kube_client::api::{DeleteParams, Preconditions};
use kube_client::core::Status;
use tracing::{info, warn};

use headwater_plan::cluster::pod_status;
use headwater_plan::cordon::{self, Place};
use headwater_plan::events::Reason;
use headwater_plan::events::cluster_events::{self, ClusterEvent};
use headwater_plan::roll::{ClusterView, PodState, PodView, RollStep};
use headwater_plan::wire::Maintenance;

use super::{ACTIVE_POLL, AFTER_STEP, Pass, STALLED, Seen};
use crate::kubernetes::writes::{code, error_message};
use crate::observer::Observation;
use crate::reconciler::requeue::Next;
use crate::telemetry::metrics::{Kind, NodeCall, Outcome};

/// How long a pod on a cordoned Kubernetes node stays in maintenance mode (ms). It is asked again if it leads a group
/// while still cordoned.
const CORDONED_MS: u64 = 60_000;

/// The result of evicting or deleting a pod.
#[derive(Debug, PartialEq, Eq)]
enum EvictionOutcome {
    /// The pod is terminating.
    Granted,
    /// The pod has changed since it was observed, or is gone.
    Changed,
    /// Kubernetes refuses for now, as under a disruption budget.
    NotYet(String),
    /// Kubernetes refuses until an administrator changes something.
    Refused(String),
}

impl Pass<'_> {
    pub(super) async fn act(&self, seen: &Seen<'_>) -> kube_client::Result<Next> {
        let Seen { observation, view, decision, .. } = *seen;
        let step = &decision.step;
        let pods: Api<Pod> = Api::namespaced(self.context.quick.clone(), &self.namespace);
        let exactly = |uid: &String, version: &String| DeleteParams {
            preconditions: Some(Preconditions { uid: Some(uid.clone()), resource_version: Some(version.clone()) }),
            ..DeleteParams::default()
        };
        let progressing = Next::new(Outcome::Progressing, AFTER_STEP);
        let answer = match step {
            RollStep::Grant { .. } | RollStep::Wait { .. } | RollStep::Done => Ok(None),
            RollStep::TransferLeaders { pod, ttl_ms } => return self.transfer(observation, pod, *ttl_ms).await,
            RollStep::Evict { pod, uid, .. } => crate::cluster::eviction::evict(&pods, pod, uid).await.map(Some),
            RollStep::DeleteBroken { pod, uid, resource_version, .. } => {
                pods.delete(pod, &exactly(uid, resource_version)).await.map(|answer| answer.right())
            }
        };
        let (why, pause) = match eviction_outcome(answer)? {
            EvictionOutcome::Granted => {
                info!(cluster = %self.name, %step, "step taken");
                self.context.metrics.step(Kind::StreamCluster, step.kind(), true);
                self.context.note(&self.uid, |note| note.step_refused = None);
                if let Some(events) = cluster_events::of_step(decision, view.replicas) {
                    self.publish_event(events).await;
                }
                if let RollStep::Evict { pod, .. } | RollStep::DeleteBroken { pod, .. } = step {
                    Box::pin(self.report_emptied(observation, Some(pod))).await;
                }
                return Ok(progressing);
            }
            EvictionOutcome::Changed => return Ok(progressing),
            EvictionOutcome::NotYet(why) => (why, ACTIVE_POLL),
            EvictionOutcome::Refused(why) => (why, STALLED),
        };
        let why = format!("Kubernetes refuses to remove the pod: {why}");
        warn!(cluster = %self.name, %step, %why, "step not taken");
        self.context.metrics.step(Kind::StreamCluster, step.kind(), false);
        self.context.note(&self.uid, |note| note.step_refused = Some(why));
        Ok(Next::new(Outcome::Blocked, pause))
    }

    /// Warns of the in-memory streams that the restart of `pod`, or else the stop of all pods, empties.
    pub(super) async fn report_emptied(&self, before: &Observation, pod: Option<&str>) {
        if let Some(event) = cluster_events::of_emptied(pod, &self.context.observer.emptied(before, pod).await) {
            self.publish_event(event).await;
        }
    }

    /// Asks a node to transfer all its leaderships. The next poll shows whether it has.
    async fn transfer(&self, observation: &Observation, pod: &str, ttl_ms: u64) -> kube_client::Result<Next> {
        let Some(answer) = observation.answers.iter().find(|answer| answer.pod.as_deref() == Some(pod)) else {
            return Ok(Next::new(Outcome::Blocked, ACTIVE_POLL));
        };
        let asked = match self.context.observer.fence(observation).await {
            Ok(fence) => observation.nodes.maintenance(&answer.url, &Maintenance { ttl_ms, fence }).await,
            Err(error) => Err(error),
        };
        self.context.metrics.node_called(NodeCall::Maintenance, asked.is_ok());
        self.context.metrics.step(Kind::StreamCluster, "TransferLeaders", asked.is_ok());
        if let Err(error) = asked {
            warn!(cluster = %self.name, pod, %error, "leadership not transferred yet");
            let why = format!("{pod} has not transferred leadership: {error}");
            self.context.note(&self.uid, |note| note.step_refused = Some(why));
            return Ok(Next::new(Outcome::Blocked, ACTIVE_POLL));
        }
        self.context.note(&self.uid, |note| note.step_refused = None);
        Ok(Next::new(Outcome::Progressing, AFTER_STEP))
    }

    /// Moves leadership off cordoned Kubernetes nodes before they are drained. This is best effort, because a node also
    /// transfers leadership when it shuts down.
    pub(super) async fn leave_cordoned(&self, observation: &Observation, view: &ClusterView, cordoned: &[String]) {
        if cordoned.is_empty() {
            return;
        }
        let led = |pod: &PodView| pod.node.recovery.as_ref().map_or(0, pod_status::led);
        let places: Vec<Place<'_>> = view
            .pods
            .iter()
            .map(|pod| Place {
                pod: &pod.name,
                is_cordoned: cordoned.contains(&pod.name),
                is_ready: pod.state == PodState::Ready,
                leads: led(pod),
            })
            .collect();
        for pod in cordon::hand_over(&places) {
            info!(cluster = %self.name, pod, "its Kubernetes node is cordoned: it is transferring leadership");
            if self.transfer(observation, pod, CORDONED_MS).await.is_ok() {
                let note = format!("{pod} is transferring leadership: its Kubernetes node is cordoned");
                self.publish_event(ClusterEvent::of(pod, Reason::LeaderTransferred, note)).await;
            }
        }
    }
}

/// Reads the API server's answer to an eviction or a deletion.
///
/// # Errors
/// Any failure that is not the API server's verdict on the pod.
fn eviction_outcome(answer: kube_client::Result<Option<Status>>) -> kube_client::Result<EvictionOutcome> {
    match answer {
        // A pod with two disruption budgets is refused with 500, in the body of a success.
        Ok(Some(status)) if status.is_failure() => Ok(EvictionOutcome::Refused(status.message)),
        Ok(_) => Ok(EvictionOutcome::Granted),
        Err(error) => match code(&error) {
            Some(404 | 409) => Ok(EvictionOutcome::Changed),
            Some(429) => Ok(EvictionOutcome::NotYet(error_message(&error))),
            Some(400..=500) => Ok(EvictionOutcome::Refused(error_message(&error))),
            _ => Err(error),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_response_to_an_eviction_is_classified() {
        let status = |code| Status::failure("why", "Reason").with_code(code);
        let error = |code| Err(kube_client::Error::Api(status(code).boxed()));
        let why = || "why".to_owned();
        for (answer, expected) in [
            (Ok(Some(Status::success())), EvictionOutcome::Granted),
            (Ok(None), EvictionOutcome::Granted),
            // More than one disruption budget: HTTP 201, and this in the body.
            (Ok(Some(status(500))), EvictionOutcome::Refused(why())),
            (error(409), EvictionOutcome::Changed),
            (error(404), EvictionOutcome::Changed),
            (error(429), EvictionOutcome::NotYet(why())),
            (error(403), EvictionOutcome::Refused(why())),
            (error(500), EvictionOutcome::Refused(why())),
        ] {
            assert_eq!(eviction_outcome(answer).unwrap(), expected);
        }
        assert!(eviction_outcome(error(503)).is_err());
    }
}
