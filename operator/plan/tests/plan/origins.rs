//! Mirrors and sources converge, and a manifest removes only what it declared. The node's own rules judge each update.

use headwater_crds::{KeyValue, Stream, StreamStatus};
use headwater_plan::wire::{OriginReport, ReplicaDetails};
use headwater_plan::{Desired, Now, Plan, WaitingOn, lint, plan, status};
use headwater_protocol::api::stream_config::StreamConfig;
use headwater_protocol::api::stream_rules::{Context, validate_stream_config, validate_stream_update};
use serde_json::{Value, json};

use crate::world::{World, manifest};

const NODE: Context = Context { clustered: true, nodes: 3, pedantic: false };
const MIRROR: &str = "mirror: {name: A, remote: east}, mirrorDirect: true";
const SOURCES: &str = "sources: [{name: A, filterSubject: a.>}, {name: B, subjectTransforms: [{dest: b.>}]}]";

fn stream(spec: &str) -> Stream {
    let mut stream = manifest("");
    let name = stream.spec.name.take().unwrap();
    stream.spec = serde_yaml::from_str(&format!("{{name: {name}, {spec}}}")).unwrap();
    stream
}

fn desired_state(spec: &str) -> Desired {
    Desired::from_stream(&stream(spec)).unwrap()
}

fn config(world: &mut World) -> &mut Value {
    &mut world.stream.as_mut().unwrap().config
}

fn typed(world: &mut World) -> StreamConfig {
    serde_json::from_value(config(world).clone()).unwrap()
}

fn next(world: &World, spec: &str) -> Plan {
    plan(&desired_state(spec), &world.observe(), world.now())
}

fn created(spec: &str) -> World {
    let mut world = World::with(&desired_state(spec), 3);
    *config(&mut world) = json!(validate_stream_config(typed(&mut world), &NODE).unwrap());
    assert_eq!(next(&world, spec), Plan::default(), "{spec}");
    world
}

fn unowned(spec: &str) -> World {
    let mut world = created(spec);
    world.set_owner(None);
    world
}

/// Takes one step, after which nothing may be left to do.
fn apply(world: &mut World, spec: &str) -> StreamConfig {
    let (before, seen, planned) = (typed(world), world.observe(), next(world, spec));
    lint(&desired_state(spec), &seen, &planned, world.now()).unwrap();
    world.take(&desired_state(spec), &seen, &planned).unwrap();
    *config(world) = json!(validate_stream_update(&before, typed(world), &NODE).unwrap());
    assert_eq!(next(world, spec), Plan::default(), "{spec}");
    typed(world)
}

#[test]
fn removing_a_declared_mirror_promotes_the_stream() {
    for promoted in ["subjects: [a]", "subjects: [a], sources: [{name: B}]"] {
        let mut adopted = unowned(MIRROR);
        assert_eq!(apply(&mut adopted, MIRROR).mirror.unwrap().external.unwrap().api, "$JS.east.API");
        for mut world in [created(MIRROR), adopted] {
            let pruned = desired_state("").config_for(world.stream.as_ref().unwrap(), false);
            assert!(pruned["mirror"].is_object());
            let stored = apply(&mut world, promoted);
            assert_eq!((stored.mirror, stored.mirror_direct, stored.subjects.len()), (None, false, 1));
        }
    }
}

#[test]
fn a_manifest_keeps_the_origins_that_it_never_named() {
    let mut edited = created("");
    config(&mut edited)["sources"] = json!([{"name": "A"}]);
    for mut world in [unowned(MIRROR), unowned(SOURCES), edited] {
        let before = typed(&mut world);
        for (spec, max_msgs) in [("maxMsgs: 5", 5), ("maxMsgs: 6", 6)] {
            let after = apply(&mut world, spec);
            assert_eq!(after, StreamConfig { max_msgs, metadata: after.metadata.clone(), ..before.clone() });
        }
    }
}

#[test]
fn a_recreated_object_does_not_inherit_what_its_predecessor_declared() {
    let mut world = created(SOURCES);
    world.stream.as_mut().unwrap().owner.as_mut().unwrap().uid = "earlier".into();
    apply(&mut world, "updatePolicy: CreateOnly");
    assert_eq!(apply(&mut world, "maxMsgs: 5").sources.len(), 2);
}

#[test]
fn sources_are_changed_and_removed() {
    let mut world = created(SOURCES);
    assert_eq!(apply(&mut world, "sources: [{name: C}]").sources[0].name, "C");
    assert_eq!(apply(&mut world, "").sources, []);
    assert_eq!(apply(&mut unowned(SOURCES), "sources: []").sources, []);
}

#[test]
fn spelling_is_not_drift() {
    let mut world = created("sources: [{name: A, remote: r}, {name: B, optStartTime: '2030-01-01T01:00:00+01:00'}]");
    let same = "sources: [{name: B, optStartTime: '2030-01-01T00:00:00Z'}, {name: A, externalApiPrefix: $JS.r.API}]";
    assert_eq!(next(&world, same), Plan::default());
    config(&mut world)["metadata"].as_object_mut().unwrap().remove(headwater_crds::jetstream::META_DECLARED).unwrap();
    assert_eq!(next(&world, &format!("{same}, updatePolicy: ObserveOnly")), Plan::default());
}

#[test]
fn a_mirror_is_neither_added_nor_changed() {
    for before in ["", "mirror: {name: B}"] {
        let planned = next(&created(before), MIRROR);
        assert!(matches!(planned.stalled(), Some(WaitingOn::ImmutableField { field, .. }) if field == "mirror"));
    }
}

#[test]
fn buckets_name_their_origins_as_the_sdks_do() {
    let bucket = |spec: &str| {
        let bucket: KeyValue = serde_yaml::from_str(&format!("metadata: {{name: b}}\nspec: {{{spec}}}")).unwrap();
        Desired::from_bucket(&bucket).unwrap()
    };
    let expected = json!([
        {"name": "KV_a", "subject_transforms": [{"src": "$KV.a.>", "dest": "$KV.b.>"}]},
        {"name": "KV_b", "external": {"api": "$JS.r.API", "deliver": ""}},
    ]);
    assert_eq!(bucket("sources: [{name: a}, {name: KV_b, remote: r}]").new_config().unwrap()["sources"], expected);

    let mut server = unowned("").stream.unwrap();
    server.config = bucket("mirror: {name: a}").new_config().unwrap().clone();
    let adopted = bucket("").config_for(&server, true);
    assert_eq!((&adopted["mirror"], &adopted["subjects"]), (&json!({"name": "KV_a"}), &json!([])));
}

#[test]
fn invalid_origins_name_their_field() {
    for (spec, field) in [
        ("mirror: {name: A}, subjects: [a]", "mirror"),
        ("mirrorDirect: true", "mirrorDirect"),
        ("mirror: {name: a.b}", "mirror.name"),
        ("mirror: {name: ORDERS}", "mirror.name"),
        ("mirror: {name: A, remote: import}", "mirror.remote"),
        ("mirror: {name: A, externalApiPrefix: other}", "mirror.externalApiPrefix"),
        ("mirror: {name: A}, subjectDeleteMarkerTtl: 1s", "subjectDeleteMarkerTtl"),
        ("sources: [{name: A, optStartSeq: -1}]", "sources[0].optStartSeq"),
        ("sources: [{name: A, optStartTime: noon}]", "sources[0].optStartTime"),
        ("sources: [{name: A, filterSubject: a.>.b}]", "sources[0].filterSubject"),
        ("sources: [{name: A, subjectTransforms: [{source: a, dest: b.$2}]}]", "sources[0].subjectTransforms[0].dest"),
    ] {
        assert_eq!(Desired::from_stream(&stream(spec)).unwrap_err().0[0].field, format!("spec.{field}"));
    }
}

#[test]
fn an_error_is_reported_at_once_and_lag_at_intervals() {
    let reported = |lag, error: Option<&str>| {
        let mirror = OriginReport { name: "A".into(), remote: None, lag: Some(lag), error: error.map(Into::into) };
        let mut status = StreamStatus { leader: Some("n1".into()), ..StreamStatus::default() };
        status::add_details(&mut status, |_| {
            Some(ReplicaDetails { mirror: Some(mirror.clone()), ..Default::default() })
        });
        status
    };
    let (behind, failing) = (reported(500, None), reported(500, Some("stream not found")));
    assert!(status::write_due(&behind, &failing, 0));
    assert!(!status::write_due(&behind, &reported(600, None), 60_000));
    assert!(!status::write_due(&behind, &reported(0, None), 0));
    assert!(status::write_due(&behind, &reported(0, None), 60_000));
    assert_eq!(status::copy_warning(&behind, &[], Now::default()), None);
    let warning = status::copy_warning(&failing, &[], Now::default()).unwrap();
    assert_eq!(warning.message, "cannot copy from A: stream not found; check spec.mirror and that origin");
}

#[test]
fn a_failing_source_names_the_field_to_check() {
    let failing = |name: &str| json!({"name": name, "error": "stream not found"});
    let status: StreamStatus = serde_json::from_value(json!({"sources": [failing("A"), failing("B")]})).unwrap();
    assert_eq!(
        status::copy_warning(&status, &[], Now::default()).unwrap().message,
        "cannot copy from A: stream not found; check spec.sources and that origin; see status.sources for more"
    );
}
