//! How the shared reconciler observes, plans and changes a consumer.

use std::borrow::Cow;

use headwater_admin_client::ClientError;
use headwater_crds::{Condition, Consumer, ConsumerStatus, StreamCluster, StreamStatus};
use headwater_plan::consumer::{self, DesiredConsumer, ObservedConsumer, status, text};
use headwater_plan::events::{Reason, object_events};
use headwater_plan::removal::Question;
use headwater_plan::wire::Owner;
use headwater_plan::{Desired, Plan, Step, StreamView, wording};

use crate::clock::now;
use crate::observer::{Address, Freshness, Observation};
use crate::reconciler::context::Context;
use crate::reconciler::kind::{Status, Target};
use crate::reconciler::owner;

impl Target for DesiredConsumer {
    type Observed = ObservedConsumer;
    type Status = ConsumerStatus;
    const NOUN: &'static str = "consumer";
    const DELETED: Reason = Reason::ConsumerDeleted;
    const WAITS_FOR_ROLLS: bool = false;
    const CREATION_AWAITS_ACCOUNT: bool = false;

    fn object(&self) -> &Desired {
        &self.object
    }

    fn object_mut(&mut self) -> &mut Desired {
        &mut self.object
    }

    fn address(&self) -> Address {
        let Desired { account, name, .. } = &self.object;
        Address { account: account.clone(), stream: self.stream.clone(), consumer: Some(name.clone()) }
    }

    async fn observe(
        &self,
        context: &Context,
        _: &StreamCluster,
        observation: &Observation,
        freshness: Freshness,
    ) -> ObservedConsumer {
        context.observer.consumer(observation, self, freshness).await
    }

    fn entry(observed: &mut ObservedConsumer) -> &mut StreamView {
        &mut observed.entry
    }

    async fn is_gone(context: &Context, owner: &Owner) -> bool {
        owner::is_gone::<Consumer>(context, &owner.namespace, &owner.name).await
    }

    fn plan(&self, observed: &ObservedConsumer) -> Plan {
        consumer::plan(self, observed, now())
    }

    fn report(
        &self,
        _: &Observation,
        observed: &ObservedConsumer,
        plan: &Plan,
        published: Option<&ConsumerStatus>,
    ) -> ConsumerStatus {
        status::report(self, observed, plan, published, now())
    }

    async fn send(
        &self,
        context: &Context,
        observation: &Observation,
        observed: &ObservedConsumer,
        step: &Step,
        fence: u64,
    ) -> Result<(), ClientError> {
        context.observer.change_consumer(observation, step, self, observed, fence).await
    }

    fn removal_question(&self, step: &Step) -> Option<Question> {
        Question::of_consumer(self, step)
    }

    fn step_name(step: &Step) -> &'static str {
        text::step_name(step)
    }

    fn step_event(&self, step: &Step, published: Option<&ConsumerStatus>) -> (Reason, String) {
        let reason = match (step, published.and_then(|status| status.created.as_ref())) {
            (Step::CreateStream { .. }, Some(created)) => {
                let note = format!("recreate the consumer: the one created {created} is gone, and so is its position");
                return (Reason::ConsumerRecreated, note);
            }
            (Step::CreateStream { .. }, None) => Reason::ConsumerCreated,
            (Step::DeleteStream { .. }, _) => Reason::ConsumerDeleted,
            _ => object_events::of_step(step, published.map(Status::shared).as_deref(), self.object.generation).0,
        };
        (reason, text::step(step))
    }

    fn manifest_kind(&self) -> wording::Kind {
        wording::Kind::Consumer
    }
}

impl Status for ConsumerStatus {
    fn conditions(&self) -> &[Condition] {
        &self.conditions
    }

    fn shared(&self) -> Cow<'_, StreamStatus> {
        Cow::Owned(StreamStatus {
            observed_generation: self.observed_generation,
            account: self.account.clone(),
            conditions: self.conditions.clone(),
            ..StreamStatus::default()
        })
    }

    fn with_shared(self, shared: StreamStatus) -> Self {
        let StreamStatus { observed_generation, account, mut conditions, .. } = shared;
        conditions.retain(status::applies);
        Self { observed_generation, account, conditions, ..self }
    }

    fn write_due(&self, new: &Self, since_ms: i64) -> bool {
        status::write_due(self, new, since_ms)
    }
}
