//! The status of a cluster whose third pod is as Kubernetes reports it in one situation or another.

use serde_json::{Value, json};

use headwater_crds::ConditionStatus;

use super::*;
use crate::roll::{NodeAnswers, PROVISIONING_MS, Settings, decide};

const CREATED: &str = "1970-01-01T00:00:00Z";
const MINUTE: i64 = 60_000;

fn healthy() -> Value {
    json!({"conditions": [{"type": "Ready", "status": "True"}]})
}

fn status(third: &Value, is_full: bool, details: &Details, age_ms: i64) -> StreamClusterStatus {
    let now = Now::from_unix_ms(age_ms);
    let (mut pods, mut views, mut answers) = (Vec::new(), Vec::new(), Vec::new());
    for (ordinal, state) in [healthy(), healthy(), third.clone()].into_iter().enumerate() {
        let name = format!("hw-{ordinal}");
        let space = json!({"free_bytes": 0, "min_free_bytes": 1, "is_low": is_full && ordinal == 2});
        let report =
            json!({"cluster_id": "c", "node": name, "node_id": "1", "boot_id": "b", "groups": [], "space": space});
        let report: Result<RecoveryReport, String> =
            if state == healthy() { Ok(serde_json::from_value(report).unwrap()) } else { Err("timed out".to_owned()) };
        let pod = json!({
            "metadata": {"name": name, "namespace": "shop", "creationTimestamp": CREATED,
                "labels": {"controller-revision-hash": "r"}},
            "spec": {"nodeName": "worker-7", "containers": [
                {"name": "istio-proxy", "image": "proxy:9"},
                {"name": "node", "image": "headwater:2", "resources": {"limits": {"memory": "64Mi"}}},
            ]},
            "status": state,
        });
        let pod: Pod = serde_json::from_value(pod).unwrap();
        views.push(PodView::new(&pod, NodeAnswers { recovery: report.clone(), ..NodeAnswers::none("", now) }, now));
        answers.push(NodeAnswer { name: name.clone(), url: String::new(), pod: Some(name), at: now, report });
        pods.push(pod);
    }
    let settings = Settings { paused: false, manual: false, recovery_timeout_ms: 1, leader_transfer_timeout_ms: 1 };
    let view = ClusterView { replicas: 3, revision: Some("r".to_owned()), pods: views, busy: None, settings };
    let (cluster, decision) = (StreamCluster::new("hw", Default::default()), decide(&view, None, now));
    let found = Findings {
        cluster: &cluster,
        answers: &answers,
        pods: &pods,
        view: &view,
        decision: &decision,
        token: Ok(()),
        refused: None,
        problem: None,
        operation: None,
    };
    report_with(found, details, now)
}

fn stalled(status: &StreamClusterStatus) -> Option<&str> {
    let (reconciling, stalled) = (&status.conditions[1], &status.conditions[2]);
    assert_ne!(reconciling.status, stalled.status, "exactly one must be true");
    (stalled.status == ConditionStatus::True).then_some(stalled.message.as_str())
}

fn crashed(reason: &str, code: i32, log: &str) -> StreamClusterStatus {
    exited(reason, code, log, 1)
}

fn exited(reason: &str, code: i32, log: &str, restarts: i32) -> StreamClusterStatus {
    let ended = json!({"terminated": {"reason": reason, "exitCode": code, "message": log}});
    let state = json!({"containerStatuses": [
        {"name": "istio-proxy", "state": {"running": {"startedAt": CREATED}},
            "lastState": {"terminated": {"exitCode": 1, "message": "envoy"}}},
        {"name": "node", "restartCount": restarts, "state": ended},
    ]});
    status(&state, false, &Details::default(), MINUTE)
}

#[test]
fn an_oom_kill_names_the_limit_of_our_container_and_no_log_line() {
    let found = crashed("OOMKilled", 137, "INFO log scanned");
    assert_eq!(
        stalled(&found),
        Some("hw-2: OOMKilled at its memory limit of 64Mi; raise spec.resources.limits.memory")
    );
    assert_eq!(found.version.as_deref(), Some("2"));
}

#[test]
fn a_node_that_is_killed_stalls_its_cluster_only_in_a_loop() {
    assert_eq!(stalled(&exited("Error", 137, "INFO", 1)), None);
    assert_eq!(stalled(&exited("Error", 137, "INFO", 3)), Some("hw-2: container node exited with code 137 (Error)"));
}

#[test]
fn an_image_without_websocket_support_is_named_as_the_cause() {
    let log = "headwater: --config /etc/headwater/headwater.toml: websocket-same-origin: unknown key; there are name\n";
    let found = crashed("Error", 2, log);
    let why = stalled(&found).unwrap();
    assert!(why.ends_with("this image does not support spec.websocket, so upgrade it first"), "{why}");
}

#[test]
fn a_corrupt_wal_gets_a_remedy_that_needs_no_running_pod() {
    let found = crashed("Error", 1, "INFO\nthe log cannot be opened (see `headwater inspect /data`): bad checksum\n");
    let why = stalled(&found).unwrap();
    assert!(why.contains("opened: bad checksum") && why.ends_with("kubectl headwater replace hw-2 -n shop"), "{why}");
}

#[test]
fn a_dead_kubernetes_node_is_named_with_the_command() {
    let found =
        status(&json!({"conditions": [{"type": "Ready", "status": "False"}]}), false, &Details::default(), MINUTE);
    let why = stalled(&found).unwrap();
    assert!(why.contains("node worker-7") && why.ends_with("kubectl headwater replace hw-2 -n shop"), "{why}");
    assert_eq!(found.conditions[0].reason, "NodeLost");
    let probe = json!({"conditions": [{"type": "Ready", "status": "False", "reason": "ContainersNotReady"}]});
    assert_eq!(stalled(&status(&probe, false, &Details::default(), MINUTE)), None);
}

#[test]
fn one_full_volume_shows_in_the_status_column() {
    let found = status(&healthy(), true, &Details::default(), MINUTE);
    assert_eq!(
        (found.conditions[0].status, found.conditions[0].reason.as_str()),
        (ConditionStatus::True, "VolumeProblem")
    );
}

#[test]
fn an_error_that_the_scheduler_retries_is_no_failure_at_first() {
    let pod = json!({"conditions": [{"type": "PodScheduled", "status": "False", "reason": "SchedulerError"}]});
    assert_eq!(stalled(&status(&pod, false, &Details::default(), MINUTE)), None);
    assert!(stalled(&status(&pod, false, &Details::default(), PROVISIONING_MS)).is_some());
}

#[test]
fn waiting_for_a_drain_or_an_autoscaler_is_no_failure_at_first() {
    let pending = |why: &str| json!({"conditions": [{"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": why}]});
    let (plain, scaling) =
        (Details::default(), Details { awaiting_autoscaler: vec!["hw-2".to_owned()], ..Details::default() });
    let selector = "3 node(s) didn't match Pod's node affinity/selector";
    for (why, details, column) in [
        ("1 node(s) were unschedulable, 2 node(s) had volume node affinity conflict", &plain, "Draining"),
        ("3 Insufficient memory", &plain, "Unschedulable"),
        (selector, &scaling, "Unschedulable"),
    ] {
        let found = status(&pending(why), false, details, MINUTE);
        assert_eq!((stalled(&found), found.conditions[0].reason.as_str()), (None, column), "{why}");
        assert!(stalled(&status(&pending(why), false, details, PROVISIONING_MS)).is_some(), "{why}");
    }
    assert!(stalled(&status(&pending(selector), false, &plain, MINUTE)).is_some());
}
