//! Turning TLS between nodes on and off, and the order of a CA rotation.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, from_value, json};

use headwater_crds::StreamCluster;
use headwater_crds::cluster::PeerTlsMode::{self, Disabled, Optional, Required};
use headwater_plan::Now;
use headwater_plan::cluster::rotation::{Nodes, Port, Progress, RotationStep, Stored, Validity, decide};
use headwater_plan::cluster::security::{
    ADMIN_ACCESS_LABEL, Origin, PEER_TLS_DEFAULT_ANNOTATION, PEER_TLS_LABEL, SecurityPlan, plan,
};
use headwater_plan::roll::revisions::STATE_ANNOTATION;

fn template(peer_mode: PeerTlsMode) -> Value {
    let setting = SecurityPlan { peer_mode, ..SecurityPlan::default() }.peer_setting();
    json!({"metadata": {"name": "hw-0", "labels": setting.map(|value| json!({PEER_TLS_LABEL: value}))}})
}

fn pod(mode: PeerTlsMode) -> Pod {
    from_value(template(mode)).unwrap()
}

fn set(live: PeerTlsMode, good: Option<PeerTlsMode>, is_on_by_default: bool) -> StatefulSet {
    let state = json!({"good": good.map(|mode| json!({"template": template(mode)}))});
    let mut annotations = json!({STATE_ANNOTATION: state.to_string()});
    if is_on_by_default {
        annotations[PEER_TLS_DEFAULT_ANNOTATION] = json!("true");
    }
    from_value(json!({"metadata": {"annotations": annotations}, "spec": {"template": template(live)}})).unwrap()
}

fn cluster(enabled: Option<bool>) -> StreamCluster {
    StreamCluster::new("hw", from_value(json!({"security": {"peerTLS": {"enabled": enabled}}})).unwrap())
}

#[test]
fn tls_is_the_default_only_for_a_new_cluster_or_one_that_had_it() {
    let (old, young) = (set(Disabled, Some(Disabled), false), set(Required, Some(Required), true));
    for (origin, enabled, expected) in [
        (Origin::New, None, Required),
        (Origin::New, Some(false), Disabled),
        (Origin::Retained { had_peer_tls: false }, None, Disabled),
        (Origin::Retained { had_peer_tls: false }, Some(true), Required),
        (Origin::Retained { had_peer_tls: true }, None, Required),
        (Origin::Running(&young), None, Required),
    ] {
        assert_eq!(plan(&cluster(enabled), origin, &[]).peer_mode, expected, "{origin:?} {enabled:?}");
    }
    assert_eq!(plan(&cluster(None), Origin::Running(&old), &[pod(Disabled)]), SecurityPlan::default());
}

/// Explores every order of spec changes, template switches, rollbacks and recreated pods.
#[test]
fn no_history_mixes_pods_that_cannot_talk() {
    for (start, end) in [(Disabled, Required), (Required, Disabled)] {
        let (mut seen, mut queue) = (BTreeSet::new(), vec![(start, start, [start; 3])]);
        while let Some(state @ (live, good, pods)) = queue.pop() {
            if !seen.insert(state) {
                continue;
            }
            assert!(!(pods.contains(&Disabled) && pods.contains(&Required)), "{state:?}");
            for enabled in [false, true] {
                let next =
                    plan(&cluster(Some(enabled)), Origin::Running(&set(live, Some(good), false)), &pods.map(pod));
                assert!(next.needs_peer_certificate || state == (Disabled, Disabled, [Disabled; 3]));
                queue.push((next.peer_mode, good, pods));
            }
            queue.push((good, good, pods));
            queue.extend((pods == [live; 3]).then_some((live, live, pods)));
            for index in 0..3 {
                let mut pods = pods;
                pods[index] = live;
                queue.push((live, good, pods));
            }
        }
        assert!(seen.contains(&(end, end, [end; 3])));
    }
}

#[test]
fn a_single_node_restarts_once() {
    let mut single = cluster(Some(true));
    single.spec.replicas = Some(1);
    let running = set(Disabled, Some(Disabled), false);
    assert_eq!(plan(&single, Origin::Running(&running), &[pod(Disabled)]).peer_mode, Required);
}

#[test]
fn an_image_without_tls_overrides_only_the_default_of_a_cluster_that_never_served() {
    let exited = |key: &str| -> Pod {
        let message = format!("headwater: --config /etc/headwater/headwater.toml: {key}: unknown key; there are name");
        let state = json!({"terminated": {"exitCode": 2, "message": message}});
        let status = from_value(json!({"containerStatuses": [{"name": "node", "state": state}]})).unwrap();
        Pod { status, ..pod(Required) }
    };
    for (key, enabled, good, expected) in [
        ("cluster-tls-name", None, None, Optional),
        ("cluster-tls-name", Some(true), None, Required),
        ("cluster-tls-name", None, Some(Required), Required),
        ("balance", None, None, Required),
    ] {
        let next = plan(&cluster(enabled), Origin::Running(&set(Required, good, true)), &[exited(key)]);
        assert_eq!(next.peer_mode, expected, "{key} {enabled:?} {good:?}");
    }
}

#[test]
fn the_admin_certificate_stays_until_the_last_https_pod_is_gone() {
    for (access, expected) in [("https", true), ("https-token", true), ("token", false)] {
        let pod = from_value(json!({"metadata": {"labels": {ADMIN_ACCESS_LABEL: access}}})).unwrap();
        assert_eq!(plan(&cluster(None), Origin::New, &[pod]).needs_admin_certificate, expected, "{access}");
    }
}

#[test]
fn a_rotation_waits_for_every_node_until_the_certificate_nearly_expires() {
    let at = |seconds: i64| Now::from_unix_ms(seconds * 1000);
    // The files changed at 1,000 s, and the certificate expires at 10,000 s.
    let next = |port, is_trust_pending, files: &Value, now| {
        let stored = Stored {
            port,
            progress: Progress { changed_unix_ms: 1_000_000, replaced_unix_ms: 1_000_000, is_trust_pending },
            validity: Validity { not_before: at(0), not_after: at(10_000) },
            lacks_ca: false,
            has_old_ca: true,
            is_outdated: is_trust_pending,
        };
        let loaded = BTreeMap::from([("hw-0".to_owned(), from_value(json!({"files": [files]})).unwrap())]);
        decide(&stored, Some(Nodes { pods: &[pod(Required)], loaded: &loaded }), at(now))
    };
    let files = |flag: &str, seconds: i64, error: Option<&str>| json!({"flags": [flag], "loaded_unix_ms": seconds * 1000, "reload_error": error});
    let waits = |what: &str| RotationStep::Wait(format!("waiting {what}"));
    let flag = "--cluster-tls-cert-file";
    let fresh = files(flag, 1_010, None);
    assert_eq!(next(Port::Peer, true, &fresh, 1_050), waits("for the nodes to load the new CA"));
    assert_eq!(next(Port::Peer, true, &fresh, 1_100), RotationStep::Replace);
    assert_eq!(next(Port::Peer, false, &fresh, 1_100), RotationStep::Prune);
    assert_eq!(next(Port::Admin, true, &fresh, 1_100), waits("10 minutes for callers to load the new CA"));
    assert_eq!(next(Port::Admin, true, &fresh, 1_600), RotationStep::Replace);
    for stale in [files(flag, 900, None), files(flag, 1_010, Some("invalid")), files("--auth-file", 1_010, None)] {
        assert_eq!(next(Port::Peer, true, &stale, 8_000), waits("for hw-0 to load the new CA"));
        assert_eq!(next(Port::Peer, true, &stale, 9_500), RotationStep::Replace);
        assert_eq!(next(Port::Peer, false, &stale, 9_500), waits("for hw-0 to load the new certificate"));
    }
}

#[test]
fn an_admin_ca_that_was_never_used_is_dropped_without_a_reload() {
    let at = Now::from_unix_ms;
    let pod = json!({"metadata": {"name": "hw-0", "labels": {ADMIN_ACCESS_LABEL: "https"}}});
    let files = json!({"files": [{"flags": ["--http-tls-cert-file"], "loaded_unix_ms": 500_000}]});
    let (pods, loaded) =
        ([from_value(pod).unwrap()], BTreeMap::from([("hw-0".to_owned(), from_value(files).unwrap())]));
    let next = |replaced_unix_ms| {
        let stored = Stored {
            port: Port::Admin,
            progress: Progress { changed_unix_ms: 1_000_000, replaced_unix_ms, is_trust_pending: false },
            validity: Validity { not_before: at(0), not_after: at(10_000_000) },
            lacks_ca: false,
            has_old_ca: true,
            is_outdated: false,
        };
        decide(&stored, Some(Nodes { pods: &pods, loaded: &loaded }), at(2_000_000))
    };
    assert_eq!(next(400_000), RotationStep::Prune);
    assert_eq!(next(1_000_000), RotationStep::Wait("waiting for hw-0 to load the new certificate".to_owned()));
}
