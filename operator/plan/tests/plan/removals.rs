//! Edits that remove messages.

use headwater_crds::conditions::find;
use headwater_crds::{CONFIRM_REMOVAL_ANNOTATION, ConditionType, DeletionPolicy, StreamCluster};
use headwater_plan::consumer::wire::ConsumerReport;
use headwater_plan::consumer::{self, DesiredConsumer, ObservedConsumer};
use headwater_plan::removal::{Answer, Question, Verdict, dropped_origins};
use headwater_plan::wire::removal::{Accuracy, Removal};
use headwater_plan::{Desired, Now, lint, plan, status};
use headwater_protocol::api::consumer_rules::validate_consumer_config;
use headwater_protocol::api::stream_config::StreamConfig;
use serde_json::json;

use crate::world::{Script, World, desired_state, manifest};

const LOOSE: &str = "replicas: 3, maxMsgs: 100, maxAge: 1h";
const TIGHT: &str = "replicas: 3, maxMsgs: 10, maxAge: 30m";

fn counted(removed: u64) -> Answer {
    Answer::Counted(Removal { messages: 50, removed, accuracy: Accuracy::Exact })
}

fn guarded(spec: &str, annotation: Option<&str>) -> Desired {
    let cluster = "metadata: {name: hw}\nspec: {streamPolicy: {confirmRemovals: true}}";
    let mut stream = manifest(spec);
    stream.metadata.annotations = annotation.map(|value| [(CONFIRM_REMOVAL_ANNOTATION.into(), value.into())].into());
    let mut desired = Desired::from_stream(&stream).unwrap();
    desired.follow_policy(&serde_yaml::from_str::<StreamCluster>(cluster).unwrap());
    desired
}

fn question(from: &str, to: &Desired) -> Option<Question> {
    let world = World::with(&desired_state(from), 3);
    Question::of_stream(to, &plan(to, &world.observe(), world.now()).step.unwrap())
}

#[test]
fn only_an_edit_that_keeps_less_is_counted() {
    for (from, to, is_counted) in [
        ("", "retention: interest", true),
        ("retention: interest", "", false),
        ("", "maxBytes: 1Mi", true),
        ("maxBytes: 1Mi", "maxBytes: -1", false),
        ("maxAge: 1h", "maxAge: 10m", true),
        ("maxAge: 1h", "maxAge: 2h, description: longer", false),
        ("maxMsgsPerSubject: 5", "maxMsgsPerSubject: 1", true),
        ("maxMsgs: 5, discard: new", "maxMsgs: 5", true),
        ("maxMsgs: 5", "maxMsgs: 5, discard: new, maxMsgSize: 10", false),
    ] {
        assert_eq!(question(from, &desired_state(to)).is_some(), is_counted, "from {from} to {to}");
    }
}

/// What the stream's leader is asked about an edit of the consumer `c`.
fn consumer_query(from: &str, to: &str) -> Option<String> {
    let desired = |spec: &str| {
        let manifest = format!("metadata: {{name: c, namespace: n}}\nspec: {{streamName: S, {spec}}}");
        DesiredConsumer::new(&serde_yaml::from_str(&manifest).unwrap()).unwrap()
    };
    let (from, to) = (desired(from), desired(to));
    let config = serde_json::from_value(from.new_config()).unwrap();
    let stream = StreamConfig { num_replicas: 3, ..StreamConfig::default() };
    let config = json!(validate_consumer_config(config, &stream, true).unwrap());
    let report = ConsumerReport { config, owner: Some(from.object.owner), ..ConsumerReport::default() };
    let planned = consumer::plan(&to, &ObservedConsumer::present("", report), Now::from_unix_ms(0));
    let step = planned.step.as_ref().unwrap_or_else(|| panic!("{planned:?}"));
    Some(Question::of_consumer(&to, step)?.query().pop()?.1)
}

#[test]
fn only_a_consumers_filters_and_inactive_threshold_are_counted() {
    let (filtered, deleted) = (Some(r#"{"c":["a"]}"#), Some(r#"{"c":null}"#));
    for (from, to, asked) in [
        ("", "filterSubject: a", filtered),
        ("filterSubjects: [a, b]", "filterSubjects: [a], description: d, maxRequestMaxBytes: 9", filtered),
        ("filterSubject: a", "", None),
        ("", "inactiveThreshold: 1m, filterSubject: a", deleted),
        ("inactiveThreshold: 1m", "inactiveThreshold: 1h", None),
        ("", "maxRequestMaxBytes: 9", None),
        ("", "maxRequestBatch: 9, maxRequestExpires: 1s, maxAckPending: 9, maxDeliver: 9, ackWait: 1s", None),
        ("", "backoff: [1s], sampleFreq: '1', headersOnly: true, pauseUntil: '2030-01-02T15:04:05Z'", None),
        ("", "metadata: {max_bytes: '1'}, orderKey: {}, deadLetterStream: DEAD", None),
        ("", "priorityPolicy: pinned_client, priorityGroups: [g], pinnedTtl: 1s", None),
        ("deliverSubject: a", "deliverSubject: b, deliverGroup: g, rateLimitBps: 9", None),
    ] {
        assert_eq!(consumer_query(from, to).as_deref(), asked, "from {from} to {to}");
    }
}

#[test]
fn an_edit_that_removes_messages_needs_its_own_confirmation_where_the_cluster_asks_for_one() {
    let verdict = |desired: &Desired, answer| question(LOOSE, desired).unwrap().verdict(desired, &answer);
    let (plain, unconfirmed) = (desired_state(TIGHT), guarded(TIGHT, None));
    assert_eq!(verdict(&plain, counted(40)), Verdict::Take);
    assert_eq!(verdict(&plain, Answer::Failed("no leader".to_owned())), Verdict::Take);
    assert_eq!(verdict(&unconfirmed, counted(0)), Verdict::Take);
    let Verdict::Withhold(why) = verdict(&unconfirmed, counted(40)) else { panic!("it is taken") };
    assert!(why.starts_with("the edit removes 40 of 50 messages"), "{why}");
    assert!(why.ends_with(r#"headwater.dev/confirm-removal: "maxAge=30m,maxMsgs=10""#), "{why}");
    assert_eq!(verdict(&guarded(TIGHT, Some("maxAge=30m,maxMsgs=10")), counted(40)), Verdict::Take);
    assert!(matches!(verdict(&guarded(TIGHT, Some("maxAge=30m,maxMsgs=100")), counted(40)), Verdict::Withhold(_)));
    assert!(matches!(verdict(&unconfirmed, Answer::Unsupported), Verdict::Withhold(_)));
    assert!(matches!(verdict(&unconfirmed, Answer::Failed("no leader".to_owned())), Verdict::Wait(_)));
}

#[test]
fn a_deletion_removes_everything_and_needs_no_annotation() {
    let mut deleting = guarded(LOOSE, None);
    (deleting.deleting, deleting.deletion) = (true, DeletionPolicy::Delete);
    let question = question(LOOSE, &deleting).unwrap();
    assert_eq!(question.effect(&counted(0)).unwrap(), "removes 50 of 50 messages");
    assert_eq!(question.effect(&Answer::Counted(Removal::everything(0))), None);
    assert_eq!(question.verdict(&deleting, &counted(0)), Verdict::Take);
}

#[test]
fn a_withheld_edit_stalls_its_object_after_an_earlier_change_is_complete() {
    let weaker = desired_state(&format!("{LOOSE}, syncMode: noWait"));
    let mut script = Script::new(World::with(&desired_state(LOOSE), 3), weaker);
    script.rounds(3);
    script.desired_state = guarded(TIGHT, None);
    script.desired_state.withhold("confirm it".to_owned());
    for _ in 0..10 {
        script.round();
        script.world.pass(10, 100);
    }
    let (desired, observed, now) = (&script.desired_state, script.world.observe(), script.world.now());
    assert_eq!(script.world.stream.as_ref().unwrap().config["max_msgs"], 100);
    assert!(observed.voters().all(|voter| voter.effective == observed.promise()));
    let planned = plan(desired, &observed, now);
    lint(desired, &observed, &planned, now).unwrap();
    let status = status::report(desired, &observed, &planned, None, now);
    for (kind, holds) in [
        (ConditionType::Stalled, "True"),
        (ConditionType::ConfigSynced, "False"),
        (ConditionType::DurabilityInSync, "False"),
    ] {
        let found = find(&status.conditions, kind).unwrap();
        assert_eq!(
            (found.status.as_str(), &*found.reason, &*found.message),
            (holds, "RemovalNotConfirmed", "confirm it")
        );
    }
}

#[test]
fn a_step_drops_the_local_origins_that_it_does_not_keep() {
    let external = json!({"name": "FAR", "external": {"api": "$JS.hub.API"}});
    let config = json!({"mirror": {"name": "M"}, "sources": [{"name": "A"}, {"name": "B"}, external]});
    let world = World::with(&desired_state("replicas: 3, sources: [{name: A}, {name: B}]"), 3);
    let step = |to: &str| plan(&desired_state(to), &world.observe(), world.now()).step.unwrap();
    assert_eq!(dropped_origins(&config, &step("replicas: 3, sources: [{name: B}]")), ["A", "M"].into());
}
