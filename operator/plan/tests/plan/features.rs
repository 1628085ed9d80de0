//! Optional stream features converge. The node's own rules complete or reject each configuration that is sent.

use headwater_plan::lint::Rule;
use headwater_plan::{Desired, Plan, Step, WaitingOn, lint, plan};
use headwater_protocol::api::stream_config::StreamConfig;
use headwater_protocol::api::stream_rules::{Context, validate_stream_config, validate_stream_update};
use serde_json::{Value, json};

use crate::world::{World, desired_state, manifest};

const NODE: Context = Context { clustered: true, nodes: 3, pedantic: false };
const MARKERS: &str = "subjectDeleteMarkerTtl: 1m";
const MAPPINGS: &str = "subjectTransform: {dest: 'v1.>'}, republish: {destination: 'seen.>', headersOnly: true}";
const SETTINGS: &str = "deadLettersFrom: [A, B], deadLetterMaxHeldBytes: 1Mi, linearizableReads: true";
const NO_SETTINGS: &str = "deadLettersFrom: [], deadLetterMaxHeldBytes: -1, linearizableReads: false";

fn config(world: &World) -> &Value {
    &world.stream.as_ref().unwrap().config
}

fn typed(world: &World) -> StreamConfig {
    serde_json::from_value(config(world).clone()).unwrap()
}

fn created(spec: &str) -> World {
    let mut world = World::with(&desired_state(spec), 3);
    let stored = validate_stream_config(typed(&world), &NODE).unwrap();
    world.stream.as_mut().unwrap().config = json!(stored);
    world
}

fn unowned(spec: &str) -> World {
    let mut world = created(spec);
    world.set_owner(None);
    world
}

fn next(world: &World, spec: &str) -> Plan {
    plan(&desired_state(spec), &world.observe(), world.now())
}

/// Takes one step, after which nothing may be left to do.
fn apply(world: &mut World, spec: &str) {
    let (before, seen, planned) = (typed(world), world.observe(), next(world, spec));
    lint(&desired_state(spec), &seen, &planned, world.now()).unwrap();
    world.take(&desired_state(spec), &seen, &planned).unwrap();
    let stored = validate_stream_update(&before, typed(world), &NODE).unwrap();
    world.stream.as_mut().unwrap().config = json!(stored);
    assert_eq!(next(world, spec), Plan::default(), "{spec}");
}

#[test]
fn each_feature_is_created_and_adopted_without_drift() {
    let narrowed = "subjectTransform: {source: 'orders.>', dest: 'v1.>'}, republish: {destination: '>'}";
    for (spec, pointer, expected) in [
        ("retention: interest", "/retention", json!("interest")),
        ("retention: workqueue", "/retention", json!("workqueue")),
        ("placement: {tags: [ssd, '!old']}", "/placement", json!({"tags": ["ssd", "!old"]})),
        ("firstSequence: 1000", "/first_seq", json!(1000)),
        ("allowMsgTtl: true", "/allow_msg_ttl", json!(true)),
        (MARKERS, "/subject_delete_marker_ttl", json!(60_000_000_000_i64)),
        ("allowMsgCounter: true", "/allow_msg_counter", json!(true)),
        ("allowMsgSchedules: true", "/allow_msg_schedules", json!(true)),
        (SETTINGS, "/metadata/headwater.dead_letters_from", json!("A,B")),
        (SETTINGS, "/metadata/headwater.dead_letter_max_held_bytes", json!("1048576")),
        (SETTINGS, "/metadata/headwater.linearizable_reads", json!("true")),
        (MAPPINGS, "/republish", json!({"src": ">", "dest": "seen.>", "headers_only": true})),
        (narrowed, "/subject_transform", json!({"src": "orders.>", "dest": "v1.>"})),
    ] {
        let world = created(spec);
        assert_eq!(config(&world).pointer(pointer), Some(&expected), "{spec}");
        assert_eq!(next(&world, spec), Plan::default(), "{spec}");
        for adopter in ["", spec] {
            let mut adopted = unowned(spec);
            apply(&mut adopted, adopter);
            assert_eq!(config(&adopted), config(&world), "{spec}");
        }
    }
}

#[test]
fn features_that_are_turned_off_are_not_sent() {
    let off = "firstSequence: 1, republish: {}, subjectTransform: {}, allowMsgTtl: false, subjectDeleteMarkerTtl: 0s, \
               allowMsgCounter: false, allowMsgSchedules: false";
    assert_eq!(desired_state(off).new_config(), desired_state("").new_config());
}

#[test]
fn metadata_settings_are_sent_only_to_set_or_remove_them() {
    let plain = created("");
    assert_eq!(desired_state(NO_SETTINGS).new_config(), desired_state("").new_config());
    assert_eq!(next(&plain, NO_SETTINGS), Plan::default());
    let Some(Step::UpdateStream { config: sent, .. }) = next(&plain, "maxMsgs: 5").step else { panic!("no update") };
    assert_eq!(sent["metadata"], config(&plain)["metadata"], "older nodes reject these keys");

    assert_eq!(next(&created(SETTINGS), &SETTINGS.replace("A, B", "B, A")), Plan::default());
    for (mut world, spec) in [(created(SETTINGS), ""), (unowned(SETTINGS), NO_SETTINGS)] {
        apply(&mut world, spec);
        assert_eq!(config(&world)["metadata"], config(&plain)["metadata"], "{spec}");
    }
}

#[test]
fn removing_delete_markers_leaves_only_message_ttls_on() {
    let mut world = created("");
    apply(&mut world, MARKERS);
    assert!(typed(&world).allow_msg_ttl && typed(&world).allow_rollup_hdrs);
    apply(&mut world, "");
    let stored = typed(&world);
    assert_eq!((stored.subject_delete_marker_ttl, stored.allow_msg_ttl, stored.allow_rollup_hdrs), (0, true, false));
}

#[test]
fn schedules_that_a_client_turned_on_do_not_block_updates() {
    let mut world = created("allowMsgSchedules: true");
    apply(&mut world, "maxMsgs: 5");
    assert_eq!((typed(&world).max_msgs, typed(&world).allow_msg_schedules), (5, true));
}

#[test]
fn mappings_can_be_removed_from_own_and_adopted_streams() {
    for (mut world, spec) in [(created(MAPPINGS), ""), (unowned(MAPPINGS), "republish: {}, subjectTransform: {}")] {
        apply(&mut world, spec);
        assert_eq!((typed(&world).republish, typed(&world).subject_transform), (None, None));
    }
}

#[test]
fn a_placement_can_be_changed_and_removed() {
    let ssd = "placement: {tags: [ssd]}";
    for (mut world, removed) in [(created(ssd), ""), (unowned(ssd), "placement: {}")] {
        apply(&mut world, "placement: {tags: [hdd]}");
        assert_eq!(config(&world)["placement"], json!({"tags": ["hdd"]}));
        apply(&mut world, removed);
        assert_eq!(typed(&world).placement, None);
    }
}

#[test]
fn a_consumer_limit_follows_the_manifest_that_declares_it() {
    let mut world = created("maxConsumers: 3");
    assert_eq!((typed(&world).max_consumers, next(&world, "maxConsumers: 3")), (3, Plan::default()));
    world.stream.as_mut().unwrap().config["max_consumers"] = json!(9);
    for (spec, limit) in [("maxConsumers: 3", 3), ("maxConsumers: 0", -1), ("maxConsumers: 5", 5), ("", -1)] {
        apply(&mut world, spec);
        assert_eq!(typed(&world).max_consumers, limit, "{spec}");
    }
    assert_eq!(config(&world), config(&created("")));
}

#[test]
fn a_consumer_limit_that_the_manifest_never_declared_stays() {
    let mut own = created("");
    own.stream.as_mut().unwrap().config["max_consumers"] = json!(9);
    assert_eq!(next(&own, ""), Plan::default());
    for mut world in [own, unowned("maxConsumers: 9")] {
        for spec in ["maxMsgs: 5", "maxMsgs: 6"] {
            apply(&mut world, spec);
            assert_eq!(typed(&world).max_consumers, 9);
        }
        apply(&mut world, "maxConsumers: -1");
        assert_eq!(typed(&world).max_consumers, -1);
    }
}

#[test]
fn retention_changes_between_limits_and_interest() {
    let mut world = created("");
    for retention in ["interest", "limits"] {
        apply(&mut world, &format!("retention: {retention}"));
        assert_eq!(config(&world)["retention"], retention);
    }
}

#[test]
fn a_change_that_the_server_cannot_make_stalls_and_names_the_field() {
    for (before, after, expected) in [
        ("", "retention: workqueue", "retention"),
        ("retention: workqueue", "retention: interest", "retention"),
        ("firstSequence: 5", "firstSequence: 1", "first_seq"),
        ("", "allowMsgCounter: true", "allow_msg_counter"),
        ("allowMsgTtl: true", "allowMsgTtl: false", "allow_msg_ttl"),
        ("allowMsgSchedules: true", "allowMsgSchedules: false", "allow_msg_schedules"),
        ("allowMsgSchedules: true", "allowRollup: false", "allow_rollup_hdrs"),
    ] {
        for world in [created(before), unowned(before)] {
            let planned = next(&world, after);
            let stalls = matches!(&planned.waiting[..], [WaitingOn::ImmutableField { field, .. }] if field == expected);
            assert!(stalls && planned.step.is_none(), "{before} to {after}: {planned:?}");
        }
        let (world, desired) = (created(before), desired_state(after));
        let server = world.stream.as_ref().unwrap();
        let config = desired.config_for(server, false);
        let forced = Plan::step(Step::UpdateStream { config, changes: Vec::new(), generation: server.generation });
        let violations = lint(&desired, &world.observe(), &forced, world.now()).unwrap_err();
        assert_eq!(violations[0].rule, Rule::ImmutableStays, "{before} to {after}");
    }
}

#[test]
fn invalid_features_name_their_field() {
    for (spec, expected) in [
        ("firstSequence: -1", "spec.firstSequence: may not be negative"),
        ("subjectDeleteMarkerTtl: 1w", "spec.subjectDeleteMarkerTtl: \"1w\" has an unknown unit"),
        ("subjectDeleteMarkerTtl: 999ms", "spec.subjectDeleteMarkerTtl: must be 0s (no markers) or at least 1s"),
        ("republish: {source: 'a.*', destination: b.$2}", "spec.republish.destination: cannot map \"a.*\" to"),
        ("republish: {headersOnly: true}", "spec.republish.destination: is required"),
        ("subjectTransform: {source: a..b, dest: c}", "spec.subjectTransform.source: \"a..b\" is not a valid"),
        ("subjectDeleteMarkerTtl: 1s, allowMsgTtl: false", "spec.subjectDeleteMarkerTtl: cannot be combined with"),
        ("allowMsgSchedules: true, denyPurge: true", "spec.allowMsgSchedules: cannot be combined with denyPurge"),
        ("allowMsgCounter: true, discard: new", "spec.allowMsgCounter: cannot be combined with discard: new"),
    ] {
        let problems = Desired::from_stream(&manifest(spec)).unwrap_err().to_string();
        assert!(problems.starts_with(expected), "{spec}: {problems}");
    }
}

#[test]
fn rollups_on_a_stream_that_denies_purges_are_impossible() {
    let denying = "denyPurge: true";
    for rollups in ["allowRollup: true", "allowMsgSchedules: true", MARKERS] {
        for planned in [next(&unowned(denying), rollups), next(&unowned(rollups), denying)] {
            assert!(matches!(planned.stalled(), Some(WaitingOn::ImmutableField { .. })), "{rollups}: {planned:?}");
        }
    }
}
