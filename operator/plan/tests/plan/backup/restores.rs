//! What waits for a Restore, and what a Restore waits for.

use headwater_crds::{Account, ConditionStatus};
use headwater_plan::backup::{
    ClusterContents, absent_restore, awaited_account, ran_before_its_account, report_held, schedule_hold,
};

use super::*;

fn failed(spec: &str) -> Restore {
    let (restore, (job, pod)) = (restore(spec), run(1, "Failed", &exited(3, DENIED)));
    let status = report(&Task::from(&restore), None, &[job], &[pod], hour(2));
    Restore { status: Some(status), ..restore }
}

/// A cluster whose one stream has messages.
fn live(restore_id: Option<&str>) -> ClusterContents {
    let streams = from_value(json!([{"account": "shop", "name": "S", "restore_id": restore_id}])).unwrap();
    ClusterContents { streams, has_messages: true, awaiting: None }
}

fn nightly() -> Backup {
    backup("schedule: '@daily'")
}

#[test]
fn a_restore_that_failed_on_an_intact_cluster_releases_the_schedule() {
    for spec in ["", "streams: [shop/S]", "accounts: [shop]"] {
        for contents in [live(None), live(Some("an earlier Restore"))] {
            assert_eq!(schedule_hold(&Task::from(&nightly()), &[failed(spec)], Some(&contents)), None, "{spec}");
        }
    }
}

#[test]
fn a_failed_restore_stalls_the_schedule_of_a_cluster_that_may_lack_data() {
    let awaiting = ClusterContents { awaiting: Some("Stream t".to_owned()), ..live(None) };
    let mut backup = nightly();
    observe(&mut backup, &[run(1, "Complete", &exited(0, r#"{"streams": 2}"#))], 2);
    for (spec, contents, expected) in [
        ("", None, "the nodes do not list their streams"),
        ("", Some(ClusterContents::default()), "the cluster has no messages"),
        ("", Some(ClusterContents { has_messages: false, ..live(None) }), "the cluster has no messages"),
        ("", Some(live(Some("u1"))), "may have restored only some streams"),
        ("streams: [shop/S, S]", Some(live(None)), "stream S does not exist"),
        ("accounts: [bank]", Some(live(None)), "account bank has no streams"),
        ("", Some(awaiting), "Stream t waits for it"),
        ("", Some(live(None)), "fewer streams than the last backup"),
    ] {
        let hold = schedule_hold(&Task::from(&backup), &[failed(spec), restore("")], contents.as_ref()).unwrap();
        assert!(hold.is_stalled && hold.why.contains(expected), "{hold:?}");
    }
}

#[test]
fn a_running_restore_stalls_a_schedule_only_once_that_is_overdue() {
    let state = |backup: &Backup, now| {
        let task = Task::from(backup);
        let hold = schedule_hold(&task, &[restore("")], Some(&live(None))).unwrap();
        let conditions = report_held(&task, hold, &[], &[], hour(now)).conditions;
        (conditions[0].reason.clone(), conditions[2].status)
    };
    assert_eq!(state(&nightly(), 36), ("AwaitingRestore".to_owned(), ConditionStatus::False));
    assert_eq!(state(&nightly(), 37), ("AwaitingRestore".to_owned(), ConditionStatus::True));
    let suspended = backup("schedule: '@daily', suspend: true");
    assert_eq!(state(&suspended, 37), ("Suspended".to_owned(), ConditionStatus::False));
}

#[test]
fn only_a_cluster_without_streams_awaits_a_restore_that_does_not_exist() {
    let cluster: StreamCluster = object("awaitRestore: x");
    assert_eq!(absent_restore(&cluster, &[], false), Some("x"));
    assert_eq!(absent_restore(&cluster, &[restore("clusterRef: {name: other}")], false), Some("x"));
    assert_eq!(absent_restore(&cluster, &[restore("clusterRef: {name: x}")], false), None);
    assert_eq!(absent_restore(&cluster, &[], true), None);
    assert_eq!(absent_restore(&object(""), &[], false), None);
}

fn account(name: &str, condition: &str, since: i64) -> Account {
    let time = hour(since).to_string();
    let condition =
        json!({"type": condition, "status": "True", "reason": "R", "message": "", "lastTransitionTime": time});
    Account { status: from_value(json!({"conditions": [condition]})).unwrap(), ..object(&format!("name: {name}")) }
}

#[test]
fn a_restore_waits_for_accounts_and_runs_again_for_one_that_came_late() {
    assert!(awaited_account(&[object("")]).is_some());
    assert!(awaited_account(&[account("shop", "Reconciling", 0)]).is_some());
    assert_eq!(awaited_account(&[account("shop", "Ready", 0), account("bank", "Stalled", 0)]), None);

    let error = json!({"error": {"reason": "Rejected", "message": "stream shop/S: account shop does not exist"}});
    let (job, pod) = run(5, "Failed", &exited(3, &error.to_string()));
    let (restore, pods) = (restore(""), [pod]);
    let is_retried = |account| ran_before_its_account(&Task::from(&restore), &job, &pods, &[account]);
    assert!(is_retried(account("shop", "Ready", 6)));
    assert!(!is_retried(account("shop", "Ready", 4)), "it would fail again, for ever");
    assert!(!is_retried(account("shop", "Reconciling", 6)));
    assert!(!is_retried(account("bank", "Ready", 6)));
}
