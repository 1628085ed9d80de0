//! The Jobs of Backups and Restores, and the status that their runs give.

mod identities;
mod restores;
mod results;

use headwater_crds::backup::RunStatus;
use headwater_crds::conditions::RunReason;
use headwater_crds::{Backup, Restore, StreamCluster};
use headwater_plan::Now;
use headwater_plan::backup::{CLIENT_LABEL, Obstacle, Task, holds_creation, report, workload};
use headwater_plan::cluster::names::CLUSTER_LABEL;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Pod;
use serde::de::DeserializeOwned;
use serde_json::{Value, from_value, json};

const S3: &str = "storage: {s3: {bucket: abc, prefix: p, secretName: keys}}";
const DENIED: &str = r#"{"error": {"reason": "AccessDenied", "message": "wrong key"}}"#;

fn hour(n: i64) -> Now {
    Now::from_unix_ms(n * 3_600_000)
}

fn object<K: DeserializeOwned>(spec: &str) -> K {
    let metadata = format!("{{name: x, namespace: ns, uid: u1, creationTimestamp: '{}'}}", hour(0));
    serde_yaml::from_str(&format!("metadata: {metadata}\nspec: {{{spec}}}")).unwrap()
}

fn backup(spec: &str) -> Backup {
    object(&format!("{S3}, {spec}"))
}

fn restore(spec: &str) -> Restore {
    object(&format!("{S3}, {spec}"))
}

/// The workload on a cluster with three ready pods.
fn planned<'a>(task: impl Into<Task<'a>>, cluster: &str) -> Result<Value, Obstacle> {
    let ready = json!({"type": "Ready", "status": "True", "reason": "R", "message": "", "lastTransitionTime": ""});
    let status = from_value(json!({"readyReplicas": 3, "conditions": [ready]})).unwrap();
    workload(&task.into(), &StreamCluster { status, ..object(cluster) }, "default", &Value::Null)
}

fn command(job: &Value) -> String {
    from_value::<Vec<String>>(job["spec"]["template"]["spec"]["containers"][0]["args"].clone()).unwrap().join(" ")
}

/// A Job that started at hour `n` and has this condition, with its pod.
fn run(n: i64, condition: &str, state: &Value) -> (Job, Pod) {
    let (name, time) = (format!("j{n}"), hour(n).to_string());
    let condition = json!({"type": condition, "status": "True", "lastTransitionTime": time});
    let job = json!({"metadata": {"name": name, "uid": name, "creationTimestamp": time}, "status": {"conditions": [condition]}});
    let pod = json!({"metadata": {"ownerReferences": [{"uid": name}]}, "status": {"containerStatuses": [{"name": "headwater", "state": state}]}});
    (from_value(job).unwrap(), from_value(pod).unwrap())
}

fn exited(code: i32, message: &str) -> Value {
    json!({"terminated": {"exitCode": code, "message": message}})
}

/// Stores the new status, and returns the reason and message of `Ready`.
fn observe(backup: &mut Backup, runs: &[(Job, Pod)], now: i64) -> String {
    let (jobs, pods): (Vec<_>, Vec<_>) = runs.iter().cloned().unzip();
    let status = report(&Task::from(&*backup), None, &jobs, &pods, hour(now));
    let ready = &backup.status.insert(status).conditions[0];
    format!("{}: {}", ready.reason, ready.message)
}

#[test]
fn a_schedule_becomes_a_cron_job_that_trusts_the_admin_ca() {
    let backup = backup("schedule: '@daily', accounts: [a], retention: {keepLast: 3, keepWithin: 7d}");
    let cron = planned(&backup, "image: own, security: {adminTLS: {enabled: true}}").unwrap();
    let job = &cron["spec"]["jobTemplate"];
    assert_eq!(
        command(job),
        "backup create --id=$(JOB_NAME)-$(JOB_UID) --account=a --verify --keep-last=3 --keep-within=7d \
         --result-file=/dev/termination-log --url=https://headwater-nodes.ns.svc:8222 \
         --admin-token-file=/mnt/admin-token-file/token --storage=s3://abc/p"
    );
    let pod = &job["spec"]["template"];
    assert_eq!(pod["spec"]["containers"][0]["image"], "own");
    assert_eq!(pod["spec"]["volumes"][1]["configMap"]["name"], "headwater-admin-ca");
    assert_eq!(pod["metadata"]["labels"][CLIENT_LABEL], "headwater");
    assert_eq!(pod["metadata"]["labels"].get(CLUSTER_LABEL), None);
}

#[test]
fn a_spec_cannot_add_flags_or_expand_variables() {
    let restore = restore("streams: [--url], newName: $(AWS_SECRET_ACCESS_KEY), upToSequence: 4, consumers: false");
    let found = command(&planned(&restore, "").unwrap());
    let expected = "--restore-id=u1 --stream=--url --up-to-seq=4 --as=$$(AWS_SECRET_ACCESS_KEY) --no-consumers";
    assert!(found.contains(expected), "{found}");
}

#[test]
fn no_job_runs_on_a_nodes_volume_or_before_the_cluster_is_ready() {
    let on_node: Backup = object("storage: {persistentVolumeClaim: {claimName: data-headwater-1}}");
    assert_eq!(planned(&on_node, "").unwrap_err().0, RunReason::Refused);
    assert_eq!(planned(&restore(""), "replicas: 5").unwrap_err().0, RunReason::ClusterNotReady);
    assert!(planned(&backup(""), "replicas: 5").is_ok());
    assert!(workload(&Task::from(&backup("")), &object(""), "default", &Value::Null).is_err());
}

#[test]
fn a_schedule_remembers_runs_whose_jobs_and_pods_are_gone() {
    let backup = &mut backup("schedule: 0 3 * * *");
    let success = |n| run(n, "Complete", &exited(0, r#"{"id": "b", "messages": 7}"#));
    let failure = || run(50, "Failed", &exited(3, DENIED));
    assert_eq!(observe(backup, &[], 1), "Scheduled: no run has finished yet");
    assert_eq!(observe(backup, &[success(3), success(2)], 4), "Succeeded: Job j3 succeeded");
    assert_eq!(observe(backup, &[(success(3).0, Pod::default())], 39), "Succeeded: Job j3 succeeded");
    assert_eq!(backup.status.clone().unwrap().last_success.unwrap().messages, Some(7));
    assert!(observe(backup, &[], 40).starts_with("Overdue: there is no backup younger than 36h"));
    for runs in [vec![failure()], vec![]] {
        assert_eq!(observe(backup, &runs, 51), "Failed: Job j50 failed: AccessDenied: wrong key");
    }
    assert_eq!(observe(backup, &[success(52), failure()], 53), "Succeeded: Job j52 succeeded");
}

#[test]
fn a_schedule_that_never_ran_becomes_overdue_unless_suspended() {
    for (schedule, hours) in [
        ("'@hourly'", 3),
        ("'@every 2h'", 4),
        ("0 3 * * 0", 192),
        ("0 3 1 * *", 768),
        ("'@daily', overdueAfter: 2d", 48),
    ] {
        let backup = &mut backup(&format!("schedule: {schedule}"));
        assert!(observe(backup, &[], hours).starts_with("Scheduled"), "{schedule}");
        assert!(observe(backup, &[], hours + 1).starts_with("Overdue"), "{schedule}");
        backup.spec.suspend = Some(true);
        assert!(observe(backup, &[], hours + 1).starts_with("Suspended"), "{schedule}");
    }
}

#[test]
fn a_single_run_says_what_it_waits_for() {
    for (condition, state, expected) in [
        ("", json!({"waiting": {"message": "secret not found"}}), "Pending: Job j1 cannot start: secret not found"),
        ("", json!({"running": {}}), "Running: Job j1 is running"),
        ("", exited(1, DENIED), "Pending: Job j1 waits to retry; the last attempt failed: AccessDenied: wrong key"),
        ("Failed", exited(2, "usage\n"), "Failed: Job j1 failed: Error: exit code 2: usage; delete the Job to retry"),
    ] {
        assert_eq!(observe(&mut backup(""), &[run(1, condition, &state)], 2), expected);
    }
}

#[test]
fn a_restore_holds_back_only_the_streams_that_it_may_create() {
    for (spec, expected) in [
        ("", true),
        ("clusterRef: {name: other}", false),
        ("accounts: [shop]", true),
        ("accounts: [$G]", false),
        ("streams: [A, shop/S]", true),
        ("streams: [S]", false),
        ("exclude: [shop/S]", false),
        ("exclude: [S]", true),
        ("streams: [shop/S], newName: COPY", false),
        ("streams: [shop/A], newName: S", true),
        ("streams: [A], newName: shop/S", true),
    ] {
        assert_eq!(holds_creation(&restore(spec), "headwater", "shop", "S"), expected, "{spec}");
    }
    let failed = |reason| {
        from_value(json!({"lastFailure": {"job": "", "finishedAt": "", "reason": reason, "message": ""}})).unwrap()
    };
    let succeeded = RunStatus { last_success: Some(Default::default()), ..RunStatus::default() };
    for (status, expected) in [(failed("AccessDenied"), true), (failed("StreamExists"), true), (succeeded, false)] {
        assert_eq!(
            holds_creation(&Restore { status: Some(status), ..restore("") }, "headwater", "shop", "S"),
            expected
        );
    }
}
