//! Order keys, dead letters and lag in the spec and the status of a Consumer.

use headwater_crds::{ConsumerStatus, KeyValue, ObjectStore};
use headwater_plan::consumer::wire::ConsumerReport;
use headwater_plan::consumer::{self, DesiredConsumer, ObservedConsumer, status};
use headwater_plan::wire::Owner;
use headwater_plan::{Desired, Now, Plan, Step};
use headwater_protocol::api::consumer_rules::validate_consumer_config;
use headwater_protocol::api::stream_config::StreamConfig;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::world::manifest;

const KEY: &str = "headwater.order_key";
const LOOKAHEAD: &str = "headwater.order_lookahead";
const TARGET: &str = "headwater.dead_letter_stream";
const ALL: &str = "orderKey: {tokens: [2, 3], lookahead: 50}, deadLetterStream: DEAD";

fn object<K: DeserializeOwned>(spec: &str) -> K {
    serde_yaml::from_str(&format!("metadata: {{name: c, namespace: n}}\nspec: {{{spec}}}")).unwrap()
}

fn desired(spec: &str) -> DesiredConsumer {
    DesiredConsumer::new(&object(&format!("streamName: S, {spec}"))).unwrap()
}

fn at(seconds: i64) -> Now {
    Now::from_unix_ms(1_800_000_000_000 + seconds * 1000)
}

#[test]
fn a_setting_is_sent_only_to_set_or_remove_it() {
    let sent = |stored: &str, adopted: bool, spec: &str| {
        let owner = Some(Owner { adopted, ..desired("").object.owner });
        let config = serde_json::from_value(desired(stored).new_config()).unwrap();
        let config = json!(validate_consumer_config(config, &StreamConfig::default(), true).unwrap());
        let observed = ObservedConsumer::present("", ConsumerReport { config, owner, ..ConsumerReport::default() });
        let plan = consumer::plan(&desired(&format!("description: edited, {spec}")), &observed, at(0));
        let Some(Step::UpdateStream { config, .. }) = &plan.step else { panic!("{plan:?}") };
        let mut metadata = config["metadata"].as_object().cloned().unwrap_or_default();
        metadata.retain(|key, _| key.starts_with("headwater."));
        Value::Object(metadata)
    };
    for (stored, adopted, spec, expected) in [
        ("", false, "", json!({})),
        ("", false, "deadLetterStream: ''", json!({})),
        ("", false, ALL, json!({KEY: "2,3", LOOKAHEAD: "50", TARGET: "DEAD"})),
        (ALL, false, "", json!({KEY: "", LOOKAHEAD: "", TARGET: ""})),
        (ALL, false, "orderKey: {}", json!({KEY: "subject", LOOKAHEAD: "", TARGET: ""})),
        (ALL, true, "deadLetterStream: ''", json!({KEY: "2,3", LOOKAHEAD: "50", TARGET: ""})),
    ] {
        assert_eq!(sent(stored, adopted, spec), expected, "{stored} to {spec}");
    }
}

#[test]
fn an_invalid_setting_is_named_by_its_field() {
    for (spec, field) in [
        ("orderKey: {tokens: []}", "spec.orderKey.tokens"),
        ("orderKey: {tokens: [0]}", "spec.orderKey.tokens"),
        ("orderKey: {tokens: [256]}", "spec.orderKey.tokens"),
        ("orderKey: {tokens: [2, 2]}", "spec.orderKey.tokens"),
        ("orderKey: {lookahead: 0}", "spec.orderKey.lookahead"),
        ("orderKey: {lookahead: 1000001}", "spec.orderKey.lookahead"),
        ("orderKey: {}, ackPolicy: all", "spec.orderKey"),
        ("deadLetterStream: S", "spec.deadLetterStream"),
        ("deadLetterStream: other/DEAD", "spec.deadLetterStream"),
        ("deadLetterStream: DEAD, deliverPolicy: lastPerSubject", "spec.deadLetterStream"),
    ] {
        let problems = DesiredConsumer::new(&object(&format!("streamName: S, {spec}"))).unwrap_err();
        assert_eq!(problems.0[0].field, field, "{spec}");
    }
    for (spec, field) in [
        ("deadLettersFrom: [A, 'B,C']", "spec.deadLettersFrom[1]"),
        ("deadLettersFrom: [other/A]", "spec.deadLettersFrom[0]"),
        ("deadLettersFrom: [ORDERS]", "spec.deadLettersFrom[0]"),
        ("deadLettersFrom: [A], allowMsgCounter: true", "spec.deadLettersFrom"),
        ("deadLetterMaxHeldBytes: 1k", "spec.deadLetterMaxHeldBytes"),
        ("deadLetterMaxHeldBytes: 65Mi", "spec.deadLetterMaxHeldBytes"),
    ] {
        assert_eq!(Desired::from_stream(&manifest(spec)).unwrap_err().0[0].field, field, "{spec}");
    }
}

#[test]
fn both_kinds_of_bucket_can_have_linearizable_reads() {
    let spec = "linearizableReads: true";
    for bucket in [Desired::from_bucket(&object::<KeyValue>(spec)), Desired::from_bucket(&object::<ObjectStore>(spec))]
    {
        assert_eq!(bucket.unwrap().new_config().unwrap()["metadata"]["headwater.linearizable_reads"], "true");
    }
}

fn status_at(seconds: i64, report: ConsumerReport, previous: Option<&ConsumerStatus>) -> ConsumerStatus {
    status::report(&desired(""), &ObservedConsumer::present("", report), &Plan::default(), previous, at(seconds))
}

/// A consumer whose oldest undelivered message was stored at this second.
fn backlog(stored: Option<i64>) -> ConsumerReport {
    ConsumerReport { oldest_undelivered: stored.map(|seconds| at(seconds).to_string()), ..ConsumerReport::default() }
}

#[test]
fn a_recent_time_is_shown_only_in_the_first_sample_and_while_it_stays() {
    let first = status_at(1, backlog(Some(0)), None);
    for (seconds, stored, is_shown) in [(30, 0, true), (30, 29, false), (88, 29, false), (89, 29, true)] {
        let shown = status_at(seconds, backlog(Some(stored)), Some(&first)).oldest_undelivered;
        assert_eq!(shown, is_shown.then(|| at(stored).to_string()), "{stored} at {seconds}");
    }
    let lagging = |seconds| consumer::is_lagging(&backlog(Some(29)), at(seconds));
    assert_eq!([lagging(88), lagging(89)], [[false, false], [true, false]], "the fingerprint follows the status");
}

#[test]
fn a_time_that_the_node_could_not_read_keeps_the_previous_one() {
    let time = Some(at(0).to_string());
    let both = ConsumerReport { oldest_unacknowledged: time.clone(), ..backlog(Some(0)) };
    let before = status_at(500, both, None);
    for (num_pending, num_ack_pending) in [(1, 0), (0, 1)] {
        let after = status_at(1000, ConsumerReport { num_pending, num_ack_pending, ..backlog(None) }, Some(&before));
        let expected = [num_pending, num_ack_pending].map(|count| time.as_deref().filter(|_| count > 0));
        assert_eq!([after.oldest_undelivered.as_deref(), after.oldest_unacknowledged.as_deref()], expected);
    }
}

#[test]
fn lag_is_written_when_it_begins_ends_or_is_overstated_and_never_while_idle() {
    const NEVER: i64 = i64::MAX;
    let idle = status_at(0, backlog(None), None);
    for (old, new, due_ms) in [
        (Some(0), Some(0), NEVER),
        // This consumer keeps up.
        (None, Some(999), NEVER),
        (None, Some(900), 60_000),
        (Some(0), None, 60_000),
        (Some(0), Some(600), 60_000),
        (Some(0), Some(400), 600_000),
    ] {
        let before = status_at(500, backlog(old), Some(&idle));
        let after = status_at(1000, backlog(new), Some(&before));
        assert!(!status::write_due(&before, &after, due_ms - 1), "{old:?} to {new:?}");
        assert_eq!(status::write_due(&before, &after, due_ms), due_ms != NEVER, "{old:?} to {new:?}");
    }
}

#[test]
fn a_target_that_rejects_dead_letters_is_reported_at_once_and_leaves_the_consumer_ready() {
    let holding = |dead_letters_held, error: Option<&str>| ConsumerReport {
        dead_letters_held,
        dead_letter_error: error.map(str::to_owned),
        ..ConsumerReport::default()
    };
    let healthy = status_at(0, holding(0, None), None);
    let in_transit = status_at(1, holding(2, None), Some(&healthy));
    assert!(!status::write_due(&healthy, &in_transit, 59_999) && status::write_due(&healthy, &in_transit, 60_000));

    let held = status_at(1, holding(2, Some("DEAD is sealed")), Some(&healthy));
    let (always, warning) = held.conditions.split_at(status::CONDITIONS.len());
    assert_eq!((always, held.dead_letters_held), (&healthy.conditions[..], Some(2)));
    assert!(warning[0].r#type == "DeadLettersHeld" && warning[0].message.contains("DEAD is sealed"), "{warning:?}");
    assert!(status::applies(&warning[0]) && status::write_due(&healthy, &held, 0));
    let more = status_at(9, holding(3, Some("DEAD is sealed")), Some(&held));
    assert!(!status::write_due(&held, &more, 60_000));
    assert_eq!(status_at(20, holding(0, None), Some(&held)).conditions, healthy.conditions);
}
