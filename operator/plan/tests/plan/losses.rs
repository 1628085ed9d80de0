//! What `DataLost` says of a restored stream, and the annotation that acknowledges a loss.

use headwater_crds::conditions::find;
use headwater_crds::{ACKNOWLEDGE_LOSS_ANNOTATION, ConditionType, StreamStatus};
use headwater_plan::events::Reason;
use headwater_plan::events::object_events::between;
use headwater_plan::wire::{Loss, LossKind};
use headwater_plan::{Desired, plan, status};

use crate::world::{World, desired_state, manifest};

const SPEC: &str = "replicas: 3";
const FIRST: &str = "2026-02-02T00:00:00.5Z";
const SECOND: &str = "2026-02-03T00:00:00Z";

struct Object {
    world: World,
    status: Option<StreamStatus>,
    annotation: Option<&'static str>,
}

impl Object {
    fn new() -> Self {
        let mut object = Self { world: World::with(&desired_state(SPEC), 3), status: None, annotation: None };
        assert_eq!(object.loss(), None);
        object
    }

    fn desired(&self) -> Desired {
        let mut stream = manifest(SPEC);
        stream.metadata.annotations =
            self.annotation.map(|it| [(ACKNOWLEDGE_LOSS_ANNOTATION.into(), it.into())].into());
        Desired::from_stream(&stream).unwrap()
    }

    /// The nodes that are to accept a loss, and up to which time.
    fn acceptances(&self) -> Vec<String> {
        let losses = status::acknowledged_losses(&self.desired(), &self.world.observe());
        losses.into_iter().map(|(node, until)| format!("{node} {until}")).collect()
    }

    /// Reconciles, and returns the message of `DataLost`.
    fn loss(&mut self) -> Option<String> {
        let (desired, observed, now) = (self.desired(), self.world.observe(), self.world.now());
        let status = status::report(&desired, &observed, &plan(&desired, &observed, now), self.status.as_ref(), now);
        find(&self.status.insert(status).conditions, ConditionType::DataLost).map(|lost| lost.message.clone())
    }

    fn replace_stream(&mut self, created: &str) {
        created.clone_into(&mut self.world.stream.as_mut().unwrap().created);
    }

    fn report(&mut self, kind: LossKind, since: &str) {
        let (since, why) = (since.to_owned(), "a majority stopped".to_owned());
        self.world.node("n1").losses.push(Loss { kind, first_seq: 7, last_seq: 7, messages: 0, since, why });
    }
}

#[test]
fn a_restored_stream_names_its_backup_even_after_its_metadata_has_changed() {
    let mut object = Object::new();
    object.replace_stream(FIRST);
    object.world.set_metadata("_nats.headwater.restore", "uid");
    object.world.set_metadata("_nats.headwater.restored_from", "nightly-7 2026-02-01T03:00:00Z");
    let expected = format!(
        "the stream was restored from backup nightly-7, taken at 2026-02-01T03:00:00Z; any messages that it took after \
         that are lost; to acknowledge this, annotate the object with headwater.dev/acknowledge-loss={FIRST}"
    );
    assert_eq!(object.loss().unwrap(), expected);
    object.world.set_metadata("_nats.headwater.restored_from", "");
    assert_eq!(object.loss().unwrap(), expected);
}

#[test]
fn an_acknowledgement_covers_the_losses_up_to_its_time_and_no_later_one() {
    let mut object = Object::new();
    object.replace_stream(FIRST);
    assert!(object.loss().unwrap().ends_with(FIRST));
    object.annotation = Some("2026-02-02T00:00:00Z");
    assert!(object.loss().is_some(), "half a second too early");
    object.annotation = Some(FIRST);
    object.world.node("n3").up = false;
    assert_eq!([object.loss(), object.loss()], [None, None]);
    object.replace_stream(SECOND);
    assert!(object.loss().unwrap().ends_with(SECOND));
}

#[test]
fn what_the_replicas_report_outlasts_the_acknowledgement_of_a_replacement() {
    let mut object = Object::new();
    object.replace_stream(FIRST);
    object.loss().unwrap();
    object.report(LossKind::Unsynced, SECOND);
    let both = object.loss().unwrap();
    assert!(both.contains("was replaced") && both.contains("; since then: n1: ") && both.ends_with(FIRST), "{both}");
    assert_eq!(object.loss().unwrap(), both);
    object.annotation = Some("2999-01-01T00:00:00Z");
    assert!(object.loss().unwrap().starts_with("n1: "));
}

#[test]
fn each_deletion_gets_one_event() {
    let mut object = Object::new();
    let mut events = Vec::new();
    let mut stream = object.world.stream.clone().unwrap();
    for created in [None, Some(FIRST), Some(FIRST), None, Some(SECOND)] {
        created.unwrap_or_default().clone_into(&mut stream.created);
        object.world.stream = created.map(|_| stream.clone());
        let before = object.status.clone().unwrap();
        object.loss().unwrap();
        let found = between(&before, object.status.as_ref().unwrap());
        events.push(found.iter().filter(|(reason, _)| *reason == Reason::DataLost).count());
    }
    assert_eq!(events, [1, 0, 0, 1, 0]);
}

#[test]
fn an_acknowledgement_hides_neither_damage_nor_a_missing_stream() {
    let mut object = Object::new();
    object.annotation = Some("2999-01-01T00:00:00Z");
    object.report(LossKind::Damaged, FIRST);
    assert_eq!(object.loss().unwrap(), "n1: message 7 cannot be read: a majority stopped");
    assert!(object.acceptances().is_empty());
    object.world.node("n1").losses.clear();
    (object.world.stream, object.world.leader) = (None, None);
    assert!(object.loss().unwrap().ends_with("is gone from the server; its messages are lost"));
}

#[test]
fn an_acknowledgement_that_is_no_time_is_pointed_out_once() {
    let mut object = Object::new();
    object.replace_stream(FIRST);
    object.annotation = Some("true");
    object.loss().unwrap();
    assert_eq!(object.loss().unwrap().matches("is not an RFC 3339 time").count(), 1);
}

#[test]
fn the_nodes_accept_the_unsynced_losses_that_their_streams_owner_acknowledges() {
    let mut object = Object::new();
    object.report(LossKind::Unsynced, FIRST);
    object.report(LossKind::Unsynced, SECOND);
    assert!(object.acceptances().is_empty());
    assert!(object.loss().unwrap().ends_with(&format!("acknowledge-loss={SECOND}")));
    object.annotation = Some("2026-02-02T12:00:00Z");
    assert_eq!(object.acceptances(), [format!("n1 {FIRST}")]);
    object.annotation = Some("2999-01-01T00:00:00Z");
    assert_eq!(object.acceptances(), [format!("n1 {SECOND}")]);
    assert!(object.loss().unwrap().contains("the nodes have not taken"));
    let mut paused = object.desired();
    paused.paused = true;
    assert!(status::acknowledged_losses(&paused, &object.world.observe()).is_empty());
    object.world.set_owner(None);
    assert!(object.acceptances().is_empty());
    assert!(object.loss().unwrap().contains("only an object that manages the stream"));
}
