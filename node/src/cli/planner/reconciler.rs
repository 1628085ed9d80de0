//! One reconciliation for `dev` and `demo`: observe, plan, check the plan, and take one step.

use headwater_admin_client::{ClientError, FailureClass};
use headwater_plan::consumer::{self, DesiredConsumer};
use headwater_plan::{Desired, NodeAnswer, Observed, Plan, assemble, request};

use super::fleet::Fleet;
use super::now;

/// The result of sending a planned step.
#[derive(Debug)]
pub(crate) enum Outcome {
    Applied,
    /// The cluster has changed since it was observed, so the next pass plans again.
    Stale,
    /// A transient failure, which the next pass retries.
    Unavailable(ClientError),
    /// The server refuses the step until the manifest or the cluster changes.
    Refused(ClientError),
}

/// One reconciliation of one stream or consumer.
#[derive(Debug)]
pub(crate) struct Pass {
    pub(crate) observed: Observed,
    pub(crate) plan: Plan,
    /// Present if the plan has a step.
    pub(crate) outcome: Option<Outcome>,
}

impl Pass {
    /// Whether the stream or consumer matches its manifest.
    pub(crate) fn is_done(&self) -> bool {
        self.plan.is_done()
    }
}

/// Runs the operator's planner against a local cluster.
pub(crate) struct Reconciler {
    pub(crate) fleet: Fleet,
}

impl Reconciler {
    pub(crate) fn new(fleet: Fleet) -> Self {
        Self { fleet }
    }

    /// Polls every node. The passes of one round share the answers.
    pub(crate) async fn poll(&self) -> Vec<NodeAnswer> {
        self.fleet.poll().await
    }

    /// Takes the next step of one stream, if there is one.
    pub(crate) async fn pass(&mut self, answers: &[NodeAnswer], desired: &Desired) -> Pass {
        let entry = self.fleet.entry(answers, &desired.account, &desired.name).await;
        let observed = assemble(&desired.account, &desired.name, answers, entry, now());
        let planned = headwater_plan::plan(desired, &observed, now());
        let verdict = headwater_plan::lint(desired, &observed, &planned, now());
        let plan = verdict.map_or_else(|violations| headwater_plan::lint::withheld(&violations), |()| planned);
        let Some(step) = &plan.step else {
            return Pass { observed, plan, outcome: None };
        };
        let result = match self.fleet.fence(answers).await {
            Ok(fence) => {
                let call = request(step, desired, &observed, fence);
                // A transfer goes to the node that gives up leadership, and any other step to the leader.
                let first =
                    step.node().filter(|_| matches!(call, headwater_plan::Request::Transfer(_))).or(observed.leader());
                self.fleet.send(answers, first, (&desired.account, &desired.name), &call).await
            }
            Err(error) => Err(error),
        };
        Pass { observed, plan, outcome: Some(outcome_of(result)) }
    }

    /// Takes the next step of one consumer, if there is one.
    pub(crate) async fn consumer_pass(&mut self, answers: &[NodeAnswer], desired: &DesiredConsumer) -> Pass {
        let observed = self.fleet.consumer(answers, desired).await;
        let plan = consumer::plan(desired, &observed, now());
        let outcome = match &plan.step {
            Some(step) => Some(outcome_of(self.fleet.change_consumer(answers, step, desired, &observed).await)),
            None => None,
        };
        Pass { observed: Observed::nothing("a consumer has no replicas of its own"), plan, outcome }
    }
}

fn outcome_of(result: Result<(), ClientError>) -> Outcome {
    match result {
        Ok(()) => Outcome::Applied,
        Err(error) => match error.class() {
            FailureClass::Overtaken | FailureClass::NotFound => Outcome::Stale,
            FailureClass::Transient => Outcome::Unavailable(error),
            FailureClass::Credentials | FailureClass::Terminal => Outcome::Refused(error),
        },
    }
}
