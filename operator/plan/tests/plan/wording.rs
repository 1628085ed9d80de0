//! Every wait and refusal says what to do, in the fields of the object's own kind.

use headwater_crds::conditions::find;
use headwater_crds::jetstream::{FieldChange, differences};
use headwater_crds::{ConditionType, Consumer, KeyValue, ReplicaPhase, StreamStatus, crd};
use headwater_plan::consumer::DesiredConsumer;
use headwater_plan::events::object_events;
use headwater_plan::refusal::{self, Class, Failure, Refusal};
use headwater_plan::roll::RollWait;
use headwater_plan::scale::ScaleStep;
use headwater_plan::wording::{self, Kind};
use headwater_plan::{Desired, Step, WaitingOn, plan, status};
use headwater_protocol::api::dead_letters;
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::world::{World, desired_state};

const NO_TAG: &str = "no suitable peers for placement, tags not matched ['ssd']";

fn object<K: DeserializeOwned>(spec: &str) -> K {
    serde_yaml::from_str(&format!("metadata: {{name: c, namespace: n}}\nspec: {{{spec}}}")).unwrap()
}

/// `Status/Reason` of `Ready`, `Reconciling` and `Stalled`.
fn summary(status: &StreamStatus) -> String {
    let one = |kind| {
        let found = find(&status.conditions, kind).unwrap();
        format!("{}/{}", found.status.as_str(), found.reason)
    };
    [ConditionType::Ready, ConditionType::Reconciling, ConditionType::Stalled].map(one).join(" ")
}

/// The match has no wildcard, so that a new variant needs a row.
fn advice(waiting: &WaitingOn) -> &'static str {
    match waiting {
        WaitingOn::Paused => "remove the annotation headwater.dev/paused",
        WaitingOn::StreamUnknown { .. } | WaitingOn::Leader { .. } => "check the nodes",
        WaitingOn::StreamMissing => "change updatePolicy",
        WaitingOn::TooFewNodes { .. } => "lower replicas",
        WaitingOn::AdoptionRefused { .. } => "set adoptionPolicy",
        WaitingOn::ImmutableField { .. } => "correct the manifest",
        WaitingOn::DriftIgnored { .. } => "set updatePolicy: Enforce",
        WaitingOn::Voter { .. } => "start that node",
        WaitingOn::Membership { .. } => "this ends once",
        WaitingOn::Recovery { phase: ReplicaPhase::Failed, .. } => "check that node's log",
        WaitingOn::Recovery { .. } | WaitingOn::Drain { .. } | WaitingOn::Settling { .. } => "no action is needed",
        WaitingOn::TransferTarget { .. } | WaitingOn::PodRestart { .. } => "this continues once",
        WaitingOn::ReplicasChange => "changes once every voter answers",
        WaitingOn::Refused { .. } => "upgrade the nodes",
    }
}

#[test]
fn every_wait_says_what_to_do_without_jetstreams_keys() {
    let (node, why) = (|| "n1".to_owned(), || "timeout".to_owned());
    for waiting in [
        WaitingOn::Paused,
        WaitingOn::StreamUnknown { why: why() },
        WaitingOn::StreamMissing,
        WaitingOn::TooFewNodes { have: 1, need: 3 },
        WaitingOn::AdoptionRefused { owner: None },
        WaitingOn::AdoptionRefused { owner: Some(desired_state("").owner) },
        WaitingOn::ImmutableField { field: "first_seq".into(), server: "1".into(), wanted: "9".into() },
        WaitingOn::DriftIgnored { fields: vec!["max_bytes".into(), "num_replicas".into()] },
        WaitingOn::Leader { why: why() },
        WaitingOn::Voter { node: node(), why: why() },
        WaitingOn::Membership { voters: 1, replicas: 3, learners: 2 },
        WaitingOn::Recovery { node: node(), phase: ReplicaPhase::CatchingUp, why: None },
        WaitingOn::Recovery { node: node(), phase: ReplicaPhase::Failed, why: Some(why()) },
        WaitingOn::Drain { node: node(), persisted: Some(1), barrier: Some(2) },
        WaitingOn::Settling { node: node() },
        WaitingOn::TransferTarget { leader: node() },
        WaitingOn::PodRestart { pod: node() },
        WaitingOn::ReplicasChange,
        WaitingOn::Refused { why: "too old; upgrade the nodes".into() },
    ] {
        for kind in [Kind::Stream, Kind::KeyValue, Kind::ObjectStore, Kind::Consumer] {
            let text = wording::wait(kind, &waiting);
            let expected = match (kind, advice(&waiting)) {
                (Kind::Consumer, "check the nodes") => "this continues once the stream is available",
                (_, advice) => advice,
            };
            assert!(text.contains(expected) && !text.contains('_'), "{kind:?}: {text}");
        }
    }
}

#[test]
fn every_wait_of_a_cluster_says_what_to_do() {
    let (pod, stream, why) = (|| "hw-1".to_owned(), || "S".to_owned(), || "timeout".to_owned());
    let recovery = |phase| RollWait::Recovery { pod: pod(), stream: stream(), phase, why: None, more: 0 };
    for (wait, expected) in [
        (RollWait::Revision, "kube-controller-manager"),
        (RollWait::Paused, "to resume"),
        (RollWait::Manual { pod: pod(), leads: 1 }, "kubectl headwater transfer-leader"),
        (RollWait::Busy { why: "a canary runs for 1m".into() }, "a canary runs for 1m"),
        (RollWait::PodCount { have: 2, want: 3 }, "kubectl describe statefulset"),
        (RollWait::Gone { pod: pod() }, "kubectl describe statefulset"),
        (RollWait::Terminating { pod: pod() }, "finalizers"),
        (RollWait::Broken { pod: pod(), why: why() }, "correct the template"),
        (RollWait::Unready { pod: pod(), why: why() }, "kubectl describe pod"),
        (RollWait::Silent { pod: pod(), why: why() }, "NetworkPolicies"),
        (RollWait::SameBoot { pod: pod() }, "kubectl describe pod"),
        (recovery(ReplicaPhase::CatchingUp), "no action is needed"),
        (recovery(ReplicaPhase::Failed), "check that node's log"),
        (RollWait::Leader { stream: stream() }, "bring back a quorum"),
        (RollWait::Voter { stream: stream(), node: pod(), why: why() }, "check that pod"),
        (RollWait::Members { stream: stream(), learners: vec![pod()] }, "no action is needed"),
        (RollWait::Durability { stream: stream(), node: pod() }, "no action is needed"),
        (RollWait::Risk { pod: pod(), stream: stream(), why: why() }, "continues once"),
    ] {
        let text = wording::roll_waits(std::slice::from_ref(&wait));
        assert!(text.starts_with(&wait.to_string()) && text.contains(expected), "{text}");
    }
    let leader = || RollWait::Leader { stream: stream() };
    let several = wording::roll_waits(&[recovery(ReplicaPhase::CatchingUp), leader(), leader()]);
    assert_eq!((several.matches("bring back").count(), several.contains("no action")), (1, false), "{several}");
    assert!(wording::scale_step(&ScaleStep::Wait { node: None, why: why() }).contains("continues by itself"));
    assert!(wording::scale_refusal("too_few_nodes", "S (5)").contains("raise spec.replicas"));
    assert!(wording::cluster_message("NodesMissing", "2 of 3").starts_with("2 of 3; if this lasts"));
}

#[test]
fn every_setting_is_named_by_a_field_of_the_kinds_crd() {
    let crds = crd::all();
    let has_field = |kind: Kind, field: &str| {
        let found = crds.iter().find(|crd| crd.spec.names.kind == format!("{kind:?}")).unwrap();
        let root = found.spec.versions[0].schema.as_ref().unwrap().open_api_v3_schema.as_ref().unwrap();
        root.properties.as_ref().unwrap()["spec"].properties.as_ref().unwrap().contains_key(field)
    };
    let all = desired_state(
        "description: d, storage: memory, retention: interest, replicas: 3, maxMsgs: 1, maxBytes: 1, maxMsgSize: 1, \
         maxMsgsPerSubject: 1, maxConsumers: 1, maxReplayBytes: 1Mi, maxAge: 1m, discard: new, discardPerSubject: true, \
         denyDelete: true, allowDirect: true, placement: {tags: [a]}, firstSequence: 9, subjectTransform: {dest: 'a.>'}, \
         republish: {destination: 'b.>'}, subjectDeleteMarkerTtl: 1m, sources: [{name: A}], syncMode: interval, \
         syncInterval: 1s, linearizableReads: true, deadLettersFrom: [A], deadLetterMaxHeldBytes: 1Mi",
    );
    let mut changes = differences(&json!({}), all.new_config().unwrap());
    changes.retain(|change| !headwater_crds::jetstream::is_bookkeeping(&change.field));
    assert!(changes.len() > 20, "{changes:?}");
    let others = ["deny_purge", "allow_msg_counter", "allow_msg_schedules", "mirror", "mirror_direct"];
    for key in changes.iter().map(|change| change.field.as_str()).chain(others) {
        let of_stream = Kind::Stream.field(key);
        assert!(has_field(Kind::Stream, &of_stream), "{key}: {of_stream}");
        for kind in [Kind::KeyValue, Kind::ObjectStore] {
            let field = kind.field(key);
            let is_foreign = field == format!("its stream's {of_stream}") && !has_field(kind, &of_stream);
            assert!(is_foreign || has_field(kind, &field), "{kind:?}, {key}: {field}");
        }
    }
    for spec in crate::kinds::SPECS {
        let config = DesiredConsumer::new(&object(&format!("streamName: S, {spec}"))).unwrap().new_config();
        for key in config.as_object().unwrap().keys().filter(|key| *key != "name") {
            assert!(has_field(Kind::Consumer, &Kind::Consumer.field(key)), "{key}");
        }
    }
}

#[test]
fn changes_have_the_fields_and_values_of_the_manifest() {
    let bucket = |spec| Desired::from_bucket(&object::<KeyValue>(spec)).unwrap();
    let (old, new) = (bucket(""), bucket("history: 5, ttl: 1m, maxValueSize: 9"));
    let changes = differences(old.new_config().unwrap(), new.new_config().unwrap());
    let update = Step::UpdateStream { config: json!({}), changes, generation: 1 };
    let expected = "update the bucket: maxValueSize -1 → 9, history 1 → 5, ttl 0s → 1m";
    assert!(wording::step(Kind::of(&new), &update).starts_with(expected), "{}", wording::step(Kind::of(&new), &update));
    assert!(!wording::step(Kind::of(&new), &update).contains("duplicateWindow"));
    let policy = FieldChange { field: "deliver_policy".into(), from: json!("all"), to: json!("last_per_subject") };
    assert_eq!(Kind::Consumer.changes(&[policy]), "deliverPolicy all → lastPerSubject");
    let fixed = WaitingOn::ImmutableField {
        field: "idle_heartbeat".into(),
        server: "null".into(),
        wanted: "5000000000".into(),
    };
    assert!(wording::wait(Kind::Consumer, &fixed).starts_with("heartbeatInterval is unset and cannot become 5s;"));
    let invalid = DesiredConsumer::new(&object::<Consumer>("streamName: S, heartbeatInterval: 1s")).unwrap_err();
    assert!(invalid.to_string().contains("heartbeatInterval requires a push"), "{invalid}");
}

fn refusal(kind: Kind, class: Class, code: &str, message: &str, full: &[String]) -> Refusal {
    let step = Step::CreateStream { config: json!({"num_replicas": 3}) };
    Refusal::new(kind, &step, Failure { class, code, message, full })
}

#[test]
fn every_refusal_has_a_reason_and_advice() {
    use Class::{Credentials, Terminal, Transient};
    const NEVER: i64 = i64::MAX;
    let fence = "fence 7 is held by dev-1 for another 900 ms";
    let unlisted = dead_letters::not_listed("DEAD", "S");
    let unknown = "metadata key \"headwater.order_key\" is not known: consumers have no settings of that kind";
    let mut unused: Vec<&str> = refusal::reasons().collect();
    for (class, code, message, reason, stalls_at, expected) in [
        (Transient, "no_peers", NO_TAG, "PlacementUnsatisfiable", 10_000, "fewer than 3 nodes match placement.tags"),
        (Transient, "no_peers", "no suitable peers for placement", "TooFewNodes", NEVER, "lower replicas"),
        (Transient, "fence_held", fence, "FenceHeld", 360_000, ": dev-1 holds the cluster's fence"),
        (Terminal, "10027", "maximum number of streams reached", "Refused", 0, "maxStreams"),
        (Terminal, "10026", "maximum consumers limit reached", "Refused", 0, "maxConsumers"),
        (Terminal, "10047", "insufficient storage resources available", "Refused", 0, "maxStorage"),
        (Terminal, "10028", "insufficient memory resources available", "Refused", 0, "maxMemory"),
        (Terminal, "10028", "a node is near its memory limit", "Refused", 0, "resources"),
        (Transient, "10023", "a node is near its memory limit", "InsufficientMemory", 60_000, "resources"),
        (Transient, "10039", "JetStream not enabled for account", "JetStreamDisabled", 0, "jetstream: true"),
        (Credentials, "unauthorized", "wrong token", "Refused", 0, "Secret"),
        (Transient, "no_leader", "the catalog has no leader", "NoLeader", NEVER, "keeps retrying"),
        (Transient, "busy", "n2 is switching", "Retrying", NEVER, "keeps retrying"),
        (Transient, "", "connection refused", "Retrying", NEVER, "keeps retrying"),
        (Terminal, "10012", unlisted.as_str(), "DeadLettersNotAllowed", 10_000, "to its deadLettersFrom (10012)"),
        (Terminal, "10012", unknown, "Refused", 0, "orderKey needs format level 4"),
        (Terminal, "10065", "subjects overlap", "Refused", 0, "(10065); correct the manifest"),
    ] {
        let found = refusal(Kind::Stream, class, code, message, &[]);
        assert!(found.reason == reason && found.message.contains(expected), "{found:?}");
        assert_eq!(found.stalls(stalls_at, &[]), stalls_at != NEVER, "{found:?}");
        assert!(stalls_at == 0 || !found.stalls(stalls_at - 1, &[]), "{found:?}");
        assert!(refusal::reasons().any(|known| known == reason), "{reason}");
        unused.retain(|known| *known != reason);
    }
    assert!(unused.is_empty(), "{unused:?}");
    let full = ["the volume of n1 is full".to_owned()];
    let blames_volume = |code| refusal(Kind::Stream, Terminal, code, "", &full).message.contains(&full[0]);
    assert!(blames_volume("10047") && !blames_volume("10065"));
}

#[test]
fn the_servers_terms_become_fields_and_the_users_text_stays() {
    for (kind, said, expected) in [
        (
            Kind::Stream,
            "duplicates window can not be larger then max age",
            "duplicateWindow can not be larger then maxAge",
        ),
        (Kind::KeyValue, "max age needs to be >= 100ms", "ttl needs"),
        (Kind::KeyValue, "subject_delete_marker_ttl needs format level 3", "limitMarkerTtl needs"),
        (Kind::Stream, "metadata key \"headwater.max_replay_bytes\" is not known; there are", "maxReplayBytes needs"),
        (Kind::Stream, "headwater.max_replay_bytes needs format level 4", "or remove maxReplayBytes"),
        (Kind::KeyValue, "headwater.linearizable_reads needs format level 4", "or remove linearizableReads"),
        (Kind::Stream, "headwater.dead_letters_from forms a cycle", "deadLettersFrom forms a cycle"),
        (Kind::KeyValue, "max_msgs_per_subject must be set", "history must"),
        (Kind::Stream, "names no remote in --remotes-file", "spec.remotes"),
        (Kind::Stream, "subject \"max_bytes\" overlaps: $G/max_age", "subject \"max_bytes\" overlaps: $G/max_age"),
        (Kind::Consumer, "consumer max ack pending exceeds system limit of 5", "consumer maxAckPending exceeds"),
    ] {
        let message = refusal(kind, Class::Terminal, "10052", said, &[]).message;
        assert!(message.contains(expected), "{message}");
    }
}

#[test]
fn an_unsatisfiable_placement_stalls_and_leaves_a_serving_stream_ready() {
    const REASON: &str = "PlacementUnsatisfiable";
    let refused = |world: &World, spec: &str, lasted_ms: i64, previous: Option<&StreamStatus>| {
        let (wanted, seen) = (desired_state(spec), world.observe());
        let step = plan(&wanted, &seen, world.now()).step.unwrap();
        let failure = Failure { class: Class::Transient, code: "no_peers", message: NO_TAG, full: &[] };
        let refusal = Refusal::new(Kind::Stream, &step, failure);
        let published = previous.map_or(&[][..], |status| &status.conditions);
        let mut status = status::report(&wanted, &seen, &refusal.plan(&step), previous, world.now());
        refusal.show(&mut status, refusal.stalls(lasted_ms, published), published, world.now());
        status
    };
    let (mut empty, tagged) = (World::empty(3), "placement: {tags: [ssd]}");
    let early = refused(&empty, tagged, 0, None);
    assert_eq!(summary(&early), format!("False/{REASON} True/{REASON} False/NotStalled"));
    let stalled = refused(&empty, tagged, 10_000, Some(&early));
    assert_eq!(summary(&stalled), format!("False/{REASON} False/{REASON} True/{REASON}"));
    empty.now_ms += 60_000;
    assert_eq!(refused(&empty, tagged, 0, Some(&stalled)), stalled, "another operator continues the stall");

    let (wanted, world) = (desired_state(""), World::with(&desired_state(""), 3));
    let before = status::report(&wanted, &world.observe(), &Default::default(), None, world.now());
    let edited = refused(&world, tagged, 10_000, Some(&before));
    assert_eq!(summary(&edited), format!("True/Available False/{REASON} True/{REASON}"));
    let resized = refused(&world, "replicas: 3", 10_000, Some(&before));
    assert_eq!(summary(&resized), format!("True/{REASON} False/{REASON} True/{REASON}"));
}

#[test]
fn a_durability_change_is_told_without_generations() {
    let mut world = World::with(&desired_state("replicas: 3"), 3);
    let wanted = desired_state("replicas: 3, syncMode: interval, syncInterval: 1s");
    let mut events = Vec::new();
    for _ in 0..20 {
        let seen = world.observe();
        let next = plan(&wanted, &seen, world.now());
        for condition in status::report(&wanted, &seen, &next, None, world.now()).conditions {
            assert!(!condition.message.contains("generation") && !condition.message.contains('+'), "{condition:?}");
        }
        if let Some(step) = next.step.as_ref().filter(|step| object_events::is_notable(step)) {
            events.push(
                object_events::switch_note(step, &seen).unwrap_or_else(|| object_events::of_step(step, None, 1).1),
            );
        }
        world.take(&wanted, &seen, &next).unwrap();
        world.pass(0, 100);
    }
    assert_eq!(
        events,
        [
            "update the stream: syncInterval unset → 1s, syncMode always → interval",
            "n2 now uses syncMode interval at 1s (1 of 3)",
            "n3 now uses syncMode interval at 1s (2 of 3)",
            "transfer leadership from n1 to n2",
            "n1 now uses syncMode interval at 1s (3 of 3)",
        ]
    );
}

#[test]
fn subjects_that_capture_the_servers_own_are_refused_with_their_field() {
    for said in [
        "capturing all subjects requires no-ack to be true",
        "subjects that overlap with jetstream api require no-ack to be true",
        "subjects that overlap with system api require no-ack to be true",
    ] {
        let found = refusal(Kind::Stream, Class::Terminal, "10052", said, &[]);
        assert!(found.is_rejection() && found.message.contains("narrow spec.subjects"), "{found:?}");
    }
}
