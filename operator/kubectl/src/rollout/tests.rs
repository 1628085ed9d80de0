use std::sync::Arc;

use kube_client::Error;
use kube_client::core::Status;
use kube_runtime::watcher;
use serde_json::{Value, json};

use headwater_crds::{Stream, StreamCluster, SyncMode};
use headwater_plan::wire::Durability;

use super::live::Reports;
use super::progress::Progress;
use super::watched::{Name, Objects, ends_first_listing};
use crate::cli::Wide;
use crate::objects::{ClusterKey, shared_note};

/// Conditions of this generation. Each of `abnormal` is a type, a reason and a message; the others are normal.
fn conditions(generation: i64, abnormal: &[(&str, &str, &str)]) -> Value {
    let types = ["Reconciling", "Stalled", "Ready", "ConfigSynced", "DurabilityInSync", "RolloutComplete"];
    let condition = |kind: &str| {
        let found = abnormal.iter().find(|(each, ..)| *each == kind);
        let holds = found.is_some() == ["Reconciling", "Stalled"].contains(&kind);
        let (_, reason, message) = found.copied().unwrap_or(("", "Fine", ""));
        json!({
            "type": kind, "status": if holds { "True" } else { "False" }, "reason": reason, "message": message,
            "observedGeneration": generation, "lastTransitionTime": "2026-01-01T00:00:00Z",
        })
    };
    types.into_iter().map(condition).collect()
}

/// A stream at generation 2 that asks for noWait, and whose status shows `always` on every replica.
fn stream(name: &str, conditions: &Value) -> Arc<Stream> {
    let effective = json!({"syncMode": "always", "allowAsyncFlush": true});
    let replica = |node| json!({"node": node, "role": "Follower", "phase": "Recovered", "effective": effective});
    let object = json!({
        "metadata": {"name": name, "namespace": "shop", "generation": 2},
        "spec": {"syncMode": "noWait", "replicas": 3},
        "status": {"name": name, "replicas": (["hw-0", "hw-1", "hw-2"].map(replica)), "conditions": conditions},
    });
    Arc::new(serde_json::from_value(object).unwrap())
}

fn progress(conditions: &Value) -> Progress {
    Progress::of(&Objects { streams: vec![stream("s", conditions)], ..Objects::default() }, &Reports::new(), false)
}

#[test]
fn a_thousand_streams_take_a_few_lines_and_the_nodes_know_better_than_the_statuses() {
    let streams = (0..1_000).map(|n| {
        let message = format!("hw-1 is flushing: persisted {n}");
        let changing = [("Reconciling", "Draining", message.as_str()), ("DurabilityInSync", "Draining", "")];
        let conditions = match n {
            0..100 => conditions(2, &[]),
            100..998 => conditions(2, &changing),
            _ => conditions(1, &[]),
        };
        stream(&format!("s{n}"), &conditions)
    });
    let objects = Objects { streams: streams.collect(), ..Objects::default() };
    let no_wait = Durability { sync_mode: SyncMode::NoWait, sync_interval_ms: None, allow_async_flush: true };
    let replicas = (0..1_000).map(|n| (("$G".to_owned(), format!("s{n}")), no_wait)).collect();
    let key = ClusterKey { namespace: "shop".to_owned(), name: "headwater".to_owned() };
    let reports = Reports::from([(key, [("hw-0".to_owned(), replicas)].into())]);
    insta::assert_snapshot!(Progress::of(&objects, &reports, false).text(), @r"
    100 of 1000 rolled out
      hw-0: 1000 of 1000 replicas have the wanted durability
      hw-1: 100 of 1000 replicas have the wanted durability
      hw-2: 100 of 1000 replicas have the wanted durability
      898 waiting: s100, s101, s102, s103, s104 and 893 more: hw-1 is flushing: persisted 100
      2 waiting: s998, s999: the operator has yet to see the newest spec
    ");
}

#[test]
fn the_status_of_an_earlier_generation_neither_finishes_nor_fails_a_rollout() {
    let stalled = [("Stalled", "ImmutableField", "no")];
    for old in [conditions(1, &[]), conditions(1, &stalled)] {
        assert!(progress(&old).done == 0 && progress(&old).stalled.is_empty());
    }
    assert_eq!(progress(&conditions(2, &stalled)).stalled[0].to_string(), "s: no");
    assert_eq!(progress(&conditions(2, &[])).done, 1);
}

#[test]
fn a_withheld_change_is_waited_for_unless_the_update_policy_ignores_it() {
    let paused = progress(&conditions(2, &[("ConfigSynced", "Paused", "differs")]));
    assert!(paused.text().starts_with("0 of 1 rolled out\n  hw-0: 0 of 1 replicas"), "{}", paused.text());
    let ignored = progress(&conditions(2, &[("ConfigSynced", "DriftIgnored", "not corrected")]));
    assert_eq!(ignored.text(), "1 of 1 rolled out\n  1 not applied: s: not corrected\n");
}

#[test]
fn a_cluster_is_followed_until_its_roll_is_complete() {
    let paused = conditions(4, &[("RolloutComplete", "Paused", "the roll is paused by ann")]);
    let object = json!({
        "metadata": {"name": "hw", "namespace": "shop", "generation": 4}, "spec": {},
        "status": {"updatedReplicas": 1, "conditions": paused},
    });
    let cluster: StreamCluster = serde_json::from_value(object).unwrap();
    let objects = Objects { clusters: vec![Arc::new(cluster)], ..Objects::default() };
    assert_eq!(
        Progress::of(&objects, &Reports::new(), true).text(),
        "0 of 1 rolled out\n  1 waiting: shop/streamcluster/hw: 1 of 3 pods are updated; the roll is paused by ann\n"
    );
}

#[test]
fn names_are_read_as_kubectl_writes_them() {
    let shown = |text: &str| text.parse::<Name>().map(|name| name.to_string());
    assert_eq!(shown("stream.headwater.dev/orders").unwrap(), "orders");
    assert_eq!(shown("KeyValue/sessions").unwrap(), "keyvalue/sessions");
    assert_eq!(shown("stc/hw").unwrap(), "streamcluster/hw");
    assert!(shown("consumer/billing").unwrap_err().starts_with("consumer is not"));
}

#[test]
fn a_shared_cluster_gets_a_note_unless_all_namespaces_are_followed() {
    let note = |spec: &Value, all_namespaces: bool| {
        let cluster: StreamCluster = serde_json::from_value(json!({"metadata": {"name": "hw"}, "spec": spec})).unwrap();
        shared_note(&[cluster], Wide { all_namespaces })
    };
    let shared = json!({"allowedNamespaces": [{"name": "shop", "account": "shop"}]});
    assert_eq!(
        note(&shared, false).unwrap(),
        "note: other namespaces may use StreamCluster hw too; -A includes them\n"
    );
    assert_eq!(note(&shared, true), None);
    assert_eq!(note(&json!({}), false), None);
}

fn failed_listing(code: u16) -> watcher::Error {
    watcher::Error::InitialListFailed(Error::Api(Status::failure("no", "Failed").with_code(code).boxed()))
}

#[test]
fn a_single_report_fails_with_any_failed_listing() {
    for error in [failed_listing(404), failed_listing(500), watcher::Error::NoResourceVersion] {
        assert!(ends_first_listing(&error, false), "{error}");
    }
}

#[test]
fn a_watch_retries_its_first_listing_unless_it_is_refused_or_the_kind_is_missing() {
    for (code, ends) in [(401, true), (403, true), (404, true), (410, false), (500, false)] {
        assert_eq!(ends_first_listing(&failed_listing(code), true), ends, "{code}");
    }
}

#[test]
fn a_wave_is_reported_without_the_advice_to_run_this_command() {
    let mut rolling = Arc::unwrap_or_clone(stream("s", &conditions(2, &[("Reconciling", "Draining", "")])));
    headwater_plan::wave::announce(rolling.status.as_mut().unwrap());
    let objects = Objects { streams: vec![Arc::new(rolling)], ..Objects::default() };
    let text = Progress::of(&objects, &Reports::new(), false).text();
    assert!(text.ends_with("on one node after another\n"), "{text}");
}
