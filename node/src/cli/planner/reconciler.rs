//! Keeps streams as manifests say, for `dev` and `demo`: look, plan, check the plan, take one step.

use headwater_admin_client::{ClientError, FailureClass};
use headwater_plan::consumer::{self, DesiredConsumer, text};
use headwater_plan::{Desired, NodeAnswer, Observed, Plan, assemble, render, request};

use super::fleet::Fleet;
use super::now;

/// What became of a planned step.
#[derive(Debug)]
pub(crate) enum Taken {
    Yes,
    /// What it was planned from is old: plan again.
    Overtaken,
    /// Nobody could take it now.
    NotNow(ClientError),
    /// It is refused, and will be until the manifest or the cluster changes.
    Refused(ClientError),
}

/// One look at one stream, and what was done.
#[derive(Debug)]
pub(crate) struct Pass {
    pub(crate) observed: Observed,
    pub(crate) plan: Plan,
    /// The step in words, and what became of it.
    pub(crate) step: Option<(String, Taken)>,
}

impl Pass {
    /// Whether all is as wanted.
    pub(crate) fn is_done(&self) -> bool {
        self.plan.is_done()
    }
}

/// See the module's description.
pub(crate) struct Reconciler {
    pub(crate) fleet: Fleet,
}

impl Reconciler {
    pub(crate) fn new(fleet: Fleet) -> Self {
        Self { fleet }
    }

    /// Asks every node, for the passes that follow at once.
    pub(crate) async fn look(&self) -> Vec<NodeAnswer> {
        self.fleet.look().await
    }

    /// Takes the next step of one stream, if there is one.
    pub(crate) async fn pass(&mut self, answers: &[NodeAnswer], desired: &Desired) -> Pass {
        let entry = self.fleet.entry(answers, &desired.account, &desired.name).await;
        let observed = assemble(&desired.account, &desired.name, answers, entry, now());
        let planned = headwater_plan::plan(desired, &observed, now());
        let verdict = headwater_plan::lint(desired, &observed, &planned, now());
        let plan = verdict.map_or_else(|violations| headwater_plan::lint::withheld(&violations), |()| planned);
        let Some(step) = &plan.step else {
            return Pass { observed, plan, step: None };
        };
        let words = render::step(step);
        let result = match self.fleet.fence(answers).await {
            Ok(fence) => {
                let call = request(step, desired, &observed, fence);
                // A step that names a node is about that node; the leader takes all others.
                let first =
                    step.node().filter(|_| matches!(call, headwater_plan::Request::Transfer(_))).or(observed.leader());
                self.fleet.send(answers, first, (&desired.account, &desired.name), &call).await
            }
            Err(error) => Err(error),
        };
        Pass { observed, plan, step: Some((words, taken(result))) }
    }

    /// Takes the next step of one consumer, if there is one.
    pub(crate) async fn consumer_pass(&mut self, answers: &[NodeAnswer], desired: &DesiredConsumer) -> Pass {
        let observed = self.fleet.consumer(answers, desired).await;
        let plan = consumer::plan(desired, &observed, now());
        let step = match &plan.step {
            Some(step) => {
                let result = self.fleet.change_consumer(answers, step, desired, &observed).await;
                Some((text::step(step), taken(result)))
            }
            None => None,
        };
        Pass { observed: Observed::nothing("a consumer has no replicas of its own"), plan, step }
    }
}

fn taken(result: Result<(), ClientError>) -> Taken {
    match result {
        Ok(()) => Taken::Yes,
        Err(error) => match error.class() {
            FailureClass::Overtaken | FailureClass::NotFound => Taken::Overtaken,
            FailureClass::Transient => Taken::NotNow(error),
            FailureClass::Credentials | FailureClass::Terminal => Taken::Refused(error),
        },
    }
}
