//! Every configuration that a stream can reach can be restored.

use proptest::prelude::*;
use proptest::sample::select;
use serde_json::{Value, json};

use super::*;
use crate::api::stream_config::{SYNC_INTERVAL, SYNC_MODE};

const RULES: Context = Context { clustered: true, nodes: 3, pedantic: false };

/// Edits of a configuration. Each is a JSON object whose fields replace those of the same name.
fn edits() -> Vec<Value> {
    let flags = [
        "sealed",
        "allow_msg_counter",
        "allow_msg_schedules",
        "allow_msg_ttl",
        "allow_rollup_hdrs",
        "allow_atomic",
        "allow_batched",
        "allow_direct",
        "mirror_direct",
        "deny_delete",
        "deny_purge",
        "no_ack",
    ];
    let import = json!({"name": "O", "external": {"api": crate::copy::IMPORT_API}});
    let others = [
        json!({"sealed": true}),
        json!({"discard": "new"}),
        json!({"discard": "old"}),
        json!({"discard": "new", "discard_new_per_subject": true, "max_msgs_per_subject": 2}),
        json!({"retention": "interest"}),
        json!({"retention": "workqueue"}),
        json!({"max_age": 1_000_000_000, "duplicate_window": 0}),
        json!({"max_age": 0}),
        json!({"duplicate_window": 0}),
        json!({"subject_delete_marker_ttl": 1_000_000_000}),
        json!({"first_seq": 7}),
        json!({"num_replicas": 3}),
        json!({"storage": "memory"}),
        json!({"persist_mode": "async"}),
        json!({"subjects": ["a.>"]}),
        json!({"subjects": [], "mirror": {"name": "O"}}),
        json!({"subjects": [], "mirror": import}),
        json!({"mirror": null}),
        json!({"sources": [{"name": "O"}]}),
        json!({"sources": []}),
        json!({"subjects": ["a.>"], "subject_transform": {"src": "a.>", "dest": "b.>"}}),
        json!({"republish": {"dest": ">"}}),
        json!({"republish": {"src": ">", "dest": "c.>"}}),
        json!({"metadata": {SYNC_MODE: "interval", SYNC_INTERVAL: "1s"}}),
    ];
    flags.into_iter().flat_map(|flag| [true, false].map(|value| json!({flag: value}))).chain(others).collect()
}

fn edited(config: &StreamConfig, edits: &[Value]) -> StreamConfig {
    let mut json = serde_json::to_value(config).unwrap();
    for (field, value) in edits.iter().flat_map(|edit| edit.as_object().unwrap()) {
        json[field] = value.clone();
    }
    serde_json::from_value(json).unwrap()
}

fn named(name: &str) -> StreamConfig {
    StreamConfig { name: name.into(), ..StreamConfig::default() }
}

/// Sends each request, and checks every configuration that is accepted and the result of sealing it.
fn check_history(requests: &[Vec<Value>]) {
    let mut current: Option<StreamConfig> = None;
    for request in requests {
        let next = match &current {
            None => validate_stream_config(edited(&named("S"), request), &RULES),
            Some(current) => validate_stream_update(current, edited(current, request), &RULES),
        };
        let Ok(next) = next else { continue };
        let sealed = validate_stream_update(&next, StreamConfig { sealed: true, ..next.clone() }, &RULES);
        for reached in sealed.iter().chain([&next]) {
            assert_eq!(validate_restored_config(reached.clone(), &RULES).as_ref(), Ok(reached));
        }
        current = Some(next);
    }
}

proptest! {
    #[test]
    fn every_reachable_configuration_is_restored_as_it_was(
        requests in prop::collection::vec(prop::collection::vec(select(edits()), 1..4), 1..8),
    ) {
        check_history(&requests);
    }
}

#[test]
fn every_pair_of_settings_is_restored_as_it_was() {
    let edits = edits();
    for (first, second) in edits.iter().flat_map(|first| edits.iter().map(move |second| (first, second))) {
        check_history(&[vec![first.clone()], vec![second.clone()]]);
    }
}

#[test]
fn metadata_that_the_server_has_added_does_not_count_against_a_restore() {
    let metadata = [("k".to_owned(), "v".repeat(level::METADATA_BYTES_MAX - 1))].into();
    let mut stored = validate_stream_config(StreamConfig { metadata, ..named("S") }, &RULES).unwrap();
    stored.metadata.insert(SYNC_MODE.into(), "interval".into());
    assert!(validate_restored_config(stored.clone(), &RULES).is_ok_and(|restored| restored == stored));
    stored.metadata.insert("more".into(), String::new());
    assert!(validate_restored_config(stored, &RULES).is_err());
}

#[test]
fn a_restore_accepts_origins_that_changed_later_but_no_cycle() {
    let stream = |name, edit| edited(&named(name), &[edit]);
    let restored = stream("S", json!({"max_msg_size": 10, "sources": [{"name": "A"}, {"name": "B"}]}));
    for (origin, is_accepted) in [
        (json!({"max_msg_size": 20}), true),
        (json!({"mirror": {"name": "B"}}), true),
        (json!({"sources": [{"name": "S"}]}), false),
    ] {
        let find = |name: &str| (name == "A").then(|| stream("A", origin.clone()));
        assert!(check_origins(&restored, find).is_err());
        assert_eq!(check_restored_origins(&restored, find).is_ok(), is_accepted, "{origin}");
    }
}
