//! How the shared reconciler observes, plans and changes a stream.

use std::borrow::Cow;

use tracing::error;

use headwater_admin_client::ClientError;
use headwater_crds::{
    Bucket as _, ClusterOperationType, Condition, KeyValue, ObjectStore, Stream, StreamCluster, StreamStatus,
};
use headwater_plan::events::{Reason, object_events};
use headwater_plan::removal::Question;
use headwater_plan::wire::Owner;
use headwater_plan::{
    Desired, Observed, Plan, Step, StreamView, WaitingOn, assemble, lint, plan, render, request, status, wording,
};

use crate::clock::now;
use crate::observer::{Address, Freshness, Observation};
use crate::reconciler::context::Context;
use crate::reconciler::kind::{Status, Target};
use crate::reconciler::{owner, pauses};

impl Target for Desired {
    type Observed = Observed;
    type Status = StreamStatus;
    const NOUN: &'static str = "stream";
    const DELETED: Reason = Reason::StreamDeleted;
    const WAITS_FOR_ROLLS: bool = true;
    const CREATION_AWAITS_ACCOUNT: bool = true;

    fn object(&self) -> &Desired {
        self
    }

    fn object_mut(&mut self) -> &mut Desired {
        self
    }

    fn address(&self) -> Address {
        Address { account: self.account.clone(), stream: self.name.clone(), consumer: None }
    }

    fn follow_pause(&mut self, observation: &Observation, planned: &Plan) -> bool {
        let changes_durability = planned.step.as_ref().is_some_and(Step::changes_durability);
        let must_wait = changes_durability && pauses::is_held_by_another(observation, self);
        self.paused |= must_wait;
        must_wait
    }

    async fn observe(
        &self,
        context: &Context,
        cluster: &StreamCluster,
        observation: &Observation,
        _: Freshness,
    ) -> Observed {
        let entry = context.observer.entry(observation, &self.account, &self.name).await;
        let mut observed = assemble(&self.account, &self.name, &observation.answers, entry, now());
        observed.restarting = restarting(cluster);
        observed
    }

    fn entry(observed: &mut Observed) -> &mut StreamView {
        &mut observed.stream
    }

    fn stream(observed: &mut Observed) -> Option<&mut Observed> {
        Some(observed)
    }

    async fn is_gone(context: &Context, owner: &Owner) -> bool {
        let namespace = &owner.namespace;
        match owner.name.split_once('/') {
            None => owner::is_gone::<Stream>(context, namespace, &owner.name).await,
            Some((KeyValue::SINGULAR, name)) => owner::is_gone::<KeyValue>(context, namespace, name).await,
            Some((ObjectStore::SINGULAR, name)) => owner::is_gone::<ObjectStore>(context, namespace, name).await,
            Some(_) => false,
        }
    }

    /// A plan that breaks a rule is a bug, and is not executed.
    fn plan(&self, observed: &Observed) -> Plan {
        let planned = plan(self, observed, now());
        let Err(violations) = lint(self, observed, &planned, now()) else { return planned };
        let why: Vec<String> = violations.iter().map(ToString::to_string).collect();
        let why = why.join("; ");
        error!(stream = %self.owner, %why, plan = render::plan(&planned), "the planner broke a rule; nothing is done");
        let why = format!("the operator's own check refused the plan: {why}; this is a bug, please report it");
        Plan::wait(vec![WaitingOn::Refused { why }])
    }

    fn report(
        &self,
        observation: &Observation,
        observed: &Observed,
        plan: &Plan,
        published: Option<&StreamStatus>,
    ) -> StreamStatus {
        let mut computed = observation.stream_status(self, observed, plan, published);
        status::add_subjects(&mut computed, &observed.stream, published);
        pauses::explain(&mut computed, observation, self, &observed.stream);
        computed
    }

    async fn send(
        &self,
        context: &Context,
        observation: &Observation,
        observed: &Observed,
        step: &Step,
        fence: u64,
    ) -> Result<(), ClientError> {
        let call = request(step, self, observed, fence);
        context.observer.send(observation, observed.leader(), (self.account.as_str(), self.name.as_str()), &call).await
    }

    fn removal_question(&self, step: &Step) -> Option<Question> {
        Question::of_stream(self, step)
    }

    fn step_name(step: &Step) -> &'static str {
        step.kind()
    }

    fn step_event(&self, step: &Step, published: Option<&StreamStatus>) -> (Reason, String) {
        (object_events::of_step(step, published, self.generation).0, wording::step(self.manifest_kind(), step))
    }

    fn step_result(step: &Step, observed: &Observed) -> Option<String> {
        object_events::switch_note(step, observed)
    }

    fn manifest_kind(&self) -> wording::Kind {
        wording::Kind::of(self)
    }
}

/// The pod that a roll is restarting. No replica switches durability meanwhile.
fn restarting(cluster: &StreamCluster) -> Option<String> {
    let operation = cluster.status.as_ref()?.operation.as_ref()?;
    operation.pod.clone().filter(|_| operation.r#type == ClusterOperationType::Roll)
}

impl Status for StreamStatus {
    fn conditions(&self) -> &[Condition] {
        &self.conditions
    }

    fn shared(&self) -> Cow<'_, StreamStatus> {
        Cow::Borrowed(self)
    }

    fn with_shared(self, shared: StreamStatus) -> Self {
        shared
    }

    fn write_due(&self, new: &Self, since_ms: i64) -> bool {
        status::write_due(self, new, since_ms)
    }
}

#[cfg(test)]
mod tests {
    use headwater_plan::ServerStream;

    use super::*;

    /// The plan for a new manifest, given a stream with many settings that the object `nat` with the UID `old` created.
    fn next_for(metadata: &str, spec: &str, status: &str, is_owned: bool) -> String {
        let parse = |text: &str| {
            let manifest = format!("apiVersion: headwater.dev/v1alpha1\nkind: Stream\n{text}");
            Desired::from_stream(&serde_yaml::from_str(&manifest).unwrap()).unwrap()
        };
        let old = parse(
            "metadata: {name: nat, namespace: default, uid: old}
spec: {subjects: [ad.>, ae.>], maxMsgs: 1000, maxAge: 1h, discard: new, replicas: 3}",
        );
        let server = ServerStream {
            config: old.new_config().unwrap().clone(),
            owner: is_owned.then(|| old.owner.clone()),
            generation: 1,
            created: "2026-01-01T00:00:00Z".to_owned(),
        };
        let desired =
            parse(&format!("metadata: {{namespace: default, {metadata}}}\nspec: {{{spec}}}\nstatus: {{{status}}}"));
        let observed = assemble(&desired.account, &desired.name, &[], StreamView::Present(server), now());
        let planned = plan(&desired, &observed, now());
        lint(&desired, &observed, &planned, now()).unwrap();
        render::plan(&planned)
    }

    #[test]
    fn a_recreated_object_adopts_its_stream_and_keeps_unset_fields() {
        const APPLIED: &str =
            "lastApplied: {configHash: x, time: '2026-01-01T00:00:01Z', created: '2026-01-01T00:00:00Z'}";
        let again = |spec| next_for("name: nat, uid: new", spec, "", true);
        let texts = [
            again(""),
            again("maxMsgs: 5"),
            again("maxMsgs: 5, replicas: 5"),
            again("maxMsgs: 5, updatePolicy: CreateOnly"),
            again("storage: memory"),
            again("adoptionPolicy: Never"),
            // These manage it already.
            next_for("name: nat, uid: old", "replicas: 3, discard: new, maxAge: 1h", "", true),
            next_for("name: nat, uid: new", "replicas: 3, discard: new, maxAge: 1h", APPLIED, true),
            // And these have another name.
            next_for("name: nat2, uid: new", "name: nat", "", true),
            next_for("name: nat2, uid: new", "name: nat", "", false),
        ];
        insta::assert_snapshot!(texts.concat(), @r#"
        do adopt the stream: nothing changes
        do adopt the stream: max_msgs 1000 → 5
        do adopt the stream: max_msgs 1000 → 5
        do adopt the stream: nothing changes
        wait: storage is file and cannot become memory; correct the manifest, or delete the stream to recreate it
        wait: the stream already exists; set adoptionPolicy: IfUnowned to adopt it, or use another name
        do update the stream: subjects ["ad.>","ae.>"] → ["nat"], max_msgs 1000 → -1
        do update the stream: subjects ["ad.>","ae.>"] → ["nat"], max_msgs 1000 → -1
        wait: the stream belongs to default/nat; delete that object, use another name, or set adoptionPolicy: Always
        do adopt the stream: nothing changes
        "#);
    }
}
